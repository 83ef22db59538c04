//! Reads a backup's records, and groups them by the shards that now own them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use protocol::record::{Generation, OnUnknown, State};
use protocol::{Millis, Record, RecordName};

use crate::backup::directory::Chunks;
use crate::backup::manifest::ShardEntry;
use crate::backup::{Backup, BackupError};
use crate::client::Client;
use crate::codec::{Encoding, Enveloped, version_for};
use crate::features::{OLDEST, SUPPORTED};
use crate::storage::records::Chunk;
use crate::types::ShardId;

/// Files take turns, because all records of one usually go to the same shard.
const OPEN_FILES: usize = 4;

/// A batch is closed at this weight.
const BATCH_WEIGHT: usize = 256 << 10;

/// A record weighs its bytes, but at least this much, because shards also limit their commands.
const RECORD_WEIGHT_MIN: usize = 512;

/// Exceeds the time from an import's call to its log entry.
const IMPORT_DELAY_MAX: Millis = Millis::from_secs(7);

/// Records of one shard, in their stored form.
pub(super) struct Batch {
    pub(super) shard: ShardId,
    pub(super) chunk: Chunk,
    pub(super) weight: usize,
    /// The feature version to wait for before they are sent.
    pub(super) version: u16,
}

pub(super) struct Batches<'a> {
    client: &'a Client,
    backup: &'a Backup,
    unopened: VecDeque<&'a ShardEntry>,
    open: VecDeque<(&'a ShardEntry, Chunks)>,
    /// What is left of the last chunk.
    ready: VecDeque<Batch>,
}

impl<'a> Batches<'a> {
    pub(super) fn new(client: &'a Client, backup: &'a Backup) -> Self {
        let unopened = backup.manifest.shards.values().collect();
        Self { client, backup, unopened, open: VecDeque::new(), ready: VecDeque::new() }
    }

    /// `None` after the last batch. Blocks.
    pub(super) fn next(&mut self) -> Result<Option<Batch>, BackupError> {
        while self.ready.is_empty() {
            while self.open.len() < OPEN_FILES
                && let Some(file) = self.unopened.pop_front()
            {
                self.open.push_back((file, self.backup.chunks(file)?));
            }

            let Some((file, mut chunks)) = self.open.pop_front() else { break };
            if let Some(entries) = chunks.next_stored()? {
                self.divide(file, &chunks, entries)?;
                self.open.push_back((file, chunks));
            }
        }
        Ok(self.ready.pop_front())
    }

    fn divide(
        &mut self,
        file: &ShardEntry,
        chunks: &Chunks,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<(), BackupError> {
        let reads_every_format = self.client.feature_version() >= SUPPORTED;
        let mut batches = BTreeMap::new();

        for (name, mut stored) in entries {
            let mut record = chunks.record(&stored)?;
            if let Some(lengthened) = with_whole_retention(&record) {
                stored = lengthened.encode_as(Encoding::Envelope).into();
                record = lengthened;
            }

            // The new shard does not know the clock steps of the old one.
            if let Some(corrected) = file.extension.clock.correct(&record, file.state.time) {
                stored = corrected.encode_as(Encoding::Envelope).into();
            }

            let shard = self.client.shard_of(&RecordName::from_bytes(name.to_vec()));
            let batch = batches.entry(shard).or_insert_with(|| Batch::new(shard));
            if !reads_every_format {
                batch.version = batch.version.max(version_for(&record));
            }
            batch.weight += RECORD_WEIGHT_MIN.max(name.len() + stored.len());
            batch.chunk.entries.push((name, stored));
            if batch.weight >= BATCH_WEIGHT {
                self.ready.extend(batches.remove(&shard));
            }
        }
        self.ready.extend(batches.into_values());
        Ok(())
    }
}

impl Batch {
    fn new(shard: ShardId) -> Self {
        let chunk = Chunk { entries: Vec::new(), next: None };
        Self { shard, chunk, weight: 0, version: OLDEST }
    }
}

/// Lengthens an import that ends just short of a whole retention.
///
/// A restore restarts a retention, but lets a stated date pass. An old import may have counted
/// its retention from its call, so its end looks like such a date.
fn with_whole_retention(record: &Record) -> Option<Record> {
    let import = record.generation().filter(|generation| generation.attempts == 0)?;
    let State::Done { completed_at, retain_until: Some(end), .. } = import.state else {
        return None;
    };
    let whole = import.terms.retention.until(completed_at)?;
    let is_just_short = end < whole && whole.since(end) <= IMPORT_DELAY_MAX;
    // A pending approval is stored as an import, and must not outlive its end.
    let protects_key = import.terms.on_unknown != OnUnknown::Forget;
    if !is_just_short || !protects_key {
        return None;
    }

    let mut lengthened = Generation::clone(import);
    if let State::Done { retain_until, .. } = &mut lengthened.state {
        *retain_until = Some(whole);
    }
    Some(lengthened.into())
}
