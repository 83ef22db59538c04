//! Finds the held keys that the end of a quarantine frees.
//!
//! Suppose that a payment ran after the backup, and its client retries after the restore. The
//! restored cluster does not know the key, so it *holds* it as an indeterminate record. Ending the
//! quarantine frees that key, and the next retry pays again. The operator must therefore see the
//! held keys of `money` operations: their number beforehand, and their references afterwards.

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
    /// Whether every shard has listed all its keys in time.
    pub(crate) is_complete: bool,
}

pub(crate) struct HeldPayment<'a> {
    pub(crate) tenant: String,
    pub(crate) route: RouteMatch<'a>,
    pub(crate) key: Option<String>,
    pub(crate) references: BTreeMap<String, String>,
}

impl<'a> HeldPayments<'a> {
    /// Reads the indeterminate records of all shards, until `deadline` at most.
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

    /// Keeps the keys whose quarantine an operator has ended by now.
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

/// The tenant and the route of a held key, if it becomes free when an operator ends their
/// quarantine. That is so unless a lookup will still decide the key.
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
