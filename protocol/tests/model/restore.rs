//! Restores a lost cluster from a backup. Old requests can still arrive, and gateways keep the
//! grants of the lost shard.

use protocol::command::Command;
use protocol::record::Record;
use protocol::time::Timestamp;

use super::config::Config;
use super::variant::Variant;
use super::world::{Shard, World, name};

/// The shard state in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Backup {
    record: Option<Record>,
    time: Timestamp,
}

impl Backup {
    /// Whether the record has changed since the backup.
    pub(crate) fn is_behind(&self, shard: &Shard) -> bool {
        self.record != shard.record
    }
}

impl World {
    /// Backs up the current shard state.
    pub(crate) fn back_up(&mut self) {
        let Shard { record, time, .. } = &self.shard;
        self.backup = Some(Backup { record: record.clone(), time: *time });
    }

    /// Replaces the shard with one restored from the backup.
    pub(crate) fn restore(&mut self, config: &Config) {
        let Some(Backup { record, time }) = self.backup.take() else { return };
        self.shard = Shard {
            epoch: self.shard.epoch + u8::from(!config.breaks(Variant::KeepsEpoch)),
            quarantine: (!config.breaks(Variant::NoQuarantine)).then_some(time),
            time,
            leader: self.shard.leader,
            ..Shard::default()
        };
        self.enter_log(config);
        if let Some(record) = record.map(Box::new) {
            self.shard.decide(config, &Command::Restore { name: name(), record });
        }
    }

    /// Ends the quarantine as an operator.
    pub(crate) fn end_quarantine(&mut self, config: &Config) {
        self.enter_log(config);
        self.shard.quarantine = None;
        if !config.breaks(Variant::QuarantineEndsUnseen) {
            self.shard.claimable_from = self.shard.index;
        }
        self.witness.operator_covers_all();
    }
}
