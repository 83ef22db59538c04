//! Restores records from a backup and imports outcomes from another store.
//!
//! A backup lacks the last entries of the lost cluster, so only its completed outcomes are
//! reliable. A generation without an outcome may have executed, whatever its holder reports, and a
//! free key may have been used.
//!
//! In quarantine, a key is therefore *indeterminate* if it has no record or was free in the backup.
//! The exception is a downstream that deduplicates by the client's key and retains it long enough
//! after the end of the backup. The request then executes as a takeover of the possibly lost
//! generation.

use crate::cause::Cause;
use crate::command::{Import, Outcome};
use crate::journal::Journal;
use crate::record::{Generation, OnUnknown, Record, Revision, State, Tombstone, Watermark};
use crate::stored::Obstacle;
use crate::time::{Millis, Timestamp};

use super::operator::without_details;
use super::row::Row;
use super::{Context, Decision};

/// Loads a backup record into a shard that is being restored. Idempotent.
pub(super) fn restore(context: &Context, before: Option<&Record>, record: &Record) -> Decision {
    match record {
        _ if before.is_some() => Decision::keep(Outcome::Kept),
        // Shadow-mode records protect nothing and can be dropped.
        Record::Live(generation) if generation.terms.on_unknown == OnUnknown::Forget => {
            Decision::keep(Outcome::Kept)
        }
        Record::Live(generation) if let Some(tombstone) = generation.tombstone() => {
            let watermark = Watermark { index: 0, time: context.now };
            Decision::put(generation.released(Tombstone { watermark, ..tombstone }), Outcome::Kept)
        }
        Record::Live(generation) => Decision::put(generation.restored(context), Outcome::Kept),
        // A tombstone no longer proves that the key is free. Only its history is worth keeping.
        Record::Tombstone(tombstone) if tombstone.history.is_empty() => {
            Decision::keep(Outcome::Kept)
        }
        Record::Tombstone(tombstone) => {
            let watermark = Watermark { index: 0, time: context.now };
            Decision::put(Tombstone { watermark, ..tombstone.clone() }, Outcome::Kept)
        }
    }
}

/// Stores an imported outcome unless the key has a live record that is not held.
pub(super) fn import(context: &Context, row: Row<'_>, import: &Import) -> Decision {
    let history = match row {
        Row::Absent => Vec::new(),
        Row::Tombstone(tombstone) => tombstone.history.clone(),
        Row::Lapsed(generation) | Row::Released(generation, _) => generation.history.clone(),
        Row::Indeterminate(held) if held.is_held() => held.history.clone(),
        Row::Done(generation, done)
            if generation.print.fingerprint == import.print.fingerprint
                && generation.operation == import.operation
                && done.first().response == import.response =>
        {
            return Decision::keep(Outcome::Kept);
        }
        _ => return Decision::keep(Outcome::Conflict),
    };
    let (now, fence) = (context.now, context.next_fence);
    let generation = Generation {
        // Under a former name, only an ID from before the naming's boundary is found.
        id: if let Row::Indeterminate(held) = row { held.id } else { fence },
        fence,
        token: import.token,
        holder: None,
        print: import.print.clone(),
        search_terms: import.search_terms.clone(),
        provisional: false,
        cause: None,
        trail: None,
        release: None,
        lineage: None,
        stored: None,
        clock_lag: Millis::ZERO,
        terms: import.terms,
        first_granted_at: now,
        granted_at: now,
        lease: Millis::ZERO,
        attempts: 0,
        tainted: false,
        operation: import.operation.clone(),
        state: State::Done {
            completed_at: now,
            retain_until: import.retain_until,
            revisions: vec![Revision { at: now, response: import.response.clone() }],
            by_operator: false,
        },
        history,
        journal: None,
    };
    let previous = match row {
        Row::Released(previous, _) | Row::Indeterminate(previous) => Some(previous),
        Row::Lapsed(previous) if previous.ended_journals() > 0 => Some(previous),
        _ => None,
    };
    Decision::put(generation.succeeding(previous), Outcome::Kept).with_fence()
}

impl Generation {
    /// Converts a generation from a backup for use in the restored shard.
    ///
    /// A generation without an outcome becomes tainted, because a fence issued after the backup may
    /// have executed. Its grant time is reset to now, because that fence may have been issued at
    /// any time before the cluster was lost.
    fn restored(&self, context: &Context) -> Self {
        let recognised = self.terms.repeatable_until(self.first_granted_at, self.lease).is_some();
        let state = match &self.state {
            State::Done { .. } | State::Forgotten { .. } => return self.clone(),
            State::Indeterminate { since } => State::Indeterminate { since: *since },
            _ if recognised => self.state_after_lease(context),
            _ => State::Indeterminate { since: context.now },
        };
        let restored = Self {
            granted_at: context.now,
            tainted: true,
            clock_lag: Millis::ZERO,
            ..self.in_state(state)
        };
        let mut restored = restored
            .with_journal(Journal::restore)
            .with_journal(Journal::note_used)
            .postponed(Some(Obstacle::Restored), None);
        // The deadline for a late response stays, although it now counts from the restore.
        if let Some(trail) = &mut restored.trail {
            trail.listens_for =
                self.listens_until().map_or(Millis::ZERO, |it| it.since(context.now));
        }
        // The holder may take its attempt for the only one, and store a rejection without a marker.
        restored.holder = restored.holder.filter(|_| self.journal.is_none());
        match self.state {
            State::InFlight { .. } => restored.caused_by(Cause::Restored),
            _ => restored,
        }
    }

    /// Returns the tombstone for an expired generation. In quarantine, a restored key is marked as
    /// possibly executed again since the backup.
    pub(super) fn lapsed(&self, context: &Context) -> Record {
        let mut tombstone = self.to_tombstone(context);
        if context.quarantine.is_some() && self.fence.epoch() < context.epoch {
            tombstone.watermark.index = 0;
        }
        if self.ended_journals() > 0 {
            return self.counting_ended_journals(tombstone);
        }
        // An outcome that expires by itself has outlasted the requests of the lost cluster.
        if matches!(self.state, State::Forgotten { .. }) && self.has_restored_journal() {
            return without_details(self.clone().vacated()).released(tombstone);
        }
        tombstone.into()
    }

    /// What stays of a lapsed generation under whose name a journal may be open for ever.
    fn counting_ended_journals(&self, tombstone: Tombstone) -> Record {
        let is_forgotten = matches!(self.state, State::Forgotten { .. }) && self.release.is_none();
        let rest = without_details(self.clone()).with_count_only(is_forgotten);
        if is_forgotten {
            return rest.released(tombstone);
        }
        let permanent = Tombstone { keep_until: Timestamp::MAX, history: Vec::new(), ..tombstone };
        Self { journal: None, ..rest }.released(permanent)
    }
}
