//! The double of the cluster, which runs the real state machine.

mod faults;
mod memory;
mod worker;

use cluster::features::SUPPORTED;
use cluster::meta::{EndedScope, Quarantine};
use cluster::{IndeterminateRecord, RecordLookup};
use protocol::envelope::version_written;
use protocol::machine::MemoryRecords;
use protocol::naming::Qualifier;
use protocol::{
    Batch, Command, CommandOutput, Machine, RecordName, RecordStore, ShardPosition, Timestamp,
};

pub(crate) use self::faults::{Fault, Kind};
pub(crate) use self::memory::MemoryBackend;
pub(crate) use self::worker::Worker;
use crate::store::encryption::Encryption;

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
            assert!(needed <= self.feature_version, "too new: {command:?}");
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
