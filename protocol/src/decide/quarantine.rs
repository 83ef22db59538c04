//! Claims on keys that may have executed after the backup of a restored shard.
//!
//! Such a claim is *held*: it becomes an indeterminate generation without a holder, which an
//! operator, an import or the reconciler decides. Time alone never frees it.
//!
//! The claim says whether to hold it or whether its tenant or operation is exempt, so shards keep
//! no list of scopes.
//!
//! # Rules
//!
//! - A held key drains from the restore, and ages from the backup. *Prevents:* the lost request
//!   executes after "not found", or the API has forgotten it.
//! - A miss counts only if every policy since the backup forwarded what is looked up. *Prevents:*
//!   the API knows the request by a derived key.
//! - A release frees the key only for the same request, also after its holder releases it.
//!   *Prevents:* a lookup by reference clears another request with that key.
//! - An import over a held key keeps its generation ID. *Prevents:* under a former name, lookups
//!   ignore the outcome.
//! - A held key outlasts the automatic end, and an operator's end while a lookup is due.
//!   *Prevents:* a request that nobody has accounted for executes again.
//! - A takeover needs the same forwarded key under every policy since the backup. *Prevents:* the
//!   downstream sees a new key.
//! - The end of the quarantine keeps a held key whose last answer was inconclusive. *Prevents:* a
//!   pending payment executes again.

use crate::annex::QuarantineRule::{Exempt, ExemptUnlessHeld, Hold, HoldUntilDecided};
use crate::cause::Cause;
use crate::command::{Claim, Outcome};
use crate::journal::Stop;
use crate::record::{Generation, OnUnknown, RecordPolicy, State};
use crate::time::{Millis, Timestamp};

use super::{Context, Decision};

/// The minimum retry delay returned to a claim.
pub(super) const RETRY_MIN: Millis = Millis::from_secs(1);

/// The time up to which the shard knows every key, if the quarantine applies to `claim`.
pub(super) fn known_until(context: &Context, claim: &Claim) -> Option<Timestamp> {
    let is_shadow = claim.terms.on_unknown == OnUnknown::Forget;
    let is_exempt = matches!(
        claim.quarantine,
        Some(Exempt { epoch } | ExemptUnlessHeld { epoch, .. }) if epoch == context.epoch
    );
    context.quarantine.filter(|_| !is_shadow && !is_exempt)
}

/// Whether `generation` is a held one that no longer stands in the way of `claim`.
pub(super) fn frees(context: &Context, generation: &Generation, claim: &Claim) -> bool {
    match claim.quarantine {
        Some(Exempt { epoch }) if epoch == context.epoch => generation.is_freed_by_quarantine_end(),
        Some(HoldUntilDecided { .. } | ExemptUnlessHeld { .. }) => false,
        _ => generation.ends_with_quarantine() && known_until(context, claim).is_none(),
    }
}

/// Whether the lost cluster may have sent the request of a restored `generation` again, under a key
/// that differs from the one that `claim` would send.
pub(super) fn forbids_takeover(context: &Context, generation: &Generation, claim: &Claim) -> bool {
    matches!(claim.quarantine, Some(HoldUntilDecided { .. }))
        && generation.fence.epoch() < context.epoch
        && generation.journal.is_none()
        && !matches!(claim.terms.on_unknown, OnUnknown::Takeover { by_client_key: true, .. })
}

/// Whether the downstream would deduplicate `claim` against an execution since `known_until`.
pub(super) fn is_recognised(context: &Context, claim: &Claim, known_until: Timestamp) -> bool {
    if let Some(journal) = &claim.journal {
        return journal.spans_restore && (journal.is_required || !journal.is_suspended);
    }
    let last = claim.terms.repeatable_until(known_until, claim.lease);
    last.is_some_and(|last| context.now <= last)
}

/// Rejects a claim on a free key, and stores it if its rule says so. Nothing is granted, so any
/// copy of the claim may do this.
pub(super) fn hold(
    context: &Context,
    claim: &Claim,
    known_until: Timestamp,
    first: Generation,
) -> Decision {
    // The cause, which marks the generation as held, is stored with the details.
    let (Some(Hold { restored_at, .. } | HoldUntilDecided { restored_at, .. }), Some(_)) =
        (claim.quarantine, claim.print.details())
    else {
        return Decision::keep(Outcome::Indeterminate);
    };
    let held = Generation {
        holder: None,
        first_granted_at: known_until,
        granted_at: restored_at.min(context.now),
        tainted: true,
        terms: RecordPolicy { expires_unknown: false, ..first.terms },
        state: State::Indeterminate { since: context.now },
        ..first
    };
    let mut held = held.provisional(false).caused_by(Cause::Quarantined);
    if let Some(HoldUntilDecided { .. }) = claim.quarantine {
        held = held.with_trail(|trail| trail.outlasts_quarantine = true);
    }
    let held = held.with_journal(|journal| {
        journal.restore();
        journal.stop = Some(Stop::Unjournaled);
    });
    let outcome = rejection(context, &held, claim);
    Decision::put(held, outcome).with_fence()
}

/// The outcome of a matching claim on an indeterminate generation. It is retryable while the
/// reconciler can decide a generation that a restore left open.
pub(super) fn rejection(context: &Context, generation: &Generation, claim: &Claim) -> Outcome {
    let Some(max_age) = claim.quarantine.and_then(|rule| rule.lookup_max_age()) else {
        return Outcome::Indeterminate;
    };
    let is_restored = generation.is_held() || generation.fence.epoch() < context.epoch;
    match generation.awaited_lookup_after_restore(max_age, context.now).filter(|_| is_restored) {
        Some(at) => Outcome::InProgress { lease_until: at.max(context.now.plus(RETRY_MIN)) },
        None => Outcome::Indeterminate,
    }
}
