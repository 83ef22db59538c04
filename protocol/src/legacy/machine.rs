//! The shard state machine, which applies log entries to a record store.

use std::collections::BTreeMap;
use std::convert::Infallible;

use serde::{Deserialize, Serialize};

use super::convert::all;
use crate::naming::Qualifier;
use crate::{Batch, CommandOutput, Fence, Record, RecordName, Timestamp, internal};

pub use crate::internal::machine::{
    ClockReading, Directive, Quarantine, ShardClock, ShardExtension,
};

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

/// Presents a released store to the state machine.
struct StoreAdapter<'a, S>(&'a mut S);

impl<S: RecordStore> internal::RecordStore for StoreAdapter<'_, S> {
    type Error = S::Error;

    fn get(&self, name: &RecordName) -> Result<Option<internal::Record>, S::Error> {
        Ok(self.0.get(name)?.map(Into::into))
    }

    fn replace(
        &mut self,
        name: &RecordName,
        before: Option<&internal::Record>,
        after: Option<&internal::Record>,
    ) -> Result<(), S::Error> {
        let [before, after] = [before, after].map(|it| it.cloned().map(Record::from));
        self.0.replace(name, before.as_ref(), after.as_ref())
    }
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
    /// Set from a restore until an operator ends the quarantine.
    pub quarantine: Option<Quarantine>,
    /// Index of the last entry that ended a quarantine or set shard time back. Older copies of
    /// claims are not admitted.
    pub claimable_from: u64,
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
        let (mut machine, batch) = (internal::Machine::from(*self), batch.clone().into());
        let outputs =
            machine.apply_qualified(&mut StoreAdapter(records), index, &batch, qualifiers)?;
        *self = machine.into();
        Ok(all(outputs))
    }

    /// The last fence that the shard has issued.
    pub const fn last_fence(&self) -> Fence {
        Fence::new(self.epoch, self.grants)
    }

    /// Whether the shard is still loading a backup.
    pub fn is_filling(&self) -> bool {
        internal::Machine::from(*self).is_filling()
    }
}

/// One entry of a shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogEntry {
    /// The timestamp and the commands. It comes first, so that an encoded entry starts with the
    /// timestamp.
    pub batch: Batch,
    /// Applied in order, before the batch.
    pub directives: Vec<Directive>,
}

impl LogEntry {
    /// An entry that applies `directives` and then `batch`.
    pub fn new(batch: Batch, directives: Vec<Directive>) -> Self {
        Self { batch, directives }
    }
}

impl From<Batch> for LogEntry {
    fn from(batch: Batch) -> Self {
        Self::new(batch, Vec::new())
    }
}

/// All shard-wide state, persisted atomically with the records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedMachine {
    /// The state that every release has.
    pub machine: Machine,
    /// The rest.
    pub extension: ShardExtension,
}

impl From<Machine> for ExtendedMachine {
    fn from(machine: Machine) -> Self {
        Self { machine, extension: ShardExtension::default() }
    }
}

impl ExtendedMachine {
    /// Applies the entry at `index` and returns the outputs of its commands in order.
    ///
    /// # Errors
    ///
    /// Returns any store error. The caller must then discard this state and the store's writes.
    pub fn apply<S: RecordStore>(
        &mut self,
        records: &mut S,
        index: u64,
        entry: &LogEntry,
    ) -> Result<Vec<CommandOutput>, S::Error> {
        let mut state = internal::machine::ExtendedMachine::from(self.clone());
        let outputs = state.apply(&mut StoreAdapter(records), index, &entry.clone().into())?;
        *self = state.into();
        Ok(all(outputs))
    }
}

impl ShardClock {
    /// Returns `record` with its deadlines corrected for the steps since its grant, or `None` if it
    /// needs no correction at shard time `now`.
    pub fn corrected(&self, record: &Record, now: Timestamp) -> Option<Record> {
        self.correct(&record.clone().into(), now).map(Into::into)
    }
}

/// The records of one shard, sorted by name.
///
/// Stores that apply the same log compare equal. The size is unbounded, so use this only in tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryRecords {
    records: BTreeMap<RecordName, Record>,
    /// The same records, with their expiry index.
    indexed: internal::machine::MemoryRecords,
}

impl MemoryRecords {
    /// Returns up to `limit` names of records that are due by `until`, earliest first.
    pub fn due(&self, until: Timestamp, limit: usize) -> Vec<RecordName> {
        self.indexed.due(until, limit)
    }

    /// Iterates over all records in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&RecordName, &Record)> {
        self.records.iter()
    }
}

impl RecordStore for MemoryRecords {
    type Error = Infallible;

    fn get(&self, name: &RecordName) -> Result<Option<Record>, Infallible> {
        Ok(self.records.get(name).cloned())
    }

    fn replace(
        &mut self,
        name: &RecordName,
        before: Option<&Record>,
        after: Option<&Record>,
    ) -> Result<(), Infallible> {
        match after {
            Some(record) => self.records.insert(name.clone(), record.clone()),
            None => self.records.remove(name),
        };
        let [before, after] = [before, after].map(super::convert::internal_record);
        internal::RecordStore::replace(&mut self.indexed, name, before.as_ref(), after.as_ref())
    }
}
