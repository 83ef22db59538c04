//! Point-in-time views of a shard, read in chunks.
//!
//! A shard can hold gigabytes, so chunks are read on demand. They contain only records; the
//! receiver rebuilds the indexes and usage counters.

use std::iter::Peekable;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::RecordsError;
use super::keys::{self, Kind};
use super::store::{Items, Tree};
use crate::codec;

/// Checksum at the end of an encoded chunk.
const CHECKSUM_BYTES: usize = 4;

/// A point-in-time view of a shard. It is read once, in order; clones share the read position.
#[derive(Clone)]
pub(crate) struct RecordsView {
    scan: Arc<Mutex<Scan>>,
    meta: Option<Bytes>,
    live_bytes: u64,
}

struct Scan {
    records: Peekable<Items>,
    /// The `from` that the next read must give; `None` after the last chunk or an error.
    expected: Option<Option<Cursor>>,
    /// Keeps the generation from being deleted.
    tree: Tree,
}

impl Drop for Scan {
    /// The last reader of a compacted table deletes its file, which an engine must not wait for.
    fn drop(&mut self) {
        if crate::runtime::engine::is_current()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let empty: Items = Box::new(std::iter::empty());
            let pinned =
                (std::mem::replace(&mut self.records, empty.peekable()), self.tree.clone());
            runtime.spawn_blocking(move || drop(pinned));
        }
    }
}

/// A position in a view. The next chunk starts after this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cursor(Bytes);

/// Consecutive records of a shard, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// Names and records.
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    /// Where the next chunk begins; `None` in the last one.
    pub(crate) next: Option<Cursor>,
}

/// The wire format of a chunk, followed by its little-endian CRC-32.
#[derive(Serialize, Deserialize)]
struct WireChunk {
    entries: Vec<(Bytes, Bytes)>,
    last: bool,
}

impl RecordsView {
    /// Takes a view of `tree`, which must not be written to during this call.
    pub(super) fn new(
        tree: Tree,
        live_bytes: u64,
        after: Option<&[u8]>,
    ) -> Result<Self, RecordsError> {
        let meta = tree.get(keys::META)?.map(Bytes::from_owner);
        let mut range = Kind::Record.range();
        if let Some(name) = after {
            // Appending a zero byte gives a name's immediate successor.
            range.start = keys::record(&[name, &[0]].concat()).to_vec();
        }
        let records = tree.range(range).peekable();
        let scan = Scan { records, expected: Some(None), tree };
        Ok(Self { scan: Arc::new(Mutex::new(scan)), meta, live_bytes })
    }

    /// The approximate size of all records.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The owner's metadata when the view was taken.
    pub(crate) fn meta(&self) -> Option<&[u8]> {
        self.meta.as_deref()
    }

    /// Iterates over all chunks; see [`RecordsView::chunk`].
    pub(crate) fn chunks(
        &self,
        bytes_max: usize,
    ) -> impl Iterator<Item = Result<Chunk, RecordsError>> {
        let mut next = Some(None);
        std::iter::from_fn(move || {
            let chunk = self.chunk(next.take()?.as_ref(), bytes_max);
            next = chunk.as_ref().ok().and_then(|chunk| chunk.next.clone()).map(Some);
            Some(chunk)
        })
    }

    /// Reads the chunk at `from`, or the first chunk. It holds up to `bytes_max` bytes of names and
    /// records, or a single larger record.
    ///
    /// # Errors
    /// `Chunk` if `from` is not where the previous chunk ended.
    pub(crate) fn chunk(
        &self,
        from: Option<&Cursor>,
        bytes_max: usize,
    ) -> Result<Chunk, RecordsError> {
        self.chunk_by(from, bytes_max, <[u8]>::len)
    }

    /// Like [`RecordsView::chunk`], with each record counted as `size_of` says.
    pub(crate) fn chunk_by(
        &self,
        from: Option<&Cursor>,
        bytes_max: usize,
        size_of: fn(&[u8]) -> usize,
    ) -> Result<Chunk, RecordsError> {
        let mut scan = self.scan.lock().expect("no holder panics");
        if scan.expected.take_if(|expected| expected.as_ref() == from).is_none() {
            return Err(RecordsError::Chunk("requested out of order".to_owned()));
        }
        let (mut entries, mut bytes) = (Vec::<(Bytes, Bytes)>::new(), 0);
        loop {
            if let Some(Ok((key, record))) = scan.records.peek() {
                bytes += keys::name(key).len() + size_of(record);
            }
            if let Some((last, _)) = entries.last().filter(|_| bytes > bytes_max)
                && scan.records.peek().is_some()
            {
                let next = Some(Cursor(last.clone()));
                scan.expected = Some(next.clone());
                return Ok(Chunk { entries, next });
            }
            let Some((key, record)) = scan.records.next().transpose()? else { break };
            // Without a copy, it would keep its block, which `bytes_max` does not count.
            let record = Bytes::copy_from_slice(&record);
            entries.push((Bytes::copy_from_slice(keys::name(&key)), record));
        }
        Ok(Chunk { entries, next: None })
    }
}

impl Cursor {
    /// The position just after `name`.
    pub(crate) fn behind(name: Bytes) -> Self {
        Self(name)
    }

    /// The name after which the next chunk starts.
    pub(crate) fn into_name(self) -> Bytes {
        self.0
    }
}

impl Chunk {
    /// Appends the chunk to `bytes`.
    pub(crate) fn encode_into(&self, bytes: &mut Vec<u8>) {
        let start = bytes.len();
        let wire = WireChunk { entries: self.entries.clone(), last: self.next.is_none() };
        codec::encode_into(bytes, codec::SNAPSHOT_RECORDS, &wire);
        let checksum = crc32fast::hash(&bytes[start..]);
        bytes.extend_from_slice(&checksum.to_le_bytes());
    }

    /// Decodes exactly one chunk.
    ///
    /// # Errors
    /// `Chunk` if the input is malformed or corrupt.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordsError> {
        let (body, checksum) = bytes
            .split_last_chunk::<CHECKSUM_BYTES>()
            .ok_or_else(|| RecordsError::Chunk("data is truncated".to_owned()))?;
        if crc32fast::hash(body).to_le_bytes() != *checksum {
            return Err(RecordsError::Chunk("checksum does not match".to_owned()));
        }
        let wire: WireChunk = codec::decode(codec::SNAPSHOT_RECORDS, body)
            .map_err(|error| RecordsError::Chunk(error.to_string()))?;
        let next = match (wire.last, wire.entries.last()) {
            (true, _) => None,
            (false, Some((name, _))) => Some(Cursor(name.clone())),
            (false, None) => {
                return Err(RecordsError::Chunk("non-final chunk is empty".to_owned()));
            }
        };
        Ok(Self { entries: wire.entries, next })
    }
}
