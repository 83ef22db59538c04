//! Decisions about requests whose handlers keep a [journal](crate::journal).

use crate::cause::Cause;
use crate::command::{Claim, Grant, Outcome};
use crate::journal::{Access, Journal, Marker, Pin, Stop, crash_pause, key_after};
use crate::lease::Fence;
use crate::lineage::{AttemptOutcome, Handover};
use crate::record::{Generation, Record, Retention, State, Watermark};
use crate::steps::{Coverage, Report, Steps};
use crate::stored::Obstacle;
use crate::time::Timestamp;

use super::row::Row;
use super::{Context, Decision, hold};

/// The journal of a new request on a key that was freed at `watermark`. `is_known` tells whether
/// this shard has accounted for the key's earlier requests.
pub(super) fn new_journal(
    context: &Context,
    claim: &Claim,
    watermark: Option<Watermark>,
    is_known: bool,
    ended_journals: u32,
) -> Option<Box<Journal>> {
    let claimed = claim.journal.as_ref()?;
    // The previous request may have begun and ended in this millisecond.
    let after_previous = watermark.and_then(|it| it.time.following());
    let is_restored = !is_known && context.now < claimed.restored_until;
    let is_tracked = claimed.is_required && claimed.access != Access::Unchosen && !is_restored;
    let coverage = if is_tracked { Coverage::Earlier } else { Coverage::Partial };

    Some(Box::new(Journal {
        key: key_after(claimed.key, ended_journals),
        since: context.now.max(after_previous.unwrap_or(Timestamp::ZERO)),
        digest: claim.print.fingerprint.digest,
        retention: claim.terms.retention,
        added_retention: claimed.clock_lag.unwrap_or_default(),
        provider: claimed.provider,
        is_restored,
        is_continued: false,
        crashes: 0,
        stop: None,
        restored_until: claimed.restored_until,
        watermark: None,
        rejected_at: None,
        is_revived: false,
        steps: Steps { coverage, ..Steps::default() },
        pin: claimed.is_required.then(|| Pin::new(claimed.access)),
        began: None,
        is_lost: false,
        allows_rejection: false,
        expects_marker: false,
        unmarked_errors: 0,
        unmarked_at: None,
        awaits_retry: false,
        kept_from: None,
    }))
}

impl Journal {
    /// The journal of the request's next attempt; `None` if the operation no longer keeps one.
    pub(super) fn continued(&self, claim: &Claim) -> Option<Box<Self>> {
        let claimed = claim.journal.as_ref()?;
        Some(Box::new(Self {
            provider: self.provider.min(claimed.provider),
            is_continued: true,
            crashes: 0,
            stop: None,
            restored_until: claimed.restored_until,
            watermark: None,
            pin: self.pin.as_ref().map(Pin::continued),
            steps: Steps { coverage: self.steps.coverage.continued(), ..self.steps.clone() },
            awaits_retry: false,
            kept_from: None,
            ..self.clone()
        }))
    }

    /// Keeps the attempt that `claim` is being granted from being blocked as too old, if this
    /// journal continues `previous` and that has never begun.
    pub(super) fn renew_if_unused(&mut self, previous: &Self, context: &Context, claim: &Claim) {
        let is_same = self.key == previous.key
            && self.since == previous.since
            && self.digest == previous.digest;
        if let Some(claimed) = claim.journal.as_ref().filter(|_| is_same)
            && previous.has_never_begun()
        {
            self.postpone_expiry(claimed, context.now);
        }
    }

    /// Applies what a claim that is being granted knows about the handler.
    pub(super) fn grant_to(&mut self, claim: &Claim) {
        let Some(claimed) = &claim.journal else { return };
        if self.is_required() {
            self.pin_for(claimed);
            self.choose_access(claimed);
            // The declaration has proved false, so this attempt may meet code without the journal.
            if claimed.is_suspended && self.access() == Access::Always {
                self.stop = Some(Stop::Unmarked);
            }
        } else {
            self.stop = claimed.is_suspended.then_some(Stop::Unjournaled);
            self.expects_marker |= claimed.has_shown_marker;
        }
    }

    /// Takes in the marker that ended the attempt `fence`.
    fn note_marker(&mut self, fence: Fence, report: Option<&Report>) {
        if report.is_some_and(|report| report.steps.is_some()) {
            self.note_begun();
        }
        self.steps.cover(report);
        self.steps.note(fence, report);
        self.began = report.and_then(|report| report.began).or(self.began);
        self.unmarked_at = None;
        self.note_used();
    }

    /// Makes this new journal continue a `rejected` one. It keeps its own `since`, so the handler
    /// reopens the journal once for each retry, and never for an earlier retry's attempt.
    pub(super) fn revive(&mut self, rejected: &Self) {
        (self.key, self.digest, self.is_revived) = (rejected.key, rejected.digest, true);
        self.pin = rejected.pin.as_ref().map(Pin::revived);
        self.began = rejected.began;
        self.is_lost = rejected.is_lost;
        self.allows_rejection = rejected.allows_rejection;
        self.steps = rejected.steps.clone();
    }

    /// Notes that a lost cluster may have made further attempts.
    pub(super) fn restore(&mut self) {
        (self.is_restored, self.is_continued, self.watermark) = (true, true, None);
        // An operator of the lost cluster may have corrected it.
        self.steps.decision = None;
        self.steps.coverage.lose();
        self.steps.lists_all_lost = false;
        self.pin.iter_mut().for_each(Pin::restore);
    }
}

impl Claim {
    /// Whether a retry or a lookup can finish the request if its holder dies.
    pub fn outlives_holder(&self) -> bool {
        self.journal.is_some() || self.lookup_max_age.is_some()
    }

    pub(crate) fn limits_crashes(&self) -> bool {
        self.journal.as_ref().is_some_and(|it| it.limits_crashes)
    }
}

impl Generation {
    /// The end of the pause, if a request that keeps crashing its handler is in one at `now`.
    pub fn paused_until(&self, now: Timestamp) -> Option<Timestamp> {
        let pause = crash_pause(self.crashes()).filter(|_| self.cause().is_crash())?;
        Some(self.granted_at.plus(pause)).filter(|until| now < *until && self.is_resumable())
    }

    /// The request's crashes, including that of the latest attempt.
    pub(super) fn crashes(&self) -> u32 {
        let latest = self.recorded_attempts().last().map(|it| it.outcome);
        let latest = latest.unwrap_or(AttemptOutcome::Unknown(self.cause()));
        let has_crashed = matches!(latest, AttemptOutcome::Unknown(cause) if cause.is_crash());
        self.journal.as_ref().map_or(0, |it| it.crashes.saturating_add(has_crashed.into()))
    }

    /// Whether a retry resumes this request while it has neither an outcome nor a lease.
    pub fn is_resumable(&self) -> bool {
        self.journal.as_ref().is_some_and(|it| it.stop.is_none() && it.steps.paused_by.is_none())
    }

    /// Like [`Self::is_resumable`], but `claim` may remove what stops the request.
    pub(crate) fn is_resumable_by(&self, claim: &Claim) -> bool {
        let (Some(journal), Some(claimed)) = (&self.journal, &claim.journal) else {
            return self.is_resumable();
        };
        let brings_database =
            journal.stop == Some(Stop::WrongDatabase) && journal.is_reached_by(claimed);
        // The client was told that the request waits, so only its own retry starts it.
        let renews_expiry = claimed.clock_lag.is_some()
            && claimed.resends.is_none()
            && journal.has_expired_unused();
        self.is_resumable()
            || ((brings_database || renews_expiry) && journal.steps.paused_by.is_none())
    }

    /// Whether the request requires a journal that the holder of `claim` might not keep.
    pub(super) fn refuses_sender(&self, claim: &Claim) -> bool {
        let Some(journal) = self.journal.as_ref().filter(|journal| journal.is_required()) else {
            return false;
        };
        claim.journal.as_ref().is_none_or(|claimed| {
            claimed.database().is_none() || (claimed.is_unprefixable && journal.excludes_old_code())
        })
    }

    /// See [`Journal::is_required`].
    pub fn requires_journal(&self) -> bool {
        self.journal.as_deref().is_some_and(Journal::is_required)
    }

    /// Whether `claim` leaves this request to an operator, because its journal has no pin.
    pub(super) fn lacks_pin_for(&self, claim: &Claim) -> bool {
        claim.journal.as_ref().is_some_and(|claimed| claimed.needs_pin)
            && self.journal.as_ref().is_some_and(|journal| !journal.is_required())
    }

    /// Whether this unfinished request may have a journal that is open. Only the marker `complete`
    /// or an operator may then end it.
    pub fn has_open_journal(&self) -> bool {
        let Some(journal) = self.journal.as_ref().filter(|_| !self.is_held()) else { return false };
        let has_shown_journal = journal.expects_marker
            || journal.is_lost
            || journal.steps.report.is_some()
            || matches!(self.cause(), Cause::Incomplete | Cause::Blocked);
        journal.is_required() || has_shown_journal
    }

    /// The journal of the next attempt, which `claim` is being granted.
    pub(super) fn continued_journal(
        &self,
        context: &Context,
        claim: &Claim,
    ) -> Option<Box<Journal>> {
        let previous = self.journal.as_ref()?;
        let mut journal = previous.continued(claim)?;
        journal.renew_if_unused(previous, context, claim);
        journal.grant_to(claim);
        // A marker without a report shows only in the cause, which the next attempt replaces.
        journal.expects_marker |=
            claim.journal.as_ref()?.sender.is_some() && self.has_open_journal();
        Some(journal)
    }

    /// Whether the handler may have a journal that a lost cluster began under this key. A freed key
    /// passes that on to its next request, unless the journal is known to be finished.
    pub(super) fn has_restored_journal(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_restored)
    }

    /// Whether the key's next request needs more of this generation than a tombstone holds.
    pub(super) fn outlives_release(&self) -> bool {
        self.has_released_request()
            || self.has_restored_journal()
            || self.ended_journals() > 0
            || self.journal_kept_until().is_some()
    }

    /// Frees the key of a request that has had no effect, as far as its responses show.
    pub(super) fn freed_unused(self, context: &Context) -> Record {
        let unused = self.with_journal(|journal| {
            journal.awaits_retry = journal.pin.as_ref().is_some_and(Pin::is_kept);
            if journal.awaits_retry {
                journal.note_unused();
            }
        });
        unused.freed(context)
    }

    /// See [`Journal::kept_until`].
    pub(super) fn journal_kept_until(&self) -> Option<Timestamp> {
        self.journal.as_ref()?.kept_until(self.terms.retention)
    }

    /// The journal that this released generation keeps for `claim`, which is its identical retry.
    pub(super) fn kept_journal(&self, context: &Context, claim: &Claim) -> Option<Box<Journal>> {
        self.journal_kept_until().filter(|until| context.now < *until)?;
        let mut journal = self.journal.as_ref()?.continued(claim)?;
        journal.is_continued = false;
        // The library counts the retention from `since`, but for its client the request is new.
        journal.retention = match claim.terms.retention {
            Retention::For(span) => Retention::For(span.plus(context.now.since(journal.since))),
            Retention::Forever => Retention::Forever,
        };
        Some(journal)
    }

    /// Changes the journal, if there is one.
    pub(super) fn with_journal(mut self, update: impl FnOnce(&mut Journal)) -> Self {
        if let Some(journal) = &mut self.journal {
            update(journal);
        }
        self
    }
}

/// Whether `claim` may be the next attempt of `generation`.
pub(super) fn resumes(context: &Context, generation: &Generation, claim: &Claim) -> bool {
    let is_of_backup = generation.fence.epoch() < context.epoch
        && super::quarantine::known_until(context, claim).is_some();
    let ignores_suspension =
        generation.journal.as_deref().is_some_and(Journal::may_resume_while_suspended);
    generation.is_resumable_by(claim)
        && !generation.lacks_pin_for(claim)
        && claim.journal.as_ref().is_some_and(|claimed| {
            (!claimed.is_suspended || ignores_suspension)
                && claimed.resends.is_none_or(|fence| fence == generation.fence)
                && (!claimed.is_background || generation.is_scheduled(context.now))
                && (claimed.spans_restore || !is_of_backup)
        })
}

/// Puts off a stored request, unless it has had another attempt or is no longer scheduled.
pub(super) fn postpone(
    context: &Context,
    row: Row<'_>,
    fence: Fence,
    obstacle: Option<Obstacle>,
    retry_at: Option<Timestamp>,
) -> Decision {
    match row {
        Row::Over(generation, _) | Row::Indeterminate(generation)
            if generation.fence == fence && generation.is_scheduled(context.now) =>
        {
            Decision::put(generation.clone().postponed(obstacle, retry_at), Outcome::Nothing)
        }
        _ => Decision::keep(Outcome::Nothing),
    }
}

/// Returns a released request to the indeterminate queue, because its operation has stopped
/// resuming or its journal has no pin. The release allowed that journal to continue, and without it
/// the handler would repeat the finished steps.
pub(super) fn refuse_without_journal(context: &Context, retry: Generation) -> Decision {
    let state = State::Indeterminate { since: context.now };
    let blocked = Generation { holder: None, tainted: true, state, journal: None, ..retry };
    let blocked = blocked.provisional(false);
    Decision::put(blocked.caused_by(Cause::Blocked), Outcome::Indeterminate).with_fence()
}

/// What a rejection has left behind, according to its marker.
#[derive(Clone, Copy)]
pub(super) enum Remains {
    Nothing,
    Effects,
    Unstated,
}

impl Remains {
    pub(super) const fn of(keeps_journal: bool, starts_over: bool) -> Self {
        match (keeps_journal, starts_over) {
            (true, _) => Self::Effects,
            (false, true) => Self::Nothing,
            (false, false) => Self::Unstated,
        }
    }
}

/// Ends an attempt that has a marker and no response to store. `None` means stale.
pub(super) fn report(
    context: &Context,
    row: Row<'_>,
    grant: &Grant,
    marker: &Marker,
    remains: Remains,
    steps: Option<&Report>,
) -> Option<Decision> {
    let generation = hold::unfinished(row, grant)?;
    let (stop, cause) = match marker {
        // A finished journal accounts for every attempt, so even a tainted key is free.
        Marker::Complete if let Some(journal) = &generation.journal => {
            let finished = generation.clone().with_journal(|journal| {
                journal.is_restored = false;
                // A log of feature version 9 has an earlier attempt's report here, without `began`.
                if steps.is_some_and(|report| report.began.is_some()) {
                    journal.note_marker(grant.fence, steps);
                }
            });
            let keeps_journal = match remains {
                Remains::Nothing => false,
                Remains::Effects => true,
                // A client of 0.4.0 does not report the effects that a revived journal has.
                Remains::Unstated => journal.is_revived,
            };
            let finished = if keeps_journal {
                finished
                    .with_journal(|it| it.rejected_at = Some(context.now))
                    .handed_over(Handover::SameKey)
                    .with_attempt_outcome(AttemptOutcome::Completed)
            } else {
                finished.without_identity()
            };
            return Some(Decision::put(finished.freed(context), Outcome::Released));
        }
        Marker::Complete => return hold::release(context, row, grant),
        Marker::Incomplete => (None, Cause::Incomplete),
        Marker::Blocked(step) => (Some(Stop::Blocked(step.clone())), Cause::Blocked),
    };
    let mut ended = generation.clone().provisional(false).caused_by(cause);
    ended = ended.with_journal(|journal| (journal.stop, journal.watermark) = (stop, None));
    ended =
        ended.with_journal(|journal| journal.note_marker(grant.fence, steps)).with_failure(steps);
    ended.lift_refusal();
    if !matches!(ended.state, State::Indeterminate { .. }) {
        ended.state = ended.state_after_lease(context);
    }
    let takeover = ended.is_resumable() || matches!(ended.state, State::Over { .. });
    Some(Decision::put(ended, Outcome::Unknown { takeover }))
}
