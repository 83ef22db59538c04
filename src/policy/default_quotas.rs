//! Tells a node which quotas are defaults, and which claims they stop last.

use std::sync::Arc;

use cluster::{Client, DefaultQuotas, set_default_quotas};
use protocol::Claim;

use crate::schemes::ClusterPolicy;

/// Makes the shards that this process leads follow `policy`.
pub(super) fn announce(client: &Client, policy: Arc<ClusterPolicy>) {
    let tenants = policy.default_quotas().collect();
    let moves_money = Box::new(move |claim: &Claim| moves_money(&policy, claim));
    set_default_quotas(client, DefaultQuotas { tenants, moves_money });
}

fn moves_money(policy: &ClusterPolicy, claim: &Claim) -> bool {
    let operation = claim.operation.clone().or_else(|| claim.name.scope()?.operation);
    policy.of_record(operation.as_deref().unwrap_or_default()).may_move_money()
}
