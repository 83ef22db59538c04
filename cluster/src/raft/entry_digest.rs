//! Tells an applied entry from the one that another history has at the same index.
//!
//! After a rollback, or on a copy of a disk, a log reuses indexes. It can even reuse terms, because
//! each copy holds the same elections. A shard's time, which has milliseconds, still differs.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::types::LogId;

/// A digest of a log ID and the state after it. Backups store it, so its inputs must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryDigest(u64);

impl EntryDigest {
    /// Uses only what the stored head has, so a replica knows it after a restart or a snapshot.
    pub(super) fn of_shard(applied: LogId, epoch: u8, grants: u64, time_ms: u64) -> Self {
        Self::of(applied, [epoch.into(), grants, time_ms])
    }

    /// The metadata has no time, and an audit entry changes no version, so this takes the entry's
    /// `body`. A restarted replica lacks that, which at worst copies the audit log again.
    pub(super) fn of_metadata(applied: LogId, version: u64, body: &[u8]) -> Self {
        Self::of(applied, [version, xxh3_64(body)])
    }

    fn of(applied: LogId, state: impl IntoIterator<Item = u64>) -> Self {
        let log_id = [applied.index, applied.leader_id.term, applied.leader_id.node_id];
        let words = log_id.into_iter().chain(state);
        Self(words.fold(0, |seed, word| xxh3_64_with_seed(&word.to_le_bytes(), seed)))
    }
}
