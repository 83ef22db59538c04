//! The released methods and results that hold records, as views of the internal ones.

use std::time::Instant;

use futures_util::TryFutureExt;
use protocol::{Claim, Command, CommandOutput, Record, RecordName, ShardPosition, Timestamp};
use serde::{Deserialize, Serialize};

use crate::backup::{Backup, BackupError};
use crate::internal::{self, RecordClient};
use crate::packing::{is_compared, submit_unless_repeated, unpacked_output, unpacked_record};
use crate::{Client, ScanCursor, ShardId, SubmitError};

/// The result of a read through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLookup {
    /// The record; `None` when the name is absent.
    pub record: Option<Record>,
    /// The shard's position when it was read.
    pub basis: ShardPosition,
}

/// A record that an operator must resolve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndeterminateRecord {
    /// When it became indeterminate, in shard time.
    pub since: Timestamp,
    /// Its name.
    pub name: RecordName,
    /// The record, which is indeterminate.
    pub record: Record,
}

/// One step of a search, in name order. Responses are reduced to their statuses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchPage {
    /// The records that were found.
    pub records: Vec<(RecordName, Record)>,
    /// The name after which the next step starts; `None` after the last step.
    pub next: Option<RecordName>,
    /// The approximate size of all records, found or not.
    pub total_bytes: u64,
}

/// One step of a scan. It may hold no records.
#[derive(Debug)]
#[non_exhaustive]
pub struct ScanPage {
    /// The tenant's records in this step.
    pub records: Vec<(RecordName, Record)>,
    /// `None` after the last step.
    pub next: Option<ScanCursor>,
}

/// Converts a struct to and from the internal one of the same name.
macro_rules! both_ways {
    ($name:ident, |$it:ident| $body:expr) => {
        impl From<internal::$name> for $name {
            fn from($it: internal::$name) -> Self {
                $body
            }
        }

        impl From<$name> for internal::$name {
            fn from($it: $name) -> Self {
                $body
            }
        }
    };
}

both_ways!(RecordLookup, |it| Self { record: it.record.map(Into::into), basis: it.basis });
both_ways!(IndeterminateRecord, |it| Self {
    since: it.since,
    name: it.name,
    record: it.record.into()
});
both_ways!(ScanPage, |it| Self { records: named(it.records), next: it.next });
both_ways!(SearchPage, |it| Self {
    records: named(it.records),
    next: it.next,
    total_bytes: it.total_bytes
});

pub(crate) fn all<A, B: From<A>>(values: Vec<A>) -> Vec<B> {
    values.into_iter().map(B::from).collect()
}

fn named<A, B: From<A>>(records: Vec<(RecordName, A)>) -> Vec<(RecordName, B)> {
    records.into_iter().map(|(name, record)| (name, record.into())).collect()
}

fn released(output: protocol::internal::CommandOutput) -> CommandOutput {
    unpacked_output(output).into()
}

impl Client {
    /// Submits `command` to its shard's leader and waits until it is durable on a majority.
    ///
    /// Definite failures to reach the leader are retried until `deadline`; indefinite ones never
    /// are. Forgetting a record returns only when no replica can replay it, up to two seconds
    /// later.
    ///
    /// # Errors
    /// See [`SubmitError::certainty`].
    pub async fn submit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        let command = protocol::internal::Command::from(command);
        let name = command.name().clone();
        let original = is_compared(&command).then(|| command.clone());

        let submit = || RecordClient(self).submit(command, deadline).map_ok(unpacked_output);
        let read = || self.read_unpacked(&name, deadline);
        Ok(submit_unless_repeated(original.as_ref(), submit, read).await?.into())
    }

    /// Like [`Client::submit`], but a nearer replica may replay a completed request from its
    /// applied state. The replay may miss a recent revision of the outcome.
    ///
    /// # Errors
    /// See [`SubmitError::certainty`].
    pub async fn submit_or_repeat(
        &self,
        claim: Claim,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        RecordClient(self).submit_or_repeat(claim.into(), deadline).await.map(released)
    }

    /// Serves a claim from the local replica: a stored response or a fingerprint mismatch. Returns
    /// `None` if the claim needs [`Client::submit`], as it always does on a standalone gateway.
    ///
    /// The result may miss a recent revision of the outcome.
    pub async fn replay_local(&self, claim: &Claim) -> Option<CommandOutput> {
        RecordClient(self).replay_local(&claim.clone().into()).await.map(released)
    }

    /// Like [`Client::replay_local`], but may block the calling thread on a disk read.
    pub fn answer_applied(&self, claim: &Claim) -> Option<CommandOutput> {
        RecordClient(self).answer_applied(&claim.clone().into()).map(released)
    }

    /// Reads a record linearizably, through the log.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn read(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<RecordLookup, SubmitError> {
        Ok(self.read_unpacked(name, deadline).await?.into())
    }

    async fn read_unpacked(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<internal::RecordLookup, SubmitError> {
        let mut found = RecordClient(self).read(name, deadline).await?;
        found.record = found.record.map(unpacked_record);
        Ok(found)
    }

    /// Lists up to `limit` (at most 100) indeterminate records after `after`, oldest first, across
    /// all shards. Reads the leaders' applied state, so a record being resolved may still appear.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn unsettled(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        RecordClient(self).unsettled(after, limit, deadline).await.map(all)
    }

    /// Like [`Client::unsettled`], for the shards that this process leads. Sends no messages.
    ///
    /// # Errors
    /// `Stopping` when the records cannot be read.
    pub async fn indeterminate_led(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        RecordClient(self).indeterminate_led(after, limit).await.map(all)
    }

    /// The next records after `after` that have one of the
    /// [search terms](protocol::Record::search_terms). Reads the leaders' applied state. Requires
    /// [`LEADER_QUERIES`](crate::features::LEADER_QUERIES).
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn search(
        &self,
        terms: Vec<u64>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        Ok(RecordClient(self).search(terms, after, deadline).await?.into())
    }

    /// Like [`Client::search`], for the records that have no search terms. Each step reads about
    /// 1 MiB of every shard.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn scan_unindexed(
        &self,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        Ok(RecordClient(self).scan_unindexed(after, deadline).await?.into())
    }

    /// Reads one page of one shard, as a backup does, and returns the records of `tenant` in it. If
    /// a cursor has expired or is used twice, its shard is read again from the start.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried with the same cursor.
    pub async fn scan(
        &self,
        tenant: &str,
        cursor: ScanCursor,
        deadline: Instant,
    ) -> Result<ScanPage, SubmitError> {
        Ok(RecordClient(self).scan(tenant, cursor, deadline).await?.into())
    }
}

impl Backup {
    /// Calls `visit` with each record of a shard, without decrypting it. Blocks.
    ///
    /// # Errors
    /// If the shard's file cannot be read.
    pub fn for_each_record(
        &self,
        shard: ShardId,
        mut visit: impl FnMut(&RecordName, &Record),
    ) -> Result<(), BackupError> {
        self.visit_records(shard, |name, record| {
            visit(name, &unpacked_record(record.clone()).into())
        })
    }
}
