//! What a record keeps beside its fingerprint to compare a later request, from feature version 15.

use super::{NORMALIZED_DIGEST, PART_HASHES, put};

/// Both are absent from the records of earlier releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The fingerprint's digest with the usual escapes in the query, if the request had others.
    /// From feature version 16, the request's digest holds it instead.
    pub(crate) normalized_digest: Option<[u8; 32]>,
    pub(crate) parts: Option<PartHashes>,
}

/// Each is zero for the usual request, which has a JSON body and no query or compared header. They
/// only explain a mismatch, so a collision costs nothing but a less exact message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartHashes {
    pub(crate) media_type: u16,
    pub(crate) query: u16,
    pub(crate) headers: u16,
}

impl Comparison {
    /// Appends its fields to encoded details.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        if let Some(digest) = &self.normalized_digest {
            put(out, NORMALIZED_DIGEST, &[digest]);
        }
        if let Some(PartHashes { media_type, query, headers }) = self.parts {
            let hashes = [media_type, query, headers].map(u16::to_be_bytes);
            let used = hashes.iter().rposition(|hash| *hash != [0, 0]).map_or(0, |last| last + 1);
            put(out, PART_HASHES, &[hashes[..used].as_flattened()]);
        }
    }
}

impl PartHashes {
    pub(super) fn decode(value: &[u8]) -> Self {
        let (hashes, _) = value.as_chunks();
        let hash = |index: usize| hashes.get(index).copied().map_or(0, u16::from_be_bytes);
        Self { media_type: hash(0), query: hash(1), headers: hash(2) }
    }
}
