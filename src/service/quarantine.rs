//! The edge's part in the quarantine after a restore. This file decides what a claim asks of its
//! shard, `outlook` says who decides each operation's keys, and `upkeep` ends the quarantine.

mod endings;
mod escapes;
mod held;
mod outlook;
mod sender;
#[cfg(test)]
mod tests;
pub(crate) mod upkeep;

use std::time::{Duration, Instant};

use cluster::features::{ENVELOPES, RECORD_ANNEX};
use cluster::meta::Quarantine;
use cluster::{Client, ClusterTime};
use protocol::annex::{LookupResult, QuarantineRule};
use protocol::internal::record::OnUnknown;
use protocol::internal::{Claim, Record};
use protocol::lease::DRAIN_MARGIN;
use protocol::{Millis, RecordName, Timestamp};

use self::endings::{EndedBy, Endings};
pub(crate) use self::escapes::Escapes;
pub(crate) use self::held::{HeldPayment, HeldPayments};
pub(crate) use self::outlook::{Decider, Outlook, Times};
pub(crate) use self::sender::is_sender_unproven;
use super::backend::Store;
use crate::config::{Policy, RouteMatch};

/// A request waits for the lookup of its key if that is due within this time.
const LOOKUP_SOON: Millis = Millis::from_secs(1);

/// Bounds on the interval between reads of a held key, which is a quarter of the time waited.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(400);

/// Tells a restored shard how to treat `claim` if its key may have executed since the backup.
pub(super) fn mark(
    claim: &mut Claim,
    store: &Store,
    policy: &Policy,
    route: &RouteMatch<'_>,
    tenant: &str,
) {
    if store.hides_quarantine() || !store.stores_annex() {
        claim.quarantine = store.quarantine_rule(tenant, &route.name);
        return;
    }
    claim.quarantine = rule_under(store, policy, route, tenant);
    if let Some(QuarantineRule::Hold { .. } | QuarantineRule::HoldUntilDecided { .. }) =
        claim.quarantine
        && let OnUnknown::Takeover { by_client_key, .. } = &mut claim.terms.on_unknown
    {
        *by_client_key &= policy.precedents.of(route.settings).is_some_and(|lost| lost.keeps_key);
    }
}

/// The rule for a tenant's claims on `route`; `None` unless the cluster has been restored.
pub(super) fn rule_under(
    store: &Store,
    policy: &Policy,
    route: &RouteMatch<'_>,
    tenant: &str,
) -> Option<QuarantineRule> {
    store.with_quarantine(|quarantine, scopes| {
        let (operation, clock, epoch) = (route.settings, store.cluster_time(), quarantine.epoch);
        let lookup_max_age = outlook::lookup_max_age(policy, operation).ok();
        let lookup_max_age = lookup_max_age.map(|it| it.minus(clock.latest().since(clock.time)));
        let restored_at = restored_at(quarantine, clock);
        let ended = Endings { quarantine, scopes, policy }.of(tenant, operation, &route.name);
        let frees = ended == Some(EndedBy::Operator) && operation.reconcile.is_none();
        match (ended, store.supports(ENVELOPES)) {
            (None, false) => QuarantineRule::Hold { restored_at, lookup_max_age },
            (None, true) => QuarantineRule::HoldUntilDecided { restored_at, lookup_max_age },
            (Some(_), true) if !frees => QuarantineRule::ExemptUnlessHeld { epoch, lookup_max_age },
            (Some(_), _) => QuarantineRule::Exempt { epoch },
        }
    })
}

/// Whether `route` is in quarantine for `tenant`, or for any tenant if that is empty.
pub(crate) fn is_closed(
    store: &Store,
    policy: &Policy,
    route: &RouteMatch<'_>,
    tenant: &str,
) -> bool {
    let ended = store.with_quarantine(|quarantine, scopes| {
        Endings { quarantine, scopes, policy }.of(tenant, route.settings, &route.name)
    });
    ended == Some(None)
}

/// The rule for a custom backend that wraps the cluster, and so knows no policy. `None` unless the
/// cluster is in quarantine.
pub(super) fn rule(client: &Client, tenant: &str, operation: &str) -> Option<QuarantineRule> {
    let rule = client.with_quarantine(|quarantine, ended| {
        if quarantine.ended.is_some() || client.feature_version() < RECORD_ANNEX {
            None
        } else if ended
            .iter()
            .any(|it| it.covers(tenant, operation) && EndedBy::of(&it.end) == EndedBy::Operator)
        {
            Some(QuarantineRule::Exempt { epoch: quarantine.epoch })
        } else {
            let restored_at = restored_at(quarantine, client.cluster_time());
            Some(QuarantineRule::Hold { restored_at, lookup_max_age: None })
        }
    });
    rule.flatten()
}

/// The time from which the lost cluster's requests drain.
pub(crate) fn restored_at(quarantine: &Quarantine, clock: ClusterTime) -> Timestamp {
    // Time that passed before cluster time was last set may not have been real.
    match quarantine.since > clock.time.plus(DRAIN_MARGIN) {
        true => clock.set_at,
        false => quarantine.since.max(clock.set_at),
    }
}

/// The time from which a retention must pass before the lost cluster's keys have expired.
pub(crate) fn retained_from(quarantine: &Quarantine, clock: ClusterTime) -> Timestamp {
    match quarantine.ended.as_ref().map(EndedBy::of) {
        Some(EndedBy::Operator) | None => restored_at(quarantine, clock),
        // The automatic end has waited for a measured retention, which no later step undoes.
        Some(_) => quarantine.since,
    }
}

/// Whether a claim that was told to retry after `delay` may be held for an imminent lookup.
pub(crate) fn awaits_lookup(claim: &Claim, delay: Millis) -> bool {
    delay <= LOOKUP_SOON && claim.quarantine.and_then(QuarantineRule::lookup_max_age).is_some()
}

/// Reads a record until it is not held for an imminent lookup, or until `deadline`.
pub(crate) async fn until_looked_up(store: Store, name: RecordName, deadline: Instant) {
    let started = Instant::now();
    while Instant::now() < deadline {
        tokio::time::sleep((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        let Ok(found) = store.read(&name, deadline).await else { return };
        let held = found.record.as_ref().and_then(Record::generation).filter(|it| it.is_held());
        let Some(held) = held else { return };
        let soon = found.basis.time.plus(LOOKUP_SOON);
        if let Some(last) = held.trail().and_then(|trail| trail.lookup)
            && (last.result != LookupResult::NotFound || last.next_at.is_none_or(|at| at > soon))
        {
            return;
        }
    }
}
