//! Keeps a restored cluster from running a request that its backup lacks a second time.
//!
//! Suppose that a backup is written at 10:00, a payment runs at 10:05, and the cluster is then
//! lost. After the restore, the client retries that payment. The restored cluster has no record of
//! the key, so it cannot tell the retry from a new request. It therefore starts in *quarantine*,
//! and runs such an *unknown key* only if something shows that this is safe: the handler's journal,
//! a downstream that deduplicates by the key, or a reconciler's lookup at the API. Until then, the
//! key is *held*, which means that it is stored as a blocked (indeterminate) record.
//!
//! The cluster that wrote the backup is the *lost cluster*, and the requests that it ran afterwards
//! are *lost requests*. A quarantine can end for the whole cluster, or for one tenant or operation.
//! A part whose quarantine has ended is *open*, and the other parts are *closed*.
//!
//! Shards know neither the policy nor which parts are open, so every claim carries a
//! [`QuarantineRule`]. This file chooses that rule, and
//! `protocol/src/decide/quarantine.rs` applies it. The submodules answer the remaining
//! questions:
//!
//! - `endings`: is an operation open, even if it has been renamed since it was opened?
//! - `escapes`: would a policy change move requests from a closed part to an open part?
//! - `held`: which held keys does an operator release by ending the quarantine, and which stay?
//! - `outlook`: what decides each operation's unknown keys, and until when?
//! - `sender`: could a held key belong to a different caller than the lost request did?
//! - `upkeep`: when does the quarantine end by itself, and who releases the held keys?

mod endings;
mod escapes;
mod held;
mod outlook;
mod sender;
#[cfg(test)]
mod tests;
pub(crate) mod upkeep;

use std::time::{Duration, Instant};

use cluster::ClusterTime;
use cluster::meta::Quarantine;
use protocol::annex::{LookupResult, QuarantineRule};
use protocol::lease::DRAIN_MARGIN;
use protocol::record::OnUnknown;
use protocol::{Claim, Millis, Record, RecordName, Timestamp};

use self::endings::{EndedBy, Endings};
pub(crate) use self::escapes::Escapes;
pub(crate) use self::held::HeldPayments;
pub(crate) use self::outlook::{Decider, Outlook, Times};
pub(crate) use self::sender::{is_name_shared, is_sender_unproven};
use crate::config::RouteMatch;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// A request waits for the lookup of its key if that is due within this time.
const LOOKUP_SOON: Millis = Millis::from_secs(1);

/// Bounds on the interval at which a waiting request reads its held key. Within these bounds, the
/// interval is a quarter of the time that the request has waited so far.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(400);

/// Sets the rule that tells a restored shard how to treat `claim` if its key is unknown.
pub(crate) fn mark(
    claim: &mut Claim,
    store: &Store,
    policy: &ClusterPolicy,
    route: &RouteMatch<'_>,
    tenant: &str,
) {
    claim.quarantine = rule_under(store, policy, route, tenant);
    if let Some(QuarantineRule::Hold { .. } | QuarantineRule::HoldUntilDecided { .. }) =
        claim.quarantine
        && let OnUnknown::Takeover { by_client_key, .. } = &mut claim.terms.on_unknown
    {
        // A takeover relies on the downstream recognizing the key of the lost request. It does so
        // only if every policy since the backup has forwarded the same key for the same account.
        *by_client_key &= policy.precedents.of(route.settings).is_some_and(|lost| lost.keeps_key);
    }
}

/// Returns the rule for the claims of `tenant` on `route`, or `None` if the cluster has never been
/// restored.
pub(super) fn rule_under(
    store: &Store,
    policy: &ClusterPolicy,
    route: &RouteMatch<'_>,
    tenant: &str,
) -> Option<QuarantineRule> {
    store.with_quarantine(|quarantine, scopes| {
        let (operation, clock, epoch) = (route.settings, store.cluster_time(), quarantine.epoch);
        let lookup_max_age = outlook::lookup_max_age(policy, operation).ok();
        // Shards measure a key's age in cluster time, which may lag behind real time. The API
        // forgets requests in real time, so the lag is subtracted from the limit.
        let lookup_max_age = lookup_max_age.map(|it| it.minus(clock.latest().since(clock.time)));
        let restored_at = restored_at(quarantine, clock);
        let ended = Endings { quarantine, scopes, policy }.of(tenant, operation, &route.name);
        // After an operator's ending, a claim releases its own held key, unless the operation has a
        // reconciler. With a reconciler, `upkeep` releases the key once no lookup remains. A held
        // payment may be the retry of a lost one, so it always needs a decision of its own.
        let frees =
            ended == Some(EndedBy::Operator) && operation.reconcile.is_none() && !operation.money;
        match ended {
            None => QuarantineRule::HoldUntilDecided { restored_at, lookup_max_age },
            Some(_) if frees => QuarantineRule::Exempt { epoch },
            Some(_) => QuarantineRule::ExemptUnlessHeld { epoch, lookup_max_age },
        }
    })
}

/// Whether `route` is still in quarantine for `tenant`. An empty `tenant` asks whether the route
/// may be in quarantine for any tenant.
pub(crate) fn is_closed(
    store: &Store,
    policy: &ClusterPolicy,
    route: &RouteMatch<'_>,
    tenant: &str,
) -> bool {
    let ended = store.with_quarantine(|quarantine, scopes| {
        Endings { quarantine, scopes, policy }.of(tenant, route.settings, &route.name)
    });
    ended == Some(None)
}

/// Returns the time from which to count the grace period of the lost cluster's requests, which may
/// still have been running in the API at the restore.
///
/// This is the start of the quarantine. If cluster time has been set since then, the count starts
/// again from that moment.
pub(crate) fn restored_at(quarantine: &Quarantine, clock: ClusterTime) -> Timestamp {
    // Setting the clock can skip time that never passed, so only the time since `set_at` counts. If
    // the quarantine seems to start in the future, by more than clock skew explains, the clock has
    // been set back.
    match quarantine.since > clock.time.plus(DRAIN_MARGIN) {
        true => clock.set_at,
        false => quarantine.since.max(clock.set_at),
    }
}

/// Returns the time from which to count a retention. Once that retention has passed, the lost
/// cluster would have forgotten all its keys.
pub(crate) fn retained_from(quarantine: &Quarantine, clock: ClusterTime) -> Timestamp {
    match quarantine.ended.as_ref().map(EndedBy::of) {
        Some(EndedBy::Operator) | None => restored_at(quarantine, clock),
        // The quarantine has ended by itself, so a full retention has already been measured. A
        // later clock step must not restart that count.
        Some(_) => quarantine.since,
    }
}

/// Whether a claim that was told to retry after `delay` may have a held key that the reconciler is
/// about to look up. Its request should then wait with [`until_looked_up`].
pub(crate) fn awaits_lookup(claim: &Claim, delay: Millis) -> bool {
    delay <= LOOKUP_SOON && claim.quarantine.and_then(QuarantineRule::lookup_max_age).is_some()
}

/// Waits for the reconciler to decide a held key, by polling the record `name`.
///
/// Returns when the key is no longer held, when further waiting is pointless, when a read fails, or
/// at `deadline`.
pub(crate) async fn until_looked_up(store: Store, name: RecordName, deadline: Instant) {
    let started = Instant::now();
    while Instant::now() < deadline {
        tokio::time::sleep((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        let Ok(found) = store.read(&name, deadline).await else { return };
        let held = found.record.as_ref().and_then(Record::generation).filter(|it| it.is_held());
        let Some(held) = held else { return };
        let soon = found.basis.time.plus(LOOKUP_SOON);
        // After a lookup, keep waiting only if it found nothing and the next lookup is due soon.
        if let Some(last) = held.trail().and_then(|trail| trail.lookup)
            && (last.result != LookupResult::NotFound || last.next_at.is_none_or(|at| at > soon))
        {
            return;
        }
    }
}
