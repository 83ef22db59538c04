//! Test doubles of the cluster, which run the current state machine and feature version.
//!
//! A [`Double`] also implements the released traits, so a few tests pass it as a custom backend.

mod current;
mod faults;
mod memory;
mod worker;

use std::time::Instant;

use cluster::SubmitError;
use cluster::features::{ENVELOPES, SUPPORTED};
use cluster::internal::{IndeterminateRecord, RecordLookup};
use cluster::meta::{EndedScope, Quarantine};
use protocol::internal::envelope::version_written;
use protocol::internal::machine::MemoryRecords;
use protocol::internal::{Batch, Command, CommandOutput, Machine, RecordStore};
use protocol::naming::Qualifier;
use protocol::{RecordName, ShardPosition, Timestamp};

pub(crate) use self::current::current;
pub(crate) use self::faults::{Fault, Kind};
pub(crate) use self::memory::MemoryBackend;
pub(crate) use self::worker::Worker;
use super::{ClaimStore, CustomAdmin};
use crate::service::encryption::Encryption;

/// A backend that takes the internal types, which the released traits would cut down.
pub(crate) trait Double: ClaimStore {
    fn with_shard<T>(&self, work: impl FnOnce(&mut MemoryShard) -> T) -> T;

    /// Applies a command, subject to the faults that the test has injected.
    fn commit(
        &self,
        command: Command,
        qualifier: Option<Qualifier>,
        deadline: Instant,
    ) -> impl Future<Output = Result<CommandOutput, SubmitError>> + Send;

    fn look_up(&self, name: &RecordName) -> Result<RecordLookup, SubmitError>;

    fn admin(&self) -> Option<&dyn CustomAdmin> {
        None
    }
}

/// The only shard of a double, and the metadata that requests depend on.
pub(crate) struct MemoryShard {
    pub(crate) machine: Machine,
    pub(crate) records: MemoryRecords,
    pub(crate) index: u64,
    pub(crate) feature_version: u16,
    pub(crate) quarantine: Option<(Quarantine, Vec<EndedScope>)>,
    pub(crate) request_keys: Option<Encryption>,
}

impl Default for MemoryShard {
    fn default() -> Self {
        let (machine, records) = Default::default();
        Self {
            machine,
            records,
            index: 0,
            feature_version: SUPPORTED,
            quarantine: None,
            request_keys: None,
        }
    }
}

impl MemoryShard {
    /// Applies a command, which a replica of this feature version must be able to read.
    pub(crate) fn apply(
        &mut self,
        command: Command,
        qualifier: Option<Qualifier>,
        at: Timestamp,
    ) -> CommandOutput {
        if self.feature_version < SUPPORTED {
            let needed =
                version_written(|| serde_json::to_writer(std::io::sink(), &command).unwrap());
            let is_old = needed == ENVELOPES && command.to_legacy().is_some();
            assert!(is_old || needed <= self.feature_version, "too new: {command:?}");
        }
        self.index += 1;
        let batch = Batch { at, order: None, commands: vec![command] };
        let Ok(mut outputs) =
            self.machine.apply_qualified(&mut self.records, self.index, &batch, &[qualifier]);
        outputs.remove(0)
    }

    pub(crate) fn position(&self, time: Timestamp) -> ShardPosition {
        ShardPosition { epoch: self.machine.epoch, index: self.index, time }
    }

    pub(crate) fn look_up(&self, name: &RecordName, time: Timestamp) -> RecordLookup {
        let Ok(record) = self.records.get(name);
        RecordLookup { record, basis: self.position(time) }
    }

    fn indeterminate(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> Vec<IndeterminateRecord> {
        let mut all = Vec::from_iter(self.records.iter().filter_map(|(name, record)| {
            let since = record.indeterminate_since()?;
            Some(IndeterminateRecord { since, name: name.clone(), record: record.clone() })
        }));
        all.retain(|it| Some((it.since, it.name.clone())) > after);
        all.sort_by_key(|it| (it.since, it.name.clone()));
        all.truncate(limit);
        all
    }
}
