//! Reads of a replica's applied records. Disk reads run on the blocking pool.

use std::time::Duration;

use protocol::decide::{RecordStatus, standing};
use protocol::{Record, RecordName, ShardPosition, Timestamp};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::record_index::name_of;
use super::record_store::{self, ApplyError};
use super::snapshot::CHUNK_BYTES;
use super::{IndeterminateRecord, LeaderRead, RecordLookup, Replica, Stopped};
use crate::codec::Enveloped;
use crate::runtime::{metric_names, task};
use crate::storage::records::{Index, Probe, RecordsError, ShardRecords};

impl Replica {
    /// Reads a record without waiting for Raft. It is at least as recent as an earlier
    /// [`Replica::shard_position`].
    ///
    /// # Errors
    /// When the record store cannot be read.
    pub(crate) async fn peek(&self, name: &RecordName) -> Result<Option<Record>, Stopped> {
        self.peek_within(name, Duration::MAX).await.unwrap_or(Err(Stopped))
    }

    /// Like [`Replica::peek`]; `None` if the disk takes longer than `limit`.
    pub(crate) async fn peek_within(
        &self,
        name: &RecordName,
        limit: Duration,
    ) -> Option<Result<Option<Record>, Stopped>> {
        let stored = match self.records.probe(name.as_bytes()) {
            Probe::Known(stored) => Ok(stored),
            Probe::NeedsDisk => {
                metrics::counter!(metric_names::DISK_READS).increment(1);
                Box::pin(timeout(limit, self.records.read_from_disk(name.as_bytes()))).await.ok()?
            }
        };
        Some(match stored {
            Err(RecordsError::Stopped) => Err(Stopped),
            Err(error) => self.checked(Err(error.into())),
            Ok(stored) => self.checked(record_store::decode(stored.as_deref())),
        })
    }

    /// The approximate size of the replica's records.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.records.live_bytes()
    }

    /// Like [`Replica::peek`], but reads the disk on the calling thread.
    pub(crate) fn peek_blocking(&self, name: &RecordName) -> Result<Option<Record>, Stopped> {
        self.checked(record_store::read(&self.records, name))
    }

    /// The record of `name` after every entry applied here so far.
    ///
    /// # Errors
    /// When Raft has stopped or the record store cannot be read.
    pub(crate) async fn find(&self, name: RecordName) -> Result<RecordLookup, Stopped> {
        self.between_entries(move |records, position| {
            Ok(RecordLookup { record: record_store::read(records, &name)?, basis: position })
        })
        .await
    }

    /// The status at `at` of each record in `names`, from the applied state.
    ///
    /// # Errors
    /// When Raft has stopped or the record store cannot be read.
    pub(crate) async fn statuses(
        &self,
        at: Timestamp,
        names: Vec<RecordName>,
    ) -> Result<Vec<RecordStatus>, Stopped> {
        self.between_entries(move |records, position| {
            // One record at a time, because each may hold a large response.
            let status = |name| {
                Ok(standing(at.max(position.time), record_store::read(records, name)?.as_ref()))
            };
            names.iter().map(status).collect()
        })
        .await
    }

    /// The names of up to `limit` records that are due at or before `until_ms`.
    pub(crate) async fn due(
        &self,
        until_ms: u64,
        limit: usize,
    ) -> Result<Vec<RecordName>, Stopped> {
        let records = self.records.clone();
        let due = task::blocking(move || Ok(records.due(until_ms, limit)?));
        let due = self.checked(due.await.map_err(|_| Stopped)?)?;
        Ok(due.into_iter().map(|(_, label)| name_of(label)).collect())
    }

    /// Examines up to `limit` entries of `index` after `after`. Returns the records that a clock
    /// step has left uncorrected, and the last entry unless the index has ended.
    pub(crate) async fn uncorrected(
        &self,
        index: Index,
        after: (u64, Vec<u8>),
        limit: usize,
    ) -> Result<(Vec<RecordName>, Option<(u64, Vec<u8>)>), Stopped> {
        let (records, (mark, extension)) = (self.records.clone(), self.applied_time());
        let scan = task::blocking(move || {
            let entries = records.entries_after(index, Some((after.0, &after.1)), limit)?;
            let last = entries.last().filter(|_| entries.len() == limit).cloned();
            let mut names = Vec::new();
            for name in entries.into_iter().map(|(_, label)| name_of(label)) {
                let record = record_store::read(&records, &name)?;
                if record.and_then(|it| extension.clock.correct_all(&it, mark.time)).is_some() {
                    names.push(name);
                }
            }
            Ok((names, last))
        });
        self.checked(scan.await.map_err(|_| Stopped)?)
    }

    /// Runs `read` while this shard applies nothing, so the records match the position.
    async fn between_entries<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ShardRecords, ShardPosition) -> Result<T, ApplyError> + Send + 'static,
    ) -> Result<T, Stopped> {
        let records = self.records.clone();
        let result = self.raft.with_state_machine(move |machine| {
            let position = machine.shard_position();
            Box::pin(task::blocking(move || read(&records, position)))
        });
        self.checked(result.await.map_err(|_| Stopped)?.map_err(|_| Stopped)?)
    }

    pub(super) fn checked<T>(&self, result: Result<T, ApplyError>) -> Result<T, Stopped> {
        result.map_err(|error| {
            tracing::error!(shard = self.shard.0, %error, "records cannot be read");
            Stopped
        })
    }
}

impl LeaderRead<'_> {
    /// Up to `limit` indeterminate records after `after`, oldest first.
    ///
    /// # Errors
    /// When Raft has stopped or the record store cannot be read.
    pub(crate) async fn list_indeterminate(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> Result<Vec<IndeterminateRecord>, Stopped> {
        self.replica()
            .between_entries(move |records, _| {
                let after =
                    after.as_ref().map(|(since, name)| (since.as_millis(), name.as_bytes()));
                let mut found = Vec::new();
                for (_, name) in records.list_indeterminate(after, limit)? {
                    let name = RecordName::from_bytes(name);
                    let record = record_store::read(records, &name)?;
                    found.extend(record.and_then(|record| IndeterminateRecord::new(name, record)));
                }
                Ok(found)
            })
            .await
    }

    /// Visits records after `after` in name order, until `visit` returns `false`. Holds `permit`
    /// until the scan ends, even if the caller is cancelled.
    ///
    /// # Errors
    /// When the record store cannot be read.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        after: Option<RecordName>,
        mut state: T,
        visit: fn(&mut T, RecordName, &Record) -> bool,
        permit: OwnedSemaphorePermit,
    ) -> Result<T, Stopped> {
        let records = self.replica().records.clone();
        let scan = task::blocking(move || {
            let _permit = permit;
            let view = records.view_after(after.as_ref().map(RecordName::as_bytes))?;
            for chunk in view.chunks(CHUNK_BYTES) {
                for (name, record) in chunk?.entries {
                    let record = Record::decode(&record)?;
                    if !visit(&mut state, RecordName::from_bytes(name.into()), &record) {
                        return Ok(state);
                    }
                }
            }
            Ok(state)
        });
        self.replica().checked(scan.await.map_err(|_| Stopped)?)
    }
}
