//! What differs between the state machines of a shard and of the meta group.

use std::sync::Arc;

use protocol::ShardPosition;
use protocol::machine::ExtendedMachine;
use tokio::sync::watch;

use crate::meta::MetaState;
use crate::raft::entry_digest::EntryDigest;
use crate::raft::head::{Head, ShardMeta};
use crate::raft::meta_store;
use crate::raft::record_store::ApplyError;
use crate::raft::types::{LogId, SnapshotMeta, StoredMembership};
use crate::storage::records::ShardRecords;
use crate::types::ShardId;

/// A group's application state.
#[derive(Clone)]
pub(super) enum Content {
    /// A shard's state machine.
    Shard(ExtendedMachine),
    /// The cluster metadata, published to subscribers.
    Meta(watch::Sender<Arc<MetaState>>),
}

impl Content {
    /// A group's initial state.
    pub(super) fn of(shard: ShardId) -> Self {
        match shard {
            ShardId::META => Self::Meta(watch::Sender::default()),
            _ => Self::Shard(ExtendedMachine::default()),
        }
    }

    /// Loads the stored state and returns its log position.
    pub(super) fn load(&mut self, records: &ShardRecords) -> Result<SnapshotMeta, ApplyError> {
        let stored = records.meta()?;
        let stored = stored.as_deref();
        match self {
            Self::Shard(state) => *state = ShardMeta::decode(stored)?.machine,
            Self::Meta(state) => {
                let head = meta_store::decode_head(stored)?;
                state.send_replace(Arc::new(meta_store::load(head, records)?));
            }
        }
        self.position(stored)
    }

    /// The log position of a stored head.
    pub(super) fn position(&self, stored: Option<&[u8]>) -> Result<SnapshotMeta, ApplyError> {
        match self {
            Self::Shard(_) => ShardMeta::decode(stored)?.snapshot_meta(),
            Self::Meta(_) => meta_store::decode_head(stored)?.snapshot_meta(),
        }
    }

    pub(super) fn encode(&self, applied: Option<LogId>, membership: &StoredMembership) -> Vec<u8> {
        match self {
            Self::Shard(state) => Head::new(state, applied, membership).encode(),
            Self::Meta(meta) => {
                meta_store::encode_head(Head::new(&**meta.borrow(), applied, membership))
            }
        }
    }

    pub(super) fn shard_position(&self, applied: Option<LogId>) -> ShardPosition {
        let index = applied.map_or(0, |log_id| log_id.index);
        match self {
            Self::Shard(ExtendedMachine { machine, .. }) => {
                ShardPosition { epoch: machine.epoch, index, time: machine.time }
            }
            Self::Meta(_) => ShardPosition { index, ..ShardPosition::default() },
        }
    }

    /// Identifies the entry that was `applied` last, and had this `body`.
    pub(super) fn digest(&self, applied: LogId, body: &[u8]) -> EntryDigest {
        match self {
            Self::Shard(ExtendedMachine { machine, .. }) => {
                let time_ms = machine.time.as_millis();
                EntryDigest::of_shard(applied, machine.epoch, machine.grants, time_ms)
            }
            Self::Meta(meta) => EntryDigest::of_metadata(applied, meta.borrow().version, body),
        }
    }

    pub(super) fn is_filling(&self) -> bool {
        matches!(self, Self::Shard(state) if state.machine.is_filling())
    }
}
