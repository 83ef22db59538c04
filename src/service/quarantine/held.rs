//! Finds the held keys that are released when an operator ends a quarantine.
//!
//! Suppose that a payment ran after the backup, and its client retries after the restore. The
//! restored cluster does not know the key, so it *holds* the key as an indeterminate record. Ending
//! the quarantine releases that key, and the next retry pays again. The operator must therefore see
//! the held keys of `money` operations: their number beforehand, and their references, such as
//! order numbers, afterwards.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::internal::IndeterminateRecord;
use protocol::Timestamp;

use super::endings::{EndedBy, Endings};
use crate::config::{Policy, RouteMatch};
use crate::service::backend::Store;
use crate::service::details::Details;

const PAGE: usize = 100;

/// The held keys of `money` operations that no lookup will decide.
pub(crate) struct HeldPayments<'a> {
    pub(crate) keys: Vec<HeldPayment<'a>>,
    /// Whether all indeterminate records were read before the deadline. If not, `keys` may be
    /// missing some.
    pub(crate) is_complete: bool,
}

/// One held key of a `money` operation, with the details by which an operator can identify it.
pub(crate) struct HeldPayment<'a> {
    pub(crate) tenant: String,
    pub(crate) route: RouteMatch<'a>,
    pub(crate) key: Option<String>,
    pub(crate) references: BTreeMap<String, String>,
}

impl<'a> HeldPayments<'a> {
    /// Collects the held payments from the indeterminate records of all shards. Stops early at
    /// `deadline`, or if a page cannot be read.
    pub(crate) async fn find(store: &Store, policy: &'a Policy, deadline: Instant) -> Self {
        let mut keys = Vec::new();
        let mut after = None;
        while Instant::now() < deadline {
            let Ok(page) = store.unsettled(after, PAGE, deadline).await else { break };
            let now = store.time();
            keys.extend(page.iter().filter_map(|listed| HeldPayment::of(policy, listed, now)));

            after = page.get(PAGE - 1).map(|last| (last.since, last.name.clone()));
            if after.is_none() {
                return Self { keys, is_complete: true };
            }
        }
        Self { keys, is_complete: false }
    }

    /// Keeps only the keys whose quarantine an operator has ended by now, which are the keys that
    /// get released.
    pub(crate) fn retain_freed(&mut self, store: &Store, policy: &Policy) {
        store.with_quarantine(|quarantine, scopes| {
            let endings = Endings { quarantine, scopes, policy };
            self.keys.retain(|HeldPayment { tenant, route, .. }| {
                endings.of(tenant, route.settings, &route.name) == Some(EndedBy::Operator)
            });
        });
    }
}

impl<'a> HeldPayment<'a> {
    fn of(policy: &'a Policy, listed: &IndeterminateRecord, now: Timestamp) -> Option<Self> {
        let (tenant, route) = awaiting_operator(policy, listed, now)?;
        if !route.settings.money {
            return None;
        }

        let Details { key, references, .. } =
            Details::of(&listed.name, listed.record.generation()?);
        let references = references.into_iter().map(|(name, value)| (name.into(), value.into()));
        Some(Self { tenant, route, key, references: references.collect() })
    }
}

/// Returns the tenant and the route of `listed`, if it is a held key that an operator would release
/// by ending the quarantine of that tenant and route.
///
/// A held key is not released in that way if the reconciler will still look it up, or if the API
/// has reported that its request may be pending.
pub(super) fn awaiting_operator<'a>(
    policy: &'a Policy,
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
