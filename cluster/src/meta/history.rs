//! Metadata of feature version 7: earlier policy versions, and the previous key schemes.
//!
//! Both are stored as [chunks](super::chunks), so a version or a naming that differs little from
//! its neighbours takes little space and traffic.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chunks::{ChunkId, Chunks};
use super::{Change, PolicyDocument};

/// The largest [`PreviousSchemes::document`].
pub const PREVIOUS_SCHEMES_BYTES_MAX: usize = 24 << 20;

/// The most earlier policy versions that are kept, and their total size. Replicas must agree on
/// both, so changing either needs a feature version.
pub const POLICY_VERSIONS_MAX: usize = 50;
const POLICY_VERSIONS_BYTES_MAX: usize = 32 << 20;

/// How earlier policies named the records that may still exist. Opaque to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreviousSchemes {
    /// The namings; empty if there are none. Backups carry it.
    pub document: Bytes,
    /// A short report on the records that remain.
    pub progress: Bytes,
}

impl PreviousSchemes {
    /// Pairs a document with its progress report.
    pub fn new(document: Bytes, progress: Bytes) -> Self {
        Self { document, progress }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The chunks of [`PreviousSchemes::document`].
    pub(crate) namings: Vec<ChunkId>,
    pub(crate) progress: Bytes,
    /// The metadata version at which either last changed.
    pub(super) changed: u64,
    /// Earlier policies without their text and terms, and the chunks of those. Oldest first.
    pub(crate) versions: VecDeque<(PolicyDocument, Vec<ChunkId>)>,
}

/// Replaces the previous key schemes, atomically with a change of policy if there is one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamingsChange {
    /// The change, and the chunks of its policy unless that is inline.
    pub(crate) change: Option<(Change, Vec<ChunkId>)>,
    pub(crate) namings: Vec<ChunkId>,
    pub(crate) progress: Bytes,
    /// Chunks that were not staged, which saves a round trip while claims are waiting.
    pub(crate) chunks: Vec<Bytes>,
}

impl History {
    /// Appends a replaced policy, and drops the oldest versions beyond the limits.
    pub(super) fn push_version(
        &mut self,
        policy: PolicyDocument,
        ids: Vec<ChunkId>,
        chunks: &Chunks,
    ) {
        self.versions.push_back((policy, ids));
        while self.versions.len() > POLICY_VERSIONS_MAX
            || (self.versions.len() > 1 && self.version_bytes(chunks) > POLICY_VERSIONS_BYTES_MAX)
        {
            self.versions.pop_front();
        }
    }

    pub(super) fn version_chunk_ids(&self) -> BTreeSet<ChunkId> {
        self.versions.iter().flat_map(|(_, ids)| ids).copied().collect()
    }

    fn version_bytes(&self, chunks: &Chunks) -> usize {
        self.version_chunk_ids().iter().filter_map(|id| chunks.get(id)).map(Bytes::len).sum()
    }
}
