//! Tenant quotas. A tenant at its quota cannot claim new keys.
//!
//! A tenant's usage is the sum over the local replicas plus the usage polled from the leaders of
//! the other shards. Only tenants that claim on this node are polled. The sum omits recent remote
//! commits and the responses of claims in flight, so a tenant can exceed its quota by about one
//! second of traffic. Quotas never evict records.
//!
//! A default quota binds only under [pressure](crate::capacity).

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use protocol::decide::RecordStatus;
use protocol::{Claim, Command};
use tokio::sync::watch;

use super::Submit;
use crate::capacity::{Capacity, DefaultQuotas, Pressure, Shortage};
use crate::meta::Meta;
use crate::raft::tenant_tally;
use crate::storage::records::Records;
use crate::types::{Quota, ShardId};

/// The quota limits and usage known to this node.
pub(crate) struct Quotas {
    metadata: watch::Receiver<Arc<Meta>>,
    records: Records,
    elsewhere: Mutex<RemoteUsage>,
    pub(super) capacity: Arc<Capacity>,
}

/// Usage in shards that have no local replica.
#[derive(Default)]
struct RemoteUsage {
    /// The last reported `(records, bytes)` of each tenant with a quota.
    used: HashMap<String, (u64, u64)>,
    /// The tenants that have claimed on this node since the last poll.
    requested: BTreeSet<String>,
}

/// The number of new keys still allowed for each tenant that is near its quota.
pub(super) struct QuotaHeadroom<'a>(HashMap<&'a str, Headroom>);

struct Headroom {
    keys: u64,
    /// How a refusal is counted. Shadow mode's cap refuses no request, so it has none.
    shortage: Option<Shortage>,
    /// Set while claims that move money are exempt.
    exemption: Option<Arc<DefaultQuotas>>,
}

impl Quotas {
    /// Enforces the quotas of the active policy in `metadata`.
    pub(crate) fn new(
        metadata: watch::Receiver<Arc<Meta>>,
        records: Records,
        capacity: Arc<Capacity>,
    ) -> Self {
        Self { metadata, records, elsewhere: Mutex::default(), capacity }
    }

    /// The rules of default quotas, if the tenant's `quota` is one.
    pub(crate) fn defaults_of(&self, tenant: &str, quota: Quota) -> Option<Arc<DefaultQuotas>> {
        let defaults = self.capacity.defaults()?;
        (defaults.tenants.get(tenant) == Some(&quota)).then_some(defaults)
    }

    /// Takes the tenants whose remote usage needs refreshing.
    pub(crate) fn take_requested(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().requested).into_iter().collect()
    }

    /// Stores polled usage. Other tenants that still have a quota keep their old values, as an
    /// estimate for their next claim. An incomplete poll only raises the estimates, and repeats.
    pub(crate) fn learn(&self, tenants: Vec<String>, usage: Vec<(u64, u64)>, is_complete: bool) {
        let metadata = self.metadata();
        let limited = |tenant: &String| {
            metadata.policy.as_ref().is_some_and(|policy| policy.terms.quotas.contains_key(tenant))
        };
        let mut elsewhere = self.lock();
        for (tenant, (records, bytes)) in tenants.into_iter().zip(usage) {
            let mut least = (0, 0);
            if !is_complete {
                least = elsewhere.used.get(&tenant).copied().unwrap_or_default();
                elsewhere.requested.insert(tenant.clone());
            }
            elsewhere.used.insert(tenant, (records.max(least.0), bytes.max(least.1)));
        }
        elsewhere.used.retain(|tenant, _| limited(tenant));
    }

    fn lock(&self) -> MutexGuard<'_, RemoteUsage> {
        self.elsewhere.lock().expect("remote usage lock is not poisoned")
    }

    /// The current cluster metadata.
    pub(super) fn metadata(&self) -> Arc<Meta> {
        self.metadata.borrow().clone()
    }

    /// Finds the tenants that would exceed their quota if every waiting claim created a record.
    pub(super) fn crowded<'a>(
        &self,
        metadata: &'a Meta,
        shard: ShardId,
        waiting: &VecDeque<Submit>,
    ) -> QuotaHeadroom<'a> {
        let Some(quotas) = metadata.policy.as_ref().map(|policy| &policy.terms.quotas) else {
            return QuotaHeadroom(HashMap::new());
        };
        let mut requested: HashMap<&str, (u64, Quota)> = HashMap::new();
        if !quotas.is_empty() {
            let claims = waiting.iter().filter_map(|submit| claim(&submit.command));
            let limited = claims.filter_map(|claim| quotas.get_key_value(claim.name.tenant()?));
            for (tenant, quota) in limited {
                requested.entry(tenant).or_insert((0, *quota)).0 += 1;
            }
        }

        let crowded = requested.into_iter().filter_map(|(tenant, (requested, quota))| {
            let keys = self.remaining(tenant, quota);
            if requested <= keys {
                return None;
            }
            let Some(defaults) = self.defaults_of(tenant, quota) else {
                let shortage = (!tenant.is_empty()).then_some(Shortage::Quota);
                return Some((tenant, Headroom { keys, shortage, exemption: None }));
            };

            let replicas = metadata.shards.get(usize::from(shard.0))?.goal();
            let exemption = match self.capacity.pressure(replicas) {
                Pressure::Ample => return None,
                Pressure::Short => Some(defaults),
                Pressure::Critical => None,
            };
            Some((tenant, Headroom { keys, shortage: Some(Shortage::DefaultQuota), exemption }))
        });
        QuotaHeadroom(crowded.collect())
    }

    /// How many more records the tenant may have.
    fn remaining(&self, tenant: &str, quota: Quota) -> u64 {
        let (records, bytes) = {
            let mut elsewhere = self.lock();
            if !elsewhere.requested.contains(tenant) {
                elsewhere.requested.insert(tenant.to_owned());
            }
            elsewhere.used.get(tenant).copied().unwrap_or_default()
        };
        let used = tenant_tally(&self.records, tenant);
        if quota.bytes.is_some_and(|most| used.bytes.saturating_add(bytes) >= most) {
            return 0;
        }
        let records = used.records.saturating_add(records);
        quota.records.map_or(u64::MAX, |most| most.saturating_sub(records))
    }
}

impl QuotaHeadroom<'_> {
    /// Whether it [concerns](Self::concerns) none of the `waiting` commands.
    pub(super) fn spares(&self, waiting: &VecDeque<Submit>) -> bool {
        self.0.is_empty() || !waiting.iter().any(|submit| self.concerns(&submit.command))
    }

    /// Whether the command is a claim by a tenant near its quota, and not exempt from it.
    pub(super) fn concerns(&self, command: &Command) -> bool {
        let Some((claim, headroom)) = claim(command).zip(self.of(command)) else { return false };
        !headroom.exemption.as_ref().is_some_and(|defaults| (defaults.moves_money)(claim))
    }

    /// How the refusal of `command` is counted, if at all.
    pub(super) fn shortage(&self, command: &Command) -> Option<Shortage> {
        self.of(command)?.shortage
    }

    fn of(&self, command: &Command) -> Option<&Headroom> {
        self.0.get(tenant(command)?)
    }

    /// Whether the claim may proceed. Consumes headroom if it would create a record.
    pub(super) fn admits(&mut self, command: &Command, status: RecordStatus) -> bool {
        if !makes_a_record(status) {
            return true;
        }
        let Some(headroom) = tenant(command).and_then(|tenant| self.0.get_mut(tenant)) else {
            return true;
        };
        let admits = headroom.keys > 0;
        headroom.keys = headroom.keys.saturating_sub(1);
        admits
    }
}

/// Whether a claim on a key with this status would create a record.
fn makes_a_record(status: RecordStatus) -> bool {
    match status {
        RecordStatus::Absent | RecordStatus::Released => true,
        RecordStatus::Claimed
        | RecordStatus::Claimable
        | RecordStatus::Indeterminate
        | RecordStatus::Completed
        | RecordStatus::Forgotten => false,
    }
}

fn claim(command: &Command) -> Option<&Claim> {
    match command {
        Command::Claim(claim) => Some(claim),
        _ => None,
    }
}

fn tenant(command: &Command) -> Option<&str> {
    claim(command)?.name.tenant()
}
