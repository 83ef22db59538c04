//! Reads a replica's changes and records for a backup, without pinning a view between pages.
//!
//! A page holds each record as it is when the page is read, which may be later than the position
//! that it reports. The meta group's pages hold its audit log.

use std::collections::HashSet;

use bytes::Bytes;
use protocol::machine::ShardExtension;
use serde::{Deserialize, Serialize};

use super::change_log::ChangeCursor;
use super::entry_digest::EntryDigest;
use super::record_store::ApplyError;
use super::state_machine::Position;
use super::{LeaderRead, Replica, ShardState, Stopped};
use crate::meta::AuditId;
use crate::runtime::memory::MemoryShare;
use crate::runtime::task;
use crate::storage::records::ShardRecords;
use crate::types::ShardId;

/// The page size. A larger record gets its own page.
const PAGE_BYTES: u64 = 1 << 20;
const PAGE_CHANGES: usize = 4096;

/// Stored names with their stored values; `None` marks a removal.
pub(crate) type Entries = Vec<(Bytes, Option<Bytes>)>;

/// The records that changed after a cursor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChangePage {
    pub(crate) entries: Entries,
    /// Where the next page starts.
    pub(crate) cursor: ChangeCursor,
    /// Whether changes were skipped, because the replica no longer knows them.
    pub(crate) has_gap: bool,
    /// Whether a response was erased or forgotten.
    pub(crate) erases: bool,
    /// The shard at `cursor`, unless more changes follow.
    pub(crate) state: Option<(ShardState, ShardExtension)>,
    pub(crate) live_bytes: u64,
}

/// Consecutive records in name order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RecordPage {
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    pub(crate) is_last: bool,
}

impl Replica {
    /// The digest of the entry that this replica has applied at `index`, if it knows the changes
    /// since then.
    pub(crate) fn digest_at(&self, index: u64) -> Option<EntryDigest> {
        self.position.changes.lock().expect("no holder panics").as_ref()?.digest_at(index)
    }
}

impl LeaderRead<'_> {
    /// The changes after `cursor`. Without a cursor, reports a gap up to the present.
    pub(crate) async fn changes(
        &self,
        cursor: Option<ChangeCursor>,
    ) -> Result<ChangePage, Stopped> {
        let (shard, records, position) =
            (self.replica().shard, self.replica().records.clone(), self.replica().position.clone());
        let page = task::blocking(move || changes(shard, &records, &position, cursor));
        self.replica().checked(page.await.map_err(|_| Stopped)?)
    }

    /// The records after the name `after`, up to `bytes_max` or one page.
    pub(crate) async fn records_after(
        &self,
        after: Option<Bytes>,
        bytes_max: usize,
    ) -> Result<RecordPage, Stopped> {
        let (is_meta, records) =
            (self.replica().shard == ShardId::META, self.replica().records.clone());
        let page = task::blocking(move || {
            let after = after.as_deref().or(is_meta.then_some(AuditId::PREFIX));
            let chunk = records.view_after(after)?.chunk(None, bytes_max.min(page_bytes()))?;
            let (mut entries, mut is_last) = (chunk.entries, chunk.next.is_none());
            if is_meta {
                is_last |= entries.last().is_some_and(|it| !it.0.starts_with(AuditId::PREFIX));
                entries.retain(|(name, _)| AuditId::from_name(name).is_some());
            }
            Ok(RecordPage { entries, is_last })
        });
        self.replica().checked(page.await.map_err(|_| Stopped)?)
    }
}

fn page_bytes() -> usize {
    MemoryShare::BACKUP_PAGE.cap(PAGE_BYTES) as usize
}

fn changes(
    shard: ShardId,
    records: &ShardRecords,
    position: &Position,
    cursor: Option<ChangeCursor>,
) -> Result<ChangePage, ApplyError> {
    let state = match shard {
        ShardId::META => (ShardState::at(position.shard_position().index), Default::default()),
        _ => ShardState::of(records.meta()?.as_deref())?,
    };
    let index = state.0.position.index;
    let changes = match cursor {
        Some(cursor) if cursor.index == index => Some(Vec::new()),
        Some(cursor) if cursor.index < index => {
            let log = position.changes.lock().expect("no holder panics");
            log.as_ref().and_then(|log| log.read(cursor, index, PAGE_CHANGES))
        }
        _ => None,
    };
    let (has_gap, live_bytes) = (changes.is_none(), records.live_bytes());
    let mut page = ChangePage { has_gap, live_bytes, ..ChangePage::default() };
    let changes = changes.unwrap_or_default();
    let (may_continue, mut seen, mut bytes) = (changes.len() == PAGE_CHANGES, HashSet::new(), 0);
    for change in changes {
        if bytes >= page_bytes() {
            return Ok(page);
        }
        (page.cursor, page.erases) = (change.cursor, page.erases || change.erases);
        let is_wanted = shard != ShardId::META || AuditId::from_name(&change.name).is_some();
        if is_wanted && seen.insert(change.name.clone()) {
            let record = records.get(&change.name)?;
            bytes += change.name.len() + record.as_ref().map_or(0, Bytes::len);
            page.entries.push((change.name, record));
        }
    }
    if !may_continue {
        (page.cursor, page.state) = (ChangeCursor::at(index), Some(state));
    }
    Ok(page)
}
