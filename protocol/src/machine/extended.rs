//! Log entries and shard state beyond [`Batch`] and [`Machine`], whose layouts are fixed.

use serde::{Deserialize, Serialize};

use super::clock::{ClockReading, Corrections, ShardClock};
use super::{Machine, RecordStore, Timing};
use crate::command::{Batch, CommandOutput};
use crate::naming::Qualifier;
use crate::time::Millis;

/// An instruction to the whole shard, applied before the batch of its entry. The order of the
/// variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Directive {
    /// Describes the clock that stamped the entry.
    Clock(ClockReading),
    /// The qualifier of each command of the batch.
    Qualifiers(Vec<Option<Qualifier>>),
    /// Makes the batch correct every deadline of its records for the steps of shard time.
    #[serde(serialize_with = "crate::envelope::unit_since::<15, _>")]
    CorrectAll,
    /// The wall clocks may be ahead of the entry's timestamp, and a majority of them is this far
    /// ahead.
    Lag(#[serde(serialize_with = "crate::envelope::since::<16, _, _>")] Millis),
}

/// One entry of a shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

/// Shard-wide state that [`Machine`] has no field for. Only a [`Directive`] changes it, so it keeps
/// its default for as long as a replica of an earlier release may have to read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardExtension {
    /// The discontinuities of shard time.
    pub clock: ShardClock,
}

/// All shard-wide state, persisted atomically with the records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
        let Self { machine, extension } = self;
        let mut qualifiers: &[_] = &[];
        let mut timing = Timing::BASIC;
        for directive in &entry.directives {
            match directive {
                Directive::Clock(reading) => {
                    extension.clock.observe(machine, index, entry.batch.at, reading);
                }
                Directive::Qualifiers(listed) => qualifiers = listed,
                Directive::CorrectAll => timing.corrections = Corrections::All,
                Directive::Lag(lag) => timing.lag = Some(*lag),
            }
        }
        machine.apply_batch(extension, timing, records, index, &entry.batch, qualifiers)
    }
}
