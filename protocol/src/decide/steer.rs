//! An operator resumes or pauses a request that has a journal, or decides one of its steps.

use crate::command::Outcome;
use crate::journal::{Journal, Pin, Stop};
use crate::lease::Fence;
use crate::record::{Generation, Record, State};
use crate::steps::{Obstacle, Steering, StepVerdict};
use crate::time::Timestamp;

use super::row::Row;
use super::{Context, Decision};

/// The generation to which `action` applies at shard time `now` in restore `epoch`.
///
/// # Errors
///
/// If the record does not allow the action.
pub fn steerable<'a>(
    now: Timestamp,
    epoch: u8,
    record: Option<&'a Record>,
    action: &Steering,
) -> Result<&'a Generation, Obstacle> {
    let row = Row::at(now, record);
    let (Row::Leased(generation, _) | Row::Over(generation, _) | Row::Indeterminate(generation)) =
        row
    else {
        return Err(Obstacle::Ended);
    };
    let journal = generation.journal.as_ref();
    let journal = journal.filter(|it| it.stop != Some(Stop::Unjournaled) && !generation.is_held());
    let journal = journal.ok_or(Obstacle::NoJournal)?;
    if *action == Steering::Accept {
        return match row {
            Row::Leased(..) => Err(Obstacle::Running),
            _ if journal.is_behind() || journal.other_database().is_some() => Ok(generation),
            _ => Err(Obstacle::NothingToAccept),
        };
    }
    let steps = &journal.steps;
    let Steering::Decide(decision) = action else { return Ok(generation) };
    let step = steps.list().iter().find(|it| it.name == decision.step && it.state == "open");
    let step = step.filter(|it| it.start.as_ref() == Some(&decision.start));
    let has_key = step.ok_or(Obstacle::NotOpen)?.kind.as_deref() == Some("call");
    Err(match decision.verdict {
        _ if !matches!(row, Row::Indeterminate(_)) => Obstacle::Running,
        _ if generation.fence.epoch() != epoch => Obstacle::Restored,
        _ if steps.pending_decision().is_some_and(|it| it.step != decision.step)
            && generation.is_resumable() =>
        {
            Obstacle::OtherDecision
        }
        StepVerdict::NewKey if !has_key => Obstacle::NoKey,
        StepVerdict::Again | StepVerdict::NewKey if now < generation.drained_at() => {
            Obstacle::Draining(generation.drained_at())
        }
        _ => return Ok(generation),
    })
}

/// `None` means stale. A decision or a declaration is stale after any further attempt, which may
/// have run since the operator checked. Resuming and pausing hold for the whole generation.
pub(super) fn steer(
    context: &Context,
    record: Option<&Record>,
    seen: Fence,
    action: &Steering,
) -> Option<Decision> {
    let Ok(generation) = steerable(context.now, context.epoch, record, action) else {
        return Some(Decision::keep(Outcome::Conflict));
    };
    let steered = match action {
        _ if seen < generation.id => return None,
        Steering::Resume => generation.clone().woken(context),
        Steering::Pause(by) => {
            let mut paused = generation.clone();
            if matches!(paused.state, State::Over { .. }) {
                paused.state = State::Indeterminate { since: context.now };
            }
            paused.with_journal(|it| it.steps.paused_by = Some(by.clone()))
        }
        _ if seen != generation.fence => return None,
        Steering::Begin => generation.clone().with_journal(Journal::begin_if_absent).woken(context),
        Steering::Accept => generation.clone().refenced(context).with_journal(Journal::accept),
        Steering::Decide(decision) => (generation.clone().refenced(context).woken(context))
            .with_journal(|it| it.steps.decision = Some(decision.clone())),
    };
    let fence = steered.fence;
    let decision = Decision::put(steered, Outcome::Resolved { fence });
    Some(if fence == generation.fence { decision } else { decision.with_fence() })
}

impl Journal {
    /// The database that the request has met in place of its own, unless something else stops it.
    pub fn other_database(&self) -> Option<&str> {
        let is_only_obstacle = matches!(self.stop, None | Some(Stop::WrongDatabase));
        self.pin.as_ref().and_then(Pin::other).filter(|_| is_only_obstacle)
    }

    fn begin_if_absent(&mut self) {
        if self.stop == Some(Stop::Absent) {
            self.begin_again();
        }
    }

    /// A pause stays, and so does whatever keeps a stored request from being resent.
    fn accept(&mut self) {
        match self.other_database().map(str::to_owned) {
            Some(other) => {
                // An attempt may have used the pin since the other database was met.
                self.pin = self.pin.as_ref().map(Pin::continued);
                self.steps.coverage = self.steps.coverage.continued();
                self.move_to(&other);
                self.note_unused();
            }
            None => self.lose_steps(),
        }
        self.stop = None;
        self.watermark = None;
    }
}

impl Generation {
    /// Asks for the next attempt.
    fn woken(mut self, context: &Context) -> Self {
        self.wake_stored(context.now);
        self.unblocked()
    }

    /// Lets a retry resume the request. Its journal blocks it again unless it has been repaired.
    pub(super) fn unblocked(self) -> Self {
        self.with_journal(|it| {
            it.allows_rejection |= it.has_lost_rejection();
            (it.stop, it.steps.paused_by, it.watermark, it.crashes) = (None, None, None, 0);
            it.unmarked_errors = 0;
            it.unmarked_at = None;
        })
    }

    /// Puts the request in the queue under the next fence, which no attempt holds.
    pub(super) fn refenced(mut self, context: &Context) -> Self {
        self.start_lineage();
        if !matches!(self.state, State::Indeterminate { .. }) {
            self.state = State::Indeterminate { since: context.now };
        }
        Self { fence: context.next_fence, holder: None, tainted: true, ..self.provisional(false) }
    }
}
