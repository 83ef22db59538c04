//! The shard state machine, which applies log entries to a record store.

mod clock;
mod extended;
mod lag;
mod memory;
mod shard_command;

use serde::{Deserialize, Serialize};

use self::clock::Corrections;
use crate::command::{Batch, Command, CommandOutput, Outcome, ShardPosition};
use crate::decide::{Context, RecordChange, decide};
use crate::lease::Fence;
use crate::naming::Qualifier;
use crate::record::Record;
use crate::scope::RecordName;
use crate::time::{Millis, Timestamp};

pub use clock::{ClockReading, ShardClock};
pub use extended::{Directive, ExtendedMachine, LogEntry, ShardExtension};
pub use memory::MemoryRecords;
pub use shard_command::Quarantine;

/// Storage for the records of one shard.
///
/// Between calls to [`Machine::apply`], the store reflects exactly the applied log. A
/// [`RecordStore::replace`] must be visible to the next [`RecordStore::get`], even within a batch.
/// An error stops the replica and is never returned as an outcome.
pub trait RecordStore {
    /// A storage error.
    type Error;

    /// Returns the record for `name`, if any.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    fn get(&self, name: &RecordName) -> Result<Option<Record>, Self::Error>;

    /// Replaces `before`, the last result of [`RecordStore::get`] for this name, with `after`. The
    /// store updates its expiry index using [`Record::due_at`] of both.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be written.
    fn replace(
        &mut self,
        name: &RecordName,
        before: Option<&Record>,
        after: Option<&Record>,
    ) -> Result<(), Self::Error>;
}

/// Shard-wide state, persisted atomically with the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The restore epoch. It starts at 0 and increases with each restore.
    pub epoch: u8,
    /// The number of fences issued, including those of deleted records.
    pub grants: u64,
    /// Shard time: the latest timestamp applied since it last [stepped back](ShardClock).
    pub time: Timestamp,
    /// The naming version. Claims with another version are rejected, so a request never maps to two
    /// record names.
    pub naming: u64,
    /// Set from a restore until the quarantine ends.
    pub quarantine: Option<Quarantine>,
    /// Index of the last entry that ended a quarantine or set shard time back. Older copies of
    /// claims are not admitted.
    pub claimable_from: u64,
}

/// What an entry's directives say about the times of its records.
#[derive(Clone, Copy)]
struct Timing {
    corrections: Corrections,
    /// See [`Directive::Lag`].
    lag: Option<Millis>,
}

impl Timing {
    /// That of an entry without directives.
    const BASIC: Self = Self { corrections: Corrections::Basic, lag: None };
}

impl Machine {
    /// Applies the commands of the entry at `index` and returns their outputs in order.
    ///
    /// # Errors
    ///
    /// Returns any store error. The machine is then unchanged, but the store may hold partial
    /// writes, so the caller must discard the whole batch.
    pub fn apply<S: RecordStore>(
        &mut self,
        records: &mut S,
        index: u64,
        batch: &Batch,
    ) -> Result<Vec<CommandOutput>, S::Error> {
        self.apply_qualified(records, index, batch, &[])
    }

    /// Like [`Machine::apply`], with the qualifier of each command. Missing ones count as `None`.
    ///
    /// # Errors
    ///
    /// As for [`Machine::apply`].
    pub fn apply_qualified<S: RecordStore>(
        &mut self,
        records: &mut S,
        index: u64,
        batch: &Batch,
        qualifiers: &[Option<Qualifier>],
    ) -> Result<Vec<CommandOutput>, S::Error> {
        let extension = ShardExtension::default();
        self.apply_batch(&extension, Timing::BASIC, records, index, batch, qualifiers)
    }

    fn apply_batch<S: RecordStore>(
        &mut self,
        extension: &ShardExtension,
        timing: Timing,
        records: &mut S,
        index: u64,
        batch: &Batch,
        qualifiers: &[Option<Qualifier>],
    ) -> Result<Vec<CommandOutput>, S::Error> {
        let mut machine = Self { time: self.time.max(batch.at), ..*self };
        if let Some(order) = batch.order {
            machine.apply_command(index, order);
        }
        let shard_position = ShardPosition { epoch: machine.epoch, index, time: machine.time };
        let mut responses = Vec::with_capacity(batch.commands.len());
        for (position, command) in batch.commands.iter().enumerate() {
            let qualifier = qualifiers.get(position).copied().flatten();
            let outcome = machine.run(extension, timing, records, index, command, qualifier)?;
            responses.push(CommandOutput { outcome, basis: shard_position });
        }
        *self = machine;
        Ok(responses)
    }

    /// The last fence that the shard has issued.
    pub const fn last_fence(&self) -> Fence {
        Fence::new(self.epoch, self.grants)
    }

    fn context(
        &self,
        extension: &ShardExtension,
        index: u64,
        qualifier: Option<Qualifier>,
    ) -> Context {
        let has_ended = qualifier == Some(Qualifier::QuarantineEnded { epoch: self.epoch });
        let known_until = |quarantine: Quarantine| {
            let is_unknown = extension.clock.may_understate_quarantine(self.epoch);
            if is_unknown { Timestamp::ZERO } else { quarantine.known_until }
        };
        Context {
            now: self.time,
            index,
            epoch: self.epoch,
            next_fence: Fence::new(self.epoch, self.grants + 1),
            quarantine: self.quarantine.filter(|_| !has_ended).map(known_until),
            claimable_from: self.claimable_from,
        }
    }

    fn run<S: RecordStore>(
        &mut self,
        extension: &ShardExtension,
        timing: Timing,
        records: &mut S,
        index: u64,
        command: &Command,
        qualifier: Option<Qualifier>,
    ) -> Result<Outcome, S::Error> {
        if let Some(floor) = qualifier.and_then(|qualifier| qualifier.floor())
            && floor.epoch() == self.epoch
        {
            self.grants = self.grants.max(floor.counter());
        }
        let name = command.name();
        if name.is_too_long() {
            // Submitters reject such names. If one reaches the log anyway, every replica must still
            // apply it with the same result.
            return Ok(Outcome::Conflict);
        }
        match (self.is_filling(), command) {
            (true, Command::Restore { .. } | Command::Expire { .. }) => {}
            (true, _) => return Ok(Outcome::Restoring),
            (false, Command::Restore { .. }) => return Ok(Outcome::Conflict),
            (false, _) => {}
        }
        if let Command::Claim(claim) = command
            && claim.naming != self.naming
        {
            return Ok(Outcome::OtherNaming { naming: self.naming });
        }
        let mut before = records.get(name)?;
        let corrected = before.as_ref().and_then(|record| match timing.corrections {
            Corrections::Basic => extension.clock.correct(record, self.time),
            Corrections::All => extension.clock.correct_all(record, self.time),
        });
        if corrected.is_some() {
            records.replace(name, before.as_ref(), corrected.as_ref())?;
            before = corrected;
        }
        if let Some(qualifier) = qualifier {
            if let Some(updated) = qualifier.updated(self.time, before.as_ref(), command) {
                records.replace(name, before.as_ref(), Some(&updated))?;
                before = Some(updated);
            }
            if let Some(outcome) =
                qualifier.rejection(self.time, self.naming, before.as_ref(), command)
            {
                return Ok(outcome);
            }
        }
        let corrected_claim = match timing.corrections {
            Corrections::Basic => None,
            Corrections::All => extension.clock.correct_claim(command, self.time),
        };
        let command = corrected_claim.as_ref().unwrap_or(command);
        let renewed = timing.lag.and_then(|_| lag::with_renewed_journal(before.as_ref(), command));
        let record = renewed.as_ref().or(before.as_ref());

        let mut decision = decide(&self.context(extension, index, qualifier), record, command);
        if let Some(lag) = timing.lag {
            lag::note(&mut decision, lag);
        }
        match &decision.next {
            RecordChange::Keep => {}
            RecordChange::Put(after) => records.replace(name, before.as_ref(), Some(after))?,
            RecordChange::Remove => records.replace(name, before.as_ref(), None)?,
        }
        if decision.took_fence {
            self.grants += 1;
        }
        Ok(decision.outcome)
    }
}

#[cfg(test)]
mod tests;
