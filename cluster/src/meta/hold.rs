//! The *hold*, which keeps a whole cluster from granting claims.
//!
//! An empty cluster cannot tell a first installation from the loss of every disk, but its backup
//! location can. The founder therefore sets the hold before it proposes the first metadata, so
//! every process that knows the cluster also knows that it is held.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Refusal, Summary};
use crate::features::ENVELOPES;
use crate::types::NodeId;

/// Why the cluster grants no claim. The order of the variants is part of the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Hold {
    /// These initial members have not yet read their backup location.
    Unchecked(BTreeSet<NodeId>),
    /// A location has the backup of another cluster.
    BackupFound,
    /// The cluster was restored without reserving its epoch. This hold never ends.
    Drill,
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
    /// A restore has closed every shard, or an operator has chosen to start empty.
    Release,
    /// Precedes the quarantine of a drill, so whoever knows its epoch also knows the hold.
    Drill,
}

impl Hold {
    /// Why the cluster is not ready. A drill cluster is ready, because it serves replays.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let reason = match self {
            Self::Unchecked(nodes) => format!(
                "node {} has not yet seen whether its backup location holds a backup to restore; \
                 wait and see its log",
                nodes.first()?
            ),
            Self::BackupFound => {
                "its backup location holds a backup of another cluster; restore it first".to_owned()
            }
            Self::Drill => return None,
        };
        Some(format!(
            "this new cluster executes no key, because {reason}, or run `oncegate cluster \
             start-empty` if earlier keys may execute again"
        ))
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
        };
        self.meta.version += u64::from(is_founded);
        Ok(())
    }
}
