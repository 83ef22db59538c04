//! Divides the held keys into those that the end of a quarantine releases, and those that stay.
//!
//! Suppose that a payment ran after the backup, and its client retries after the restore. The
//! restored cluster does not know the key, so it *holds* the key as an indeterminate record. If
//! ending the quarantine released that key, the next retry would pay again. The held keys of
//! `money` operations therefore stay until an operator resolves them.

use std::time::Instant;

use cluster::IndeterminateRecord;
use protocol::Timestamp;

use crate::config::RouteMatch;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

const PAGE: usize = 100;

/// The held keys of `money` operations that no lookup will decide.
pub(crate) struct HeldPayments {
    pub(crate) count: usize,
    /// Whether all indeterminate records were read before the deadline. If not, there may be more.
    pub(crate) is_complete: bool,
}

impl HeldPayments {
    /// Counts the held payments among the indeterminate records of all shards. Stops early at
    /// `deadline`, or if a page cannot be read.
    pub(crate) async fn find(store: &Store, policy: &ClusterPolicy, deadline: Instant) -> Self {
        let mut count = 0;
        let mut after = None;
        while Instant::now() < deadline {
            let Ok(page) = store.unsettled(after, PAGE, deadline).await else { break };
            let now = store.time();
            let held = page.iter().filter_map(|listed| awaiting_operator(policy, listed, now));
            count += held.filter(|(_, route)| may_be_payment(policy, route)).count();

            after = page.get(PAGE - 1).map(|last| (last.since, last.name.clone()));
            if after.is_none() {
                return Self { count, is_complete: true };
            }
        }
        Self { count, is_complete: false }
    }
}

/// Whether a record of `route` may belong to a `money` operation. Middleware names a record after
/// the path that it received, which can hide the real operation.
pub(super) fn may_be_payment(policy: &ClusterPolicy, route: &RouteMatch<'_>) -> bool {
    route.settings.money || policy.framework_routes(route).iter().any(|it| it.settings.money)
}

/// Returns the tenant and the route of `listed`, if it is a held key that only an operator can
/// release.
///
/// That excludes a key that the reconciler will still look up, and one whose request the API has
/// reported as pending.
pub(super) fn awaiting_operator<'a>(
    policy: &'a ClusterPolicy,
    listed: &IndeterminateRecord,
    now: Timestamp,
) -> Option<(String, RouteMatch<'a>)> {
    let held = listed.record.generation().filter(|it| it.is_freed_by_quarantine_end())?;
    let scope = listed.name.scope()?;
    let name = scope.operation.as_deref().or(held.operation.as_deref()).unwrap_or_default();
    let route = policy.of_stored(name);

    let age = now.since(held.first_granted_at);
    let awaits_lookup = route.settings.reconcile.as_ref().is_some_and(|it| age <= it.max_age)
        && held.trail().and_then(|trail| trail.lookup).is_none_or(|it| it.next_at.is_some());
    (!awaits_lookup).then_some((scope.tenant, route))
}
