//! Shard-wide commands: naming changes, restore and quarantine.

use serde::{Deserialize, Serialize};

use super::Machine;
use crate::command::ShardCommand;
use crate::time::Timestamp;

/// The state of a restored shard, which cannot know which keys were used after its backup. Absent
/// keys are not treated as new until the quarantine ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Quarantine {
    /// Shard time up to which every key of the shard is known.
    pub known_until: Timestamp,
    /// Whether all records have been restored. Normal commands are rejected until then.
    pub open: bool,
}

impl Machine {
    /// Applies the shard command of the entry at `index`. Idempotent.
    pub(super) fn apply_command(&mut self, index: u64, order: ShardCommand) {
        match order {
            ShardCommand::Naming(naming) => self.naming = self.naming.max(naming),
            ShardCommand::Restore { epoch, known_until, time } => {
                let opened = self.quarantine.is_some_and(|quarantine| quarantine.open);
                if self.grants == 0 && !opened && epoch > self.epoch {
                    self.epoch = epoch;
                    self.time = self.time.max(time);
                    self.quarantine = Some(Quarantine { known_until, open: false });
                }
            }
            ShardCommand::Open { epoch } if epoch == self.epoch => {
                if let Some(quarantine) = &mut self.quarantine {
                    quarantine.open = true;
                }
            }
            ShardCommand::EndQuarantine { epoch } if epoch == self.epoch => {
                if self.quarantine.is_some_and(|quarantine| quarantine.open) {
                    self.quarantine = None;
                    // This entry makes keys claimable, so older claims must not be granted.
                    self.claimable_from = index;
                }
            }
            ShardCommand::Open { .. } | ShardCommand::EndQuarantine { .. } => {}
        }
    }

    /// Whether the shard is still loading a backup.
    pub fn is_filling(&self) -> bool {
        self.quarantine.is_some_and(|quarantine| !quarantine.open)
    }
}
