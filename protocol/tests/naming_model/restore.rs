//! A backup, taken shard by shard under traffic, and its restore into a new cluster.

use std::mem::take;

use protocol::Command;
use protocol::command::ShardCommand;

use super::config::{Config, INITIAL_POLICY, Variant};
use super::shard::{Entry, Shard, record_name};
use super::world::{Metadata, Step, World};

const EPOCH: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Backup {
    pub(crate) metadata: Metadata,
    shards: Vec<Shard>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Restore {
    #[default]
    NoBackup,
    BackedUp(Backup),
    /// The new cluster rejects claims. A coordinator installs the backup's namings.
    Closed(Backup),
    Loaded,
    Finished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreStep {
    /// Copies the next shard. The first copy also reads the metadata.
    CopyShard,
    /// Stops every process, and creates a new cluster with closed shards.
    ReplaceCluster,
    LoadRecords,
    Open {
        shard: usize,
    },
    EndQuarantine,
}

impl Backup {
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.shards.iter().flat_map(Shard::entries)
    }
}

impl World {
    /// Whether the naming has changed during the backup, which then fails.
    pub(crate) fn has_failed_backup(&self, config: &Config) -> bool {
        let Restore::BackedUp(backup) = &self.restore else { return false };
        backup.shards.len() < self.shards.len()
            && (self.staged.is_some() || self.metadata.version != backup.metadata.version)
            && !config.has(Variant::BackupSpansChange)
    }

    pub(crate) fn restore_steps(&self, config: &Config, steps: &mut Vec<Step>) {
        let step = match &self.restore {
            Restore::NoBackup if config.restore.is_some() => RestoreStep::CopyShard,
            Restore::BackedUp(it) if it.shards.len() < self.shards.len() => RestoreStep::CopyShard,
            Restore::BackedUp(_) => RestoreStep::ReplaceCluster,
            Restore::Closed(_) if self.metadata.policy != INITIAL_POLICY => {
                RestoreStep::LoadRecords
            }
            Restore::Loaded => match self.shards.iter().position(|it| it.machine.is_filling()) {
                Some(shard) => RestoreStep::Open { shard },
                None => RestoreStep::EndQuarantine,
            },
            Restore::NoBackup | Restore::Closed(_) | Restore::Finished => return,
        };
        steps.push(Step::Restore(step));
    }

    pub(crate) fn step_restore(&mut self, config: &Config, step: RestoreStep) {
        let end_quarantine = ShardCommand::EndQuarantine { epoch: EPOCH };
        self.restore = match (take(&mut self.restore), step) {
            (Restore::NoBackup, RestoreStep::CopyShard) => {
                let mut metadata = self.metadata.clone();
                if config.has(Variant::BackupWithoutFormerNamings) {
                    metadata.former.clear();
                }
                Restore::BackedUp(Backup { metadata, shards: vec![self.shards[0].clone()] })
            }
            (Restore::BackedUp(mut backup), RestoreStep::CopyShard) => {
                backup.shards.push(self.shards[backup.shards.len()].clone());
                Restore::BackedUp(backup)
            }
            (Restore::BackedUp(backup), RestoreStep::ReplaceCluster) => {
                self.replace_cluster(config, &backup);
                Restore::Closed(backup)
            }
            (Restore::Closed(backup), RestoreStep::LoadRecords) => {
                for Entry { name, record, origin } in backup.entries().cloned() {
                    let load = Command::Restore { name: record_name(name), record: record.into() };
                    self.leader(name).apply_as(origin, load, None);
                }
                Restore::Loaded
            }
            (Restore::Loaded, RestoreStep::Open { shard }) => {
                self.shards[shard].order(ShardCommand::Open { epoch: EPOCH });
                if config.has(Variant::NoQuarantine) {
                    self.shards[shard].order(end_quarantine);
                }
                Restore::Loaded
            }
            (Restore::Loaded, RestoreStep::EndQuarantine) => {
                self.shards.iter_mut().for_each(|shard| shard.order(end_quarantine));
                self.witness.lost = Default::default();
                Restore::Finished
            }
            (restore, _) => unreachable!("{step:?} cannot follow {restore:?}"),
        };
    }

    fn replace_cluster(&mut self, config: &Config, backup: &Backup) {
        let identity = |entry: &Entry| (entry.name, entry.generation().map(|it| it.id));
        let mut witness = self.witness.clone();
        for entry in self.retained() {
            let is_copied = backup.entries().any(|copy| identity(copy) == identity(entry));
            witness.lost[entry.origin.caller] |= !is_copied;
        }
        let mut shard = Shard::default();
        let known_until = backup.shards[0].machine.time;
        shard.order(ShardCommand::Restore { epoch: EPOCH, known_until, time: self.now });
        *self = Self {
            now: self.now,
            shards: vec![shard; config.restore.expect("the run has a restore").shards],
            metadata: Metadata { policy: INITIAL_POLICY, ..Metadata::default() },
            coordinator_failures: self.coordinator_failures,
            other_grants: self.other_grants,
            witness,
            ..Self::default()
        };
    }
}
