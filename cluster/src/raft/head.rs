//! A group's state and log position, written atomically with its records.

use protocol::Machine;
use protocol::machine::{ExtendedMachine, ShardExtension};
use serde::{Deserialize, Serialize};

use super::record_store::ApplyError;
use super::types::{LogId, SnapshotMeta, StoredMembership};
use super::wire::{WireLogId, WireStoredMembership};
use crate::codec;
use crate::meta::Meta;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head<T> {
    pub(crate) machine: T,
    applied: Option<WireLogId>,
    membership: Option<WireStoredMembership>,
}

/// A shard's head.
pub(super) type ShardMeta = Head<ExtendedMachine>;
/// The meta group's head.
pub(super) type MetaHead = Head<Meta>;

impl ShardMeta {
    /// Decodes a stored head; `None` yields a new shard's.
    pub(super) fn decode(stored: Option<&[u8]>) -> Result<Self, ApplyError> {
        let Some(bytes) = stored else { return Ok(Self::default()) };
        if codec::version_of(bytes) == Some(codec::EXTENDED_SHARD_META) {
            return Ok(codec::decode(codec::EXTENDED_SHARD_META, bytes)?);
        }
        Ok(codec::decode::<Head<Machine>>(codec::SHARD_META, bytes)?.map(ExtendedMachine::from))
    }
}

impl Head<&ExtendedMachine> {
    /// Uses the format that every release reads for as long as the state fits it.
    pub(super) fn encode(self) -> Vec<u8> {
        if self.machine.extension == ShardExtension::default() {
            return codec::encode(codec::SHARD_META, &self.map(|state| state.machine));
        }
        codec::encode(codec::EXTENDED_SHARD_META, &self)
    }
}

impl<T> Head<T> {
    pub(super) fn new(machine: T, applied: Option<LogId>, membership: &StoredMembership) -> Self {
        Self { machine, applied: applied.map(Into::into), membership: Some(membership.into()) }
    }

    /// The same log position with another representation of the state.
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Head<U> {
        Head { machine: convert(self.machine), applied: self.applied, membership: self.membership }
    }

    /// Term and index of the last entry that was applied; zeros before the first.
    pub(super) fn last_applied(&self) -> (u64, u64) {
        self.applied.map_or((0, 0), WireLogId::position)
    }

    pub(super) fn snapshot_meta(&self) -> Result<SnapshotMeta, ApplyError> {
        let last_membership = match self.membership.clone() {
            Some(membership) => membership.try_into()?,
            None => StoredMembership::default(),
        };
        Ok(SnapshotMeta { last_log_id: self.applied.map(LogId::from), last_membership })
    }
}
