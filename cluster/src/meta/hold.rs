//! The *hold*, which keeps a whole cluster from granting claims.
//!
//! An empty cluster cannot tell a first installation from the loss of every disk, but its backup
//! location can. The founder therefore sets the hold before it proposes the first metadata, so
//! every process that knows the cluster also knows that it is held.
//!
//! A cluster that has returned to a snapshot, or that was given up for lost, cannot tell that
//! either. It is held once its location proves it, and never for lack of an answer.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Refusal, Summary};
use crate::features::ENVELOPES;
use crate::types::NodeId;

/// The most IDs in [`Summary::stopped_backups`]. Replicas must agree on it too.
const STOPPED_BACKUPS_MAX: usize = 256;

/// Why the cluster grants no claim. The order of the variants is part of the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Hold {
    /// These initial members have not yet reserved their backup location.
    Unchecked(BTreeSet<NodeId>),
    /// A location has the backup of another cluster, or is reserved by one.
    BackupFound,
    /// The cluster was restored without reserving its epoch. This hold never ends.
    Drill,
    /// Keys may have run that this cluster lacks.
    Outdated(#[serde(serialize_with = "protocol::envelope::since::<19, _, _>")] Evidence),
}

/// What the backup location has shown. The order of the variants is part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Evidence {
    /// The cluster's own backup has grants that its shards lack.
    LaterGrants,
    /// The backup is that of a cluster which was restored from this one.
    Successor,
}

/// Each change is idempotent. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HoldChange {
    /// Holds a cluster that is about to be founded, until these nodes have checked.
    Begin(BTreeSet<NodeId>),
    Checked {
        node: NodeId,
        has_backup: bool,
    },
    /// A restore has closed every shard, or an operator accepts that keys may run again.
    Release,
    /// Precedes the quarantine of a drill, so whoever knows its epoch also knows the hold.
    Drill,
    /// Holds a cluster because of the backup with this ID, and never again for the same one.
    Outdated(#[serde(serialize_with = "protocol::envelope::since::<19, _, _>")] Evidence, u64),
}

impl Hold {
    /// Why the cluster is not ready. A drill cluster is ready, because it serves replays.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let reason = match self {
            Self::Unchecked(nodes) => format!(
                "node {} has not yet seen that its backup location is empty and reserved for this \
                 cluster; wait and see its log",
                nodes.first()?
            ),
            Self::BackupFound => {
                "its backup location holds a backup of another cluster, or is reserved for one; \
                 restore it first"
                    .to_owned()
            }
            Self::Drill => return None,
            Self::Outdated(evidence) => return Some(evidence.obstacle()),
        };
        Some(format!(
            "this new cluster executes no key, because {reason}, or run `oncegate cluster \
             start-empty` if earlier keys may execute again"
        ))
    }
}

impl Evidence {
    fn obstacle(self) -> String {
        let reason = match self {
            Self::LaterGrants => {
                "its backup has keys that it lacks, so its nodes or copies of them have run on \
                 older disks. Restore that backup into empty data directories, or import the \
                 missing keys and run `oncegate cluster accept-lost-keys`"
            }
            Self::Successor => {
                "another cluster was restored from it, and has taken over its backup location. \
                 Stop these nodes, and delete their data. Only if that cluster is gone for good, \
                 import its keys and run `oncegate cluster accept-lost-keys`"
            }
        };
        format!("this cluster executes no new key, because {reason}")
    }
}

impl Summary {
    pub(super) fn apply_hold(&mut self, change: HoldChange) -> Result<(), Refusal> {
        let is_founded = self.meta.version > 0;
        if self.feature_version < ENVELOPES || is_founded == matches!(change, HoldChange::Begin(_))
        {
            return Err(Refusal::State);
        }
        self.hold = match (self.hold.clone(), change) {
            (Some(Hold::Drill), HoldChange::Release) => return Err(Refusal::State),
            (_, HoldChange::Release) => None,
            (_, HoldChange::Begin(nodes)) => Some(Hold::Unchecked(nodes)),
            (_, HoldChange::Drill) => Some(Hold::Drill),
            (Some(Hold::Unchecked(_)), HoldChange::Checked { has_backup: true, .. }) => {
                Some(Hold::BackupFound)
            }
            (Some(Hold::Unchecked(mut nodes)), HoldChange::Checked { node, .. }) => {
                nodes.remove(&node);
                (!nodes.is_empty()).then_some(Hold::Unchecked(nodes))
            }
            (hold, HoldChange::Checked { .. }) => hold,
            (hold, HoldChange::Outdated(evidence, backup)) => {
                let is_news = self.stop_backup(backup);
                hold.or(is_news.then_some(Hold::Outdated(evidence)))
            }
        };
        self.meta.version += u64::from(is_founded);
        Ok(())
    }

    /// Notes that this cluster must not write to a backup. Returns whether that is news.
    pub(super) fn stop_backup(&mut self, id: u64) -> bool {
        let stopped = &mut self.stopped_backups;
        let is_news = !stopped.contains(&id);
        if is_news {
            stopped.push(id);
            stopped.drain(..stopped.len().saturating_sub(STOPPED_BACKUPS_MAX));
        }
        is_news
    }
}
