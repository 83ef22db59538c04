//! The corrections of feature version 15: stored requests, and what a free key remembers.
//!
//! A record does not show which steps have been applied to it, so each correction must give the
//! same result when it is repeated. Most of them derive a deadline from the time of an event that
//! stays as it was recorded.

use super::{ClockStep, Corrections, ShardClock, latest_start};
use crate::command::Command;
use crate::lease::TOMBSTONE_LIFE;
use crate::record::{Generation, Record, Retention, Tombstone};
use crate::time::Timestamp;

impl ShardClock {
    /// Like [`Self::correct`], with the corrections of
    /// [`CorrectAll`](crate::machine::Directive::CorrectAll).
    pub fn correct_all(&self, record: &Record, now: Timestamp) -> Option<Record> {
        if self.steps.is_empty() {
            return None;
        }
        let generation = match record {
            Record::Tombstone(tombstone) => {
                return self.correct_tombstone(tombstone, now).map(Record::from);
            }
            Record::Live(generation) => &**generation,
        };
        if generation.release.is_some() {
            return self.correct_released(generation, now).map(Record::from);
        }

        let moved = self.correct_generation(generation, now, Corrections::All);
        let current = moved.as_ref().unwrap_or(generation);
        self.correct_stored(current, now).or(moved).map(Record::from)
    }

    /// Returns `command` with a later end of the time in which a lost cluster's journals must be
    /// continued, if it is a claim and a step has skipped some of that time.
    pub(in crate::machine) fn correct_claim(
        &self,
        command: &Command,
        now: Timestamp,
    ) -> Option<Command> {
        let Command::Claim(claim) = command else { return None };
        let stated = claim.journal.as_ref()?.restored_until;
        let end = self.carried_end(stated, claim.terms.retention, now);
        if end <= stated.max(now) {
            return None;
        }

        let mut corrected = claim.clone();
        corrected.journal.as_mut()?.restored_until = end;
        Some(Command::Claim(corrected))
    }

    /// Where a `retention` that ended at `end` before any step ends now.
    fn carried_end(&self, end: Timestamp, retention: Retention, now: Timestamp) -> Timestamp {
        let start = match retention {
            Retention::For(span) if end > Timestamp::ZERO => end.minus(span),
            _ => None,
        };
        let carried = start.map(|start| latest_start(start, &self.steps, now));
        carried.and_then(|start| retention.until(start)).unwrap_or(end)
    }

    /// Leaves the unmeasured time out of a stored request's retention and its `resume_for`.
    fn correct_stored(&self, generation: &Generation, now: Timestamp) -> Option<Generation> {
        let stored = generation.stored.as_ref().filter(|stored| stored.is_kept())?;
        let steps = self.steps_after(generation.id)?;
        let moved = |time| Some(latest_start(time, steps, now)).filter(|moved| *moved != time);
        let retained_from = moved(stored.stored_at);
        let resumed_from = moved(stored.renewed_at);
        if retained_from == stored.retained_from && resumed_from == stored.resumed_from {
            return None;
        }

        let mut corrected = generation.clone();
        let stored = corrected.stored.as_mut()?;
        stored.retained_from = retained_from;
        stored.resumed_from = resumed_from;
        Some(corrected)
    }

    /// Keeps a released generation for as long as its retry must get the same identity or journal.
    /// That time counts from events of earlier generations too, so every step may apply.
    fn correct_released(&self, generation: &Generation, now: Timestamp) -> Option<Generation> {
        let carry = |time| latest_start(time, &self.steps, now);
        let retention = generation.terms.retention;
        let mut corrected = generation.clone();

        let mut needed = generation.rejections_kept_until(carry);
        if let Some(last) = generation.history.last() {
            needed = needed.max(retention.until(carry(last.at)).unwrap_or(Timestamp::MAX));
        }
        if let Some(journal) = &mut corrected.journal {
            if journal.awaits_retry {
                journal.kept_from = Some(carry(journal.since)).filter(|at| *at != journal.since);
            }
            let retried = journal.kept_until(retention).unwrap_or_default();
            let restored = self.carried_end(journal.restored_until, retention, now);
            needed = needed.max(retried).max(restored);
        }

        // An earlier correction may have followed a wrong clock far ahead. A release that is
        // stamped in the future stays, because it keeps the next journal's `since` in order.
        let release = corrected.release.as_mut()?;
        let may_be_too_long = self.steps.iter().any(ClockStep::goes_back)
            && release.watermark.time <= now
            && release.keep_until < Timestamp::MAX;
        if may_be_too_long {
            release.keep_until = release.keep_until.min(now.plus(TOMBSTONE_LIFE));
        }
        release.keep_until = release.keep_until.max(needed);
        (corrected != *generation).then_some(corrected)
    }

    /// Lengthens a tombstone that was to last for a retention, once its end is reached.
    fn correct_tombstone(&self, tombstone: &Tombstone, now: Timestamp) -> Option<Tombstone> {
        let freed_at = tombstone.watermark.time;
        // An ordinary one only outlasts the copies of claims, and a step ends those as well.
        let is_ordinary = tombstone.keep_until <= freed_at.plus(TOMBSTONE_LIFE);
        if is_ordinary || now <= tombstone.keep_until {
            return None;
        }

        let skipped = latest_start(freed_at, &self.steps, now).since(freed_at);
        let mut corrected = tombstone.clone();
        corrected.keep_until = tombstone.keep_until.plus(skipped);
        // It does not store its retention, so this time shows that the steps have been applied.
        corrected.watermark.time = self.steps.last()?.to;
        (now <= corrected.keep_until).then_some(corrected)
    }
}
