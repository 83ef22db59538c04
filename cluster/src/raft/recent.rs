//! Finds a shard's newest records from the end of its log, so that claims maintain no index for it.

use std::collections::BTreeSet;

use openraft::EntryPayload;
use protocol::machine::LogEntry;
use protocol::{Command, RecordName};
use serde::{Deserialize, Serialize};

use super::record_store::{self, ApplyError};
use super::search::{SearchPage, without_content};
use super::{LeaderRead, Stopped, wire};
use crate::codec::Enveloped;
use crate::runtime::task;
use crate::storage::wal::ShardLog;

/// How much of the log one query decodes.
const TAIL_BYTES: u64 = 2 << 20;

/// The most records that one shard returns.
const RECORDS_MAX: usize = 100;

/// Selects recent records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecentQuery {
    /// `None` selects every tenant.
    pub(crate) tenants: Option<BTreeSet<String>>,
    pub(crate) limit: usize,
}

impl LeaderRead<'_> {
    /// The records that were last claimed or imported, in no particular order.
    pub(crate) async fn recent(&self, query: RecentQuery) -> Result<SearchPage, Stopped> {
        let log = self.replica().log.clone();
        let records = self.replica().records.clone();
        let end = self.replica().shard_position().index + 1;
        let page = task::blocking(move || {
            let mut page = SearchPage::default();
            for name in query.names(&log, end)? {
                let record = record_store::read(&records, &name)?;
                page.records.extend(record.map(|record| (name, without_content(record))));
            }
            Ok(page)
        });
        self.replica().checked(page.await.map_err(|_| Stopped)?)
    }
}

impl RecentQuery {
    /// Reads the log backwards from the entry before `end`.
    fn names(&self, log: &ShardLog, end: u64) -> Result<BTreeSet<RecordName>, ApplyError> {
        let mut names = BTreeSet::new();
        let tail = log.read(log.start_of_tail(end, TAIL_BYTES), end, usize::MAX);
        for (_, bytes) in tail.into_iter().rev() {
            let EntryPayload::Normal(body) = wire::decode_entry(bytes)?.payload else { continue };
            let commands = LogEntry::decode(&body.bytes)?.batch.commands;
            for command in commands.iter().rev().filter(|it| self.selects(it)) {
                names.insert(command.name().clone());
                if names.len() >= self.limit.min(RECORDS_MAX) {
                    return Ok(names);
                }
            }
        }
        Ok(names)
    }

    fn selects(&self, command: &Command) -> bool {
        let name = command.name();
        matches!(command, Command::Claim(_) | Command::Import(_))
            && !name.is_too_long()
            && self.tenants.as_ref().is_none_or(|it| it.contains(name.tenant().unwrap_or_default()))
    }
}
