//! Sends a backup's records to their shards. Restoring a record is idempotent, so it can be
//! repeated after any error.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::{Command, Outcome, Record, RecordName};

use super::batches::{Batch, Batches};
use super::{Restoration, soon};
use crate::backup::{BackupError, Progress, of, unusable};
use crate::clock;
use crate::codec::Enveloped;
use crate::error::SubmitError;

/// The weight of the batches in flight. A node with the smallest memory limit accepts this much.
const WINDOW: usize = 3 << 20;

/// How many records of a batch are in flight if it is sent record by record.
const SINGLE_RECORDS: usize = 16;

const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Restoration<'_> {
    /// Restores the records of every shard file.
    pub(super) async fn fill(&self) -> Result<Progress, BackupError> {
        let mut batches = Batches::new(self.client, self.backup);
        let mut in_flight = FuturesUnordered::new();
        let mut weight = 0;
        loop {
            while weight < WINDOW
                && let Some(batch) = batches.next()?
            {
                weight += batch.weight;
                in_flight.push(self.send(batch));
            }
            let Some(sent) = in_flight.next().await else { break };
            weight -= sent?;
        }

        let shards = self.backup.manifest.shards.len();
        Ok(Progress { shards, unchanged: 0, records: self.backup.records() })
    }

    /// Restores a batch, and returns its weight.
    async fn send(&self, batch: Batch) -> Result<usize, BackupError> {
        self.require_feature(batch.version).await?;
        let count = batch.chunk.entries.len() as u64;

        // Single records suit a full queue and a slow link.
        if !self.is_kept_whole(&batch).await {
            let puts = batch.chunk.entries.into_iter().map(|(name, stored)| self.put(name, stored));
            stream::iter(puts).buffer_unordered(SINGLE_RECORDS).try_collect::<()>().await?;
        }

        self.backup.progress.send_modify(|progress| progress.records += count);
        Ok(batch.weight)
    }

    async fn is_kept_whole(&self, batch: &Batch) -> bool {
        let decided = self.client.router().restore(batch.shard, &batch.chunk, soon()).await;
        decided.is_ok_and(|decided| decided.outcome == Outcome::Kept)
    }

    /// Restores one record.
    async fn put(&self, name: Bytes, stored: Bytes) -> Result<(), BackupError> {
        let record = Record::decode(&stored)
            .map_err(|error| unusable(&self.backup.dir, error.to_string()))?;
        let name = RecordName::from_bytes(name.into());
        let shard = self.client.shard_of(&name);
        let command = Command::Restore { name, record: Box::new(record) };

        let until = soon();
        loop {
            match self.client.submit(command.clone(), until).await {
                Ok(decided) if decided.outcome == Outcome::Kept => return Ok(()),
                Ok(_) => return Err(BackupError::Used(shard)),
                Err(error) if clock::now() >= until || error == SubmitError::NameTooLong => {
                    return Err(of(shard)(error));
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }
}
