//! Decides claims.

use crate::command::{Claim, Grant, Outcome, Replay, ShardPosition};
use crate::fingerprint::Fingerprint;
use crate::journal::Journal;
use crate::lease::claim_ttl;
use crate::record::{Generation, Resolution, State, Tombstone, Watermark};
use crate::time::{Millis, Timestamp};

use super::row::Row;
use super::{Context, Decision, quarantine, resume};

pub(super) fn claim(context: &Context, row: Row<'_>, claim: &Claim) -> Decision {
    match row {
        Row::Absent => begin(context, FreeKey::default(), claim),
        Row::Tombstone(tombstone) => begin(context, FreeKey::of(tombstone), claim),
        Row::Released(generation, _) if let Some(stored) = generation.respelled_by(claim) => {
            Decision::keep(Outcome::Reused { stored: Box::new(stored) })
        }
        Row::Released(Generation { lineage: Some(lineage), fence, .. }, _)
            if let Some(stored) = lineage
                .incomparable_with(claim)
                .or_else(|| lineage.rejection_against(claim))
                .or_else(|| lineage.in_other_context(claim, *fence))
                .or_else(|| lineage.of_other_caller(claim)) =>
        {
            Decision::keep(Outcome::Reused { stored: Box::new(stored.clone()) })
        }
        Row::Released(generation, release) => {
            begin(context, FreeKey::released(generation, release.watermark, claim), claim)
        }
        Row::Leased(generation, until) => leased(generation, until, claim),
        Row::Over(generation, watermark) => over(context, generation, watermark, claim),
        Row::Indeterminate(generation) => indeterminate(context, generation, claim),
        Row::Done(generation, _) => Decision::keep(done(generation, claim)),
        Row::Forgotten(_, until) => Decision::keep(Outcome::Forgetting { until }),
        Row::Lapsed(generation) => Decision::put(generation.lapsed(context), Outcome::Superseded),
    }
}

/// A key that has no generation.
#[derive(Clone, Copy, Default)]
struct FreeKey<'a> {
    watermark: Option<Watermark>,
    history: &'a [Resolution],
    /// Whether this shard has freed the key for this request, as opposed to the backup.
    is_known: bool,
    /// The generation that was released, if the record has kept it.
    released: Option<&'a Generation>,
}

impl<'a> FreeKey<'a> {
    fn of(tombstone: &'a Tombstone) -> Self {
        let (watermark, history) = (Some(tombstone.watermark), &tombstone.history[..]);
        Self { watermark, history, is_known: !tombstone.is_of_backup(), released: None }
    }

    /// A lookup may have searched for this request's values alone, so it shows nothing about
    /// another request with the key.
    fn released(generation: &'a Generation, watermark: Watermark, claim: &Claim) -> Self {
        let is_known = watermark.index > 0 && other_request(generation, claim).is_none();
        Self {
            watermark: Some(watermark),
            history: &generation.history,
            is_known,
            released: Some(generation),
        }
    }
}

/// Starts a new generation on a free key. In quarantine, the key may have executed since the
/// backup.
fn begin(context: &Context, key: FreeKey<'_>, claim: &Claim) -> Decision {
    if claim.journal.as_ref().is_some_and(|it| it.resends.is_some()) {
        // The request has ended, and only its client may start another.
        return Decision::keep(Outcome::Indeterminate);
    }
    let first = || {
        let first = Generation::first(context, claim, key.history).succeeding(key.released);
        let retried = key.released.filter(|_| key.is_known);
        if let Some(kept) = retried.and_then(|released| released.kept_journal(context, claim)) {
            return Generation { journal: Some(kept), ..first };
        }

        let released = first.released_journal();
        match released.filter(|it| it.rejected_at.is_none()).and_then(|it| it.continued(claim)) {
            Some(mut journal) => {
                // The identity lacks the reports, which only the released generation has.
                if let Some(previous) = retried.and_then(|released| released.journal.as_ref()) {
                    journal.renew_if_unused(previous, context, claim);
                }
                Generation { journal: Some(journal), tainted: true, ..first }
            }
            None => {
                let is_restored = key.released.is_some_and(Generation::has_restored_journal);
                let is_known = key.is_known && !is_restored;
                let mut journal = resume::new_journal(
                    context,
                    claim,
                    key.watermark,
                    is_known,
                    first.ended_journals(),
                );
                if let (Some(journal), Some(rejected)) = (&mut journal, released) {
                    journal.revive(rejected);
                }
                Generation { journal, ..first }
            }
        }
    };
    let known_until = quarantine::known_until(context, claim);
    let lost_since = known_until.filter(|_| !key.is_known);
    if let Some(since) = lost_since.filter(|it| !quarantine::is_recognised(context, claim, *it)) {
        return quarantine::hold(context, claim, since, first());
    }
    if !admitted(context, claim, key.watermark) {
        return Decision::keep(Outcome::Superseded);
    }
    let first = first();
    let loses_journal = first.journal.is_none() && first.released_journal().is_some();
    if loses_journal || first.lacks_pin_for(claim) {
        return resume::refuse_without_journal(context, first);
    }
    if first.refuses_sender(claim) {
        return Decision::keep(Outcome::JournalRequired);
    }
    let first = first.with_attempt(claim).storing(claim, context.now);
    let first = match lost_since {
        Some(since) => Generation { first_granted_at: since, attempts: 2, tainted: true, ..first }
            .with_journal(Journal::restore),
        None if known_until.is_some() && key.released.is_some() => first.with_trail(|_| {}),
        None => first,
    };
    grant(first.with_journal(|journal| journal.grant_to(claim)))
}

impl Generation {
    /// The generation that `claim` starts.
    fn first(context: &Context, claim: &Claim, history: &[Resolution]) -> Self {
        Self {
            id: context.next_fence,
            fence: context.next_fence,
            token: claim.token,
            holder: Some(claim.holder),
            print: claim.print.for_record(),
            search_terms: claim.search_terms.clone(),
            provisional: claim.provisional,
            cause: None,
            trail: None,
            release: None,
            lineage: None,
            stored: None,
            clock_lag: Millis::ZERO,
            terms: claim.terms,
            first_granted_at: context.now,
            granted_at: context.now,
            lease: claim.lease,
            attempts: 1,
            tainted: false,
            operation: claim.operation.clone(),
            state: State::InFlight { lease_until: context.now.plus(claim.lease) },
            history: history.to_vec(),
            journal: None,
        }
    }
}

/// Decides a claim on a key with a valid lease.
fn leased(generation: &Generation, lease_until: Timestamp, claim: &Claim) -> Decision {
    if let Some(refusal) = another(generation, claim) {
        return Decision::keep(refusal);
    }
    if generation.holder != Some(claim.holder) {
        return Decision::keep(Outcome::InProgress { lease_until });
    }
    // Do not extend the lease: it runs from the first copy, and this one may be delayed.
    let outcome = granted(generation, lease_until);
    if generation.provisional && !claim.provisional {
        // This sender passes the grant on without renewing it.
        return Decision::put(generation.clone().provisional(false), outcome);
    }
    Decision::keep(outcome)
}

/// Decides a claim on a key that is open to takeover.
fn over(
    context: &Context,
    generation: &Generation,
    watermark: Option<Watermark>,
    claim: &Claim,
) -> Decision {
    if let Some(refusal) = another(generation, claim).or_else(|| spent(generation, claim)) {
        return Decision::keep(refusal);
    }
    let needs_journal = generation.journal.is_some() || claim.is_background();
    if needs_journal && !resume::resumes(context, generation, claim) {
        return Decision::keep(Outcome::Indeterminate);
    }
    if generation.refuses_sender(claim) {
        return Decision::keep(Outcome::JournalRequired);
    }
    // The gateway that saw the crash times its own resend.
    if claim.journal.as_ref().is_some_and(|it| it.limits_crashes && it.resends.is_none())
        && let Some(lease_until) = generation.paused_until(context.now)
    {
        return Decision::keep(Outcome::InProgress { lease_until });
    }
    if quarantine::forbids_takeover(context, generation, claim) {
        let queued = generation.in_state(State::Indeterminate { since: context.now });
        return Decision::put(queued, Outcome::Indeterminate);
    }
    if watermark.is_none() {
        // This entry makes the key claimable, so no sender can have seen the watermark yet.
        let opened = generation.in_state(generation.state_after_lease(context));
        let opened = opened.with_journal(|it| it.watermark = Some(context.watermark()));
        return Decision::put(opened, Outcome::Superseded);
    }
    if !admitted(context, claim, watermark) {
        return Decision::keep(Outcome::Superseded);
    }
    // The row was computed with the previous grant's lease. This claim's may be longer.
    let is_late = generation.takeover_until(claim.lease).is_none_or(|last| context.now > last);
    if is_late && generation.journal.is_none() {
        return Decision::keep(Outcome::Indeterminate);
    }
    let mut generation = generation.clone();
    if claim.keeps_attempts {
        generation.start_lineage();
    }
    let taken_over = Generation {
        fence: context.next_fence,
        token: claim.token,
        holder: Some(claim.holder),
        granted_at: context.now,
        lease: claim.lease,
        attempts: generation.attempts.saturating_add(1),
        tainted: true,
        journal: generation.continued_journal(context, claim),
        ..generation
            .in_state(State::InFlight { lease_until: context.now.plus(claim.lease) })
            .provisional(claim.provisional)
    };
    let taken_over = taken_over.storing(claim, context.now);
    let crashes = if claim.limits_crashes() { generation.crashes() } else { 0 };
    grant(taken_over.with_journal(|it| it.crashes = crashes).with_attempt(claim))
}

/// Decides a claim on an indeterminate key, and persists that state if it is not stored yet.
fn indeterminate(context: &Context, generation: &Generation, claim: &Claim) -> Decision {
    if quarantine::frees(context, generation, claim) {
        return Decision::put(generation.freed(context), Outcome::Superseded);
    }
    if resume::resumes(context, generation, claim) {
        let watermark = generation.journal.as_ref().and_then(|it| it.watermark);
        return over(context, generation, watermark, claim);
    }
    let outcome = another(generation, claim)
        .or_else(|| spent(generation, claim))
        .or_else(|| awaiting_response(context, generation))
        .or_else(|| awaiting_lookup(context, generation, claim))
        .unwrap_or_else(|| quarantine::rejection(context, generation, claim));
    match generation.state {
        State::Indeterminate { .. } => Decision::keep(outcome),
        _ => {
            Decision::put(generation.in_state(State::Indeterminate { since: context.now }), outcome)
        }
    }
}

/// Tells a claim to retry while a late response may complete its key.
fn awaiting_response(context: &Context, generation: &Generation) -> Option<Outcome> {
    let until = generation.listens_until().filter(|until| context.now < *until)?;
    Some(Outcome::InProgress { lease_until: until.min(context.now.plus(generation.lease)) })
}

/// Tells a claim to retry while the reconciler can decide its key. A generation that a restore has
/// left open follows the quarantine's rule.
fn awaiting_lookup(context: &Context, generation: &Generation, claim: &Claim) -> Option<Outcome> {
    let next_at = generation.awaited_lookup(claim.lookup_max_age?, context.now)?;
    let lease_until = next_at.max(context.now.plus(quarantine::RETRY_MIN));
    let is_restored = generation.is_held() || generation.fence.epoch() < context.epoch;
    (!is_restored).then_some(Outcome::InProgress { lease_until })
}

/// Decides a claim on a completed key.
pub(super) fn done(generation: &Generation, claim: &Claim) -> Outcome {
    another(generation, claim).unwrap_or_else(|| {
        let replay =
            Replay::stored_in(generation).expect("a completed record holds its first outcome");
        Outcome::Replay(Box::new(replay))
    })
}

/// Whether this copy of a claim may be granted. `watermark` is when the key became claimable.
fn admitted(context: &Context, claim: &Claim, watermark: Option<Watermark>) -> bool {
    let ShardPosition { epoch, index, time } = claim.seen;
    epoch == context.epoch
        && context.now <= time.plus(claim_ttl(claim.lease))
        && index >= context.claimable_from
        && watermark.is_none_or(|watermark| index >= watermark.index)
}

/// Returns the rejection for a claim that may not be a retry of the record's request.
fn another(generation: &Generation, claim: &Claim) -> Option<Outcome> {
    other_request(generation, claim).or_else(|| {
        let differs = generation.print.differs_only_in_context(&claim.print);
        differs.then(|| Outcome::Reused { stored: Box::new(generation.print.clone()) })
    })
}

/// Returns the rejection for a claim whose operation or fingerprint differs from the record's.
fn other_request(generation: &Generation, claim: &Claim) -> Option<Outcome> {
    if generation.operation != claim.operation {
        return Some(Outcome::OtherOperation);
    }
    let stored = generation.print.fingerprint;
    (stored != claim.print.fingerprint && stored != Fingerprint::UNKNOWN)
        .then(|| Outcome::Reused { stored: Box::new(generation.print.clone()) })
}

fn spent(generation: &Generation, claim: &Claim) -> Option<Outcome> {
    (generation.holder == Some(claim.holder)).then(|| Outcome::Spent { grant: proof(generation) })
}

fn grant(generation: Generation) -> Decision {
    let lease_until = generation.granted_at.plus(generation.lease);
    let outcome = granted(&generation, lease_until);
    Decision::put(generation, outcome).with_fence()
}

fn granted(generation: &Generation, lease_until: Timestamp) -> Outcome {
    Outcome::Granted {
        grant: proof(generation),
        generation: generation.key_fence(),
        attempt_no: generation.attempts,
        lease_until,
        journal: generation.journal.clone(),
    }
}

fn proof(generation: &Generation) -> Grant {
    Grant { fence: generation.fence, token: generation.token }
}
