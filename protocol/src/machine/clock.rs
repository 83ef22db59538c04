//! Keeps a jump of shard time from ending a retention, a lease or a grace period early.
//!
//! Suppose that a key is kept for a day, and an hour after its completion the cluster's clock is
//! set two days ahead by mistake. The key would expire at once, and its retry would run again.
//! Ignoring every jump is no answer, because a wrong clock must be corrected some time. Nor can the
//! shard rewrite all of its records in the entry that brings the new time.
//!
//! Leaders stamp entries with a clock that advances at the rate of real time within one *era*. When
//! the era changes, shard time *steps* to the new clock, forward or back. The shard remembers each
//! step, and how much of it is *unmeasured*, which means that no monotonic clock has seen that time
//! pass. It corrects an older record when a command next touches it, so a step costs nothing per
//! record. In the example, the expiry is such a command, and finds that 23 hours remain.
//!
//! Timestamps can repeat after a step back, so a record's fence says whether it precedes a step.
//!
//! # Corrections
//!
//! - A completed key's retention excludes the unmeasured time. After a step back, at most one full
//!   retention remains.
//! - A request without an outcome may still be running, so its grant moves to the time of the step.
//!   Its lease keeps the time that it had left, and its grace period (*drain period* in the code)
//!   restarts. An indeterminate record is spared that if the period ended over a day ago, or if the
//!   step only leads into the shard's first era. An unknown outcome that expires restarts its
//!   retention.
//! - A takeover is safe only while the downstream remembers the key. After a step back, or when the
//!   wall clocks get ahead of cluster time, more time may have passed there than shard time shows.
//!   The record then becomes fail-closed. The same ends takeover in a quarantine.
//! - A request that began while cluster time lagged has [noted that lag](super::lag). When the step
//!   accepts it, the request's first grant and next lookup move by as much.
//! - A forgotten record must outlast the replays of lagging replicas, so its lifetime restarts.
//! - With `Corrections::All`, the unmeasured time is also left out of the lifetimes of stored
//!   requests, of released generations and of tombstones that last for a retention.
//!
//! After a step back, delayed copies of claims would stay within their TTL for too long, so the
//! step sets a watermark for the whole shard. The leader also scans for records that are stamped in
//! the future, whose leases would not become due.
//!
//! A backup does not show how long its records have been kept. The first entry of a restore is
//! therefore a step with no measured time at all.

mod retentions;

use serde::{Deserialize, Serialize};

use super::Machine;
use crate::lease::{FORGET_WAIT, Fence, MAX_CLOCK_SKEW};
use crate::record::{Generation, OnUnknown, Record, Retention, State};
use crate::time::{Millis, Timestamp};

/// The number of steps that a shard tells apart. Beyond it steps are merged, which only lengthens
/// retention.
const STEPS_MAX: usize = 16;

/// A step leaves an indeterminate record alone if its drain period ended this long before.
const LONG_DRAINED: Millis = Millis::from_secs(24 * 3600);

/// The corrections that an entry asks for. Replicas of two releases must make the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Corrections {
    /// Those of feature version 7.
    Basic,
    /// Those of feature version 15.
    All,
}

/// What a leader knows about the clock that stamped an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClockReading {
    /// Identifies the era. Two timestamps of one era differ by the real time between them.
    pub era: u64,
    /// Whether the wall clocks are ahead of this clock, so that real time may be as well.
    pub may_lag: bool,
    /// The last shard time that the leader applied, plus the time that it has measured since.
    pub measured: Timestamp,
    /// The era of that shard time.
    pub measured_in: Option<u64>,
}

impl ClockReading {
    /// See the fields.
    pub fn new(era: u64, may_lag: bool, measured: Timestamp, measured_in: Option<u64>) -> Self {
        Self { era, may_lag, measured, measured_in }
    }
}

/// The era of a shard's time, and the steps that led to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardClock {
    era: Option<u64>,
    may_lag: bool,
    /// Oldest first.
    steps: Vec<ClockStep>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClockStep {
    /// Grants with a lower fence precede the step. Times cannot show that, as they may repeat.
    next_fence: Fence,
    /// The latest shard time before the step.
    from: Timestamp,
    /// Shard time after it.
    to: Timestamp,
    /// How much of the advance may not have been real time.
    unmeasured: Millis,
    /// Whether more real time may have passed than shard time shows. A downstream may then have
    /// forgotten a key whose takeover window still looks open.
    ends_takeover: bool,
    /// Whether it leads from the timestamps of an earlier release into the shard's first era.
    is_upgrade: bool,
}

impl ClockStep {
    fn goes_back(&self) -> bool {
        self.to < self.from
    }

    /// The latest that an event at `time`, before the step, can be on the clock after it.
    fn carry(&self, time: Timestamp) -> Timestamp {
        time.plus(self.unmeasured).min(self.to)
    }
}

impl ShardClock {
    /// The era of shard time; `None` until an entry has named one.
    pub fn era(&self) -> Option<u64> {
        self.era
    }

    /// The earliest time after `now` from which the shard has stepped back, if any. Records stamped
    /// before that step stay in the future until a command touches them.
    pub fn rewound_from(&self, now: Timestamp) -> Option<Timestamp> {
        let back = self.steps.iter().filter(|step| step.goes_back());
        back.map(|step| step.from).filter(|from| *from > now).min()
    }

    /// Records the step, if any, that the entry at `index` makes by its timestamp `at`.
    pub(super) fn observe(
        &mut self,
        machine: &mut Machine,
        index: u64,
        at: Timestamp,
        reading: &ClockReading,
    ) {
        let begins_restore = machine.is_filling()
            && self.steps.last().is_none_or(|step| step.next_fence.epoch() < machine.epoch);
        let is_new_era = self.era != Some(reading.era) || begins_restore;
        let from = machine.time;
        let measured = if reading.measured_in == self.era { reading.measured } else { from };
        let unmeasured = match at.since(measured) {
            // A backup does not show how long its records have been kept, so retention restarts.
            _ if begins_restore => Millis::new(u64::MAX),
            gap if is_new_era && gap > MAX_CLOCK_SKEW && from > Timestamp::ZERO => gap,
            _ => Millis::ZERO,
        };
        let goes_back = is_new_era && from.since(at) > MAX_CLOCK_SKEW.times(2);
        let ends_takeover = goes_back || (reading.may_lag && (is_new_era || !self.may_lag));
        if goes_back {
            machine.time = at;
            // Copies of claims from before the step would be within their TTL for too long.
            machine.claimable_from = index;
        }
        if ends_takeover || unmeasured > Millis::ZERO {
            let next_fence = Fence::new(machine.epoch, machine.grants + 1);
            let (to, is_upgrade) = (machine.time.max(at), self.era.is_none());
            self.push(ClockStep { next_fence, from, to, unmeasured, ends_takeover, is_upgrade });
        }
        (self.era, self.may_lag) = (Some(reading.era), reading.may_lag);
    }

    /// Appends a step. If there are too many, the shortest is merged into its successor.
    fn push(&mut self, step: ClockStep) {
        self.steps.push(step);
        if self.steps.len() <= STEPS_MAX {
            return;
        }
        let shortest = (0..STEPS_MAX).min_by_key(|at| self.steps[*at].unmeasured).unwrap_or(0);
        let merged = self.steps.remove(shortest);
        let next = &mut self.steps[shortest];
        next.from = next.from.max(merged.from);
        next.unmeasured = next.unmeasured.plus(merged.unmeasured);
        next.ends_takeover |= merged.ends_takeover;
    }

    /// Whether shard time may understate how long ago the backup of restore `epoch` ended.
    pub fn may_understate_quarantine(&self, epoch: u8) -> bool {
        self.steps.iter().any(|step| step.ends_takeover && step.next_fence.epoch() == epoch)
    }

    /// Returns `record` with its deadlines corrected for the steps since its grant, or `None` if it
    /// needs no correction at shard time `now`.
    pub fn correct(&self, record: &Record, now: Timestamp) -> Option<Record> {
        self.correct_generation(record.generation()?, now, Corrections::Basic).map(Record::from)
    }

    /// The steps since `fence` was issued, if there are any.
    fn steps_after(&self, fence: Fence) -> Option<&[ClockStep]> {
        let first = self.steps.iter().position(|step| fence < step.next_fence)?;
        Some(&self.steps[first..])
    }

    fn correct_generation(
        &self,
        generation: &Generation,
        now: Timestamp,
        corrections: Corrections,
    ) -> Option<Generation> {
        let steps = self.steps_after(match (&generation.state, corrections) {
            // An outcome that an operator has replaced has a later fence, and the same retention.
            (State::Done { .. }, Corrections::All) => generation.id,
            _ => generation.fence,
        })?;
        let corrected = match generation.state {
            State::Done { completed_at, retain_until, .. } => {
                let end = retention_end(generation, completed_at, retain_until?, steps, now)?;
                let mut kept = Generation::clone(generation);
                if let State::Done { retain_until, .. } = &mut kept.state {
                    *retain_until = Some(end);
                }
                kept
            }
            State::Forgotten { until } => {
                let after_step = steps.last()?.to.plus(FORGET_WAIT);
                let until = until.max(after_step).min(now.plus(FORGET_WAIT));
                Generation { state: State::Forgotten { until }, ..Generation::clone(generation) }
            }
            _ => unfinished(generation, steps, corrections),
        };
        (corrected != *generation).then_some(corrected)
    }
}

/// The corrected end of a retention, if it is not `end`. A retention is lengthened only once `end`
/// is reached, so that most records are never rewritten.
fn retention_end(
    generation: &Generation,
    completed_at: Timestamp,
    end: Timestamp,
    steps: &[ClockStep],
    now: Timestamp,
) -> Option<Timestamp> {
    // An import may state its own end, as a date.
    let is_import = generation.attempts == 0;
    if is_import && generation.terms.on_unknown == OnUnknown::Forget {
        // Such a record protects no key. It holds a request for approval, which must not outlive
        // its stated end.
        return None;
    }
    let span = match generation.terms.retention {
        Retention::For(span) if !is_import || end >= completed_at.plus(span) => Some(span),
        _ => None,
    };
    if end > now {
        // A record that was stamped in the future needs at most a full retention from now on.
        let span = span.filter(|_| !is_import && steps.iter().any(ClockStep::goes_back))?;
        let enough = latest_start(completed_at, steps, now).plus(span);
        // A lagging replica replays the record until its former end.
        let enough = enough.max(now.plus(FORGET_WAIT));
        return (enough < end).then_some(enough);
    }
    let by_span = span.map(|span| latest_start(completed_at, steps, now).plus(span));
    let skipped = steps.iter().filter(|step| is_import && step.from < end && end <= step.to);
    let by_date = skipped.map(|step| step.to.plus(end.since(step.from))).max();
    by_span.max(by_date).filter(|later| *later > now)
}

/// The latest that an event stamped `time` can be on the current clock. It may have happened before
/// any of `steps` that shard time had reached `time` by, or after them all.
fn latest_start(time: Timestamp, steps: &[ClockStep], now: Timestamp) -> Timestamp {
    let carried = |first: usize| steps[first..].iter().fold(time, |time, step| step.carry(time));
    let before = (0..steps.len()).filter(|first| time <= steps[*first].from).map(carried);
    before.chain((time <= now).then_some(time)).max().unwrap_or(time)
}

/// Moves a grant without an outcome to the time of the latest step. Its lease keeps the time that
/// it had left, and its drain period restarts.
fn unfinished(
    generation: &Generation,
    steps: &[ClockStep],
    corrections: Corrections,
) -> Generation {
    // A reconciler may wait for longer than a day before it believes that nothing was executed.
    let is_looked_up = corrections == Corrections::All
        && generation
            .trail()
            .and_then(|trail| trail.lookup)
            .is_some_and(|last| last.next_at.is_some());

    let mut moved = generation.clone();
    if let OnUnknown::Takeover { .. } = moved.terms.on_unknown
        && steps.iter().any(|step| step.ends_takeover)
    {
        moved.terms.on_unknown = OnUnknown::FailClosed;
    }
    // A grant at the time of a step has been moved there already.
    let applied = steps.iter().rposition(|step| step.to == generation.granted_at);
    for step in &steps[applied.map_or(0, |last| last + 1)..] {
        let is_long_drained = moved.drained_at().plus(LONG_DRAINED) < step.from;
        let is_spared = matches!(moved.state, State::Indeterminate { .. })
            && !moved.terms.expires_unknown
            && (step.is_upgrade || (is_long_drained && !is_looked_up));
        let goes_forward = step.unmeasured > Millis::ZERO && moved.granted_at < step.to;
        let is_ahead = step.goes_back() && moved.granted_at > step.to;
        if !is_ahead && (is_spared || !goes_forward) {
            continue;
        }
        match &mut moved.state {
            State::InFlight { lease_until } => {
                let restarted = step.to.plus(lease_until.since(moved.granted_at));
                *lease_until = lease_until.plus(step.unmeasured).min(restarted);
            }
            State::Indeterminate { since } if is_ahead => *since = step.to.min(*since),
            _ => {}
        }
        moved.granted_at = step.to;
    }
    without_lag(moved, steps)
}

/// Dates a request on the clock after `steps`, if the first of them has accepted the lag at its
/// first grant. After any other step, that lag proves nothing.
fn without_lag(mut generation: Generation, steps: &[ClockStep]) -> Generation {
    if generation.clock_lag == Millis::ZERO {
        return generation;
    }

    if let Some(step) = steps.first().filter(|step| !step.ends_takeover) {
        let lag = generation.lag_within(step.unmeasured);
        let dated = generation.first_granted_at.plus(lag);
        generation.first_granted_at = dated.min(generation.granted_at);

        // Its next lookup would look overdue, and a retry would get a final error.
        if let State::Indeterminate { since } = &mut generation.state {
            *since = since.plus(lag).min(step.to);
        }
        if let Some(lookup) = generation.trail.as_mut().and_then(|trail| trail.lookup.as_mut()) {
            lookup.next_at = lookup.next_at.map(|next_at| next_at.plus(lag));
        }
    }
    Generation { clock_lag: Millis::ZERO, ..generation }
}

#[cfg(test)]
mod tests;
