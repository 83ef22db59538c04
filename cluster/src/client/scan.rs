//! Reads all records of a tenant, in resumable steps.

use std::time::Instant;

use bytes::Bytes;
use protocol::{Record, RecordName};
use serde::{Deserialize, Serialize};

use super::Client;
use crate::codec::Enveloped;
use crate::control::backup_pages::PageRequest;
use crate::error::SubmitError;
use crate::packing::unpacked_record;
use crate::storage::records::Chunk;
use crate::types::{NodeId, ShardId};

/// A position in a scan. The default is its start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ScanCursor {
    shard: u16,
    /// The node and ID of the shard's open view, and the last name read from it.
    view: Option<(NodeId, u64, Bytes)>,
}

/// One step of a scan. It may hold no records.
#[derive(Debug)]
pub struct ScanPage {
    /// The tenant's records in this step.
    pub records: Vec<(RecordName, Record)>,
    /// `None` after the last step.
    pub next: Option<ScanCursor>,
}

impl Client {
    /// Reads one page of one shard, as a backup does, and returns the records of `tenant` in it. If
    /// a cursor has expired or is used twice, its shard is read again from the start.
    pub async fn scan(
        &self,
        tenant: &str,
        cursor: ScanCursor,
        deadline: Instant,
    ) -> Result<ScanPage, SubmitError> {
        // Shards that were dropped meanwhile were empty.
        let start_of = |first: u16| {
            self.shards().find(|id| id.0 >= first).map(|id| ScanCursor { shard: id.0, view: None })
        };
        let shard = ShardId(cursor.shard);
        let restart = ScanPage { records: Vec::new(), next: start_of(shard.0) };
        let (node, page) = match cursor.view {
            _ if restart.next.as_ref().is_none_or(|it| it.shard != shard.0) => return Ok(restart),
            None => self.first_page(shard, &PageRequest::First { known: None }, deadline).await?,
            Some((node, view, name)) => {
                match self
                    .next_page(node, shard, &PageRequest::Behind { view, name }, deadline)
                    .await
                {
                    Ok(page) => (node, page),
                    Err(_) => return Ok(restart),
                }
            }
        };
        let chunk =
            page.chunk.and_then(|chunk| Chunk::decode(&chunk).ok()).ok_or(SubmitError::Lost)?;
        let mut records = Vec::new();
        for (name, record) in chunk.entries {
            let name = RecordName::from_bytes(name.into());
            if name.tenant() == Some(tenant) {
                let record = Record::decode(&record).map(unpacked_record);
                records.push((name, record.map_err(|_| SubmitError::Lost)?));
            }
        }
        let next = match chunk.next {
            Some(next) => {
                Some(ScanCursor { shard: shard.0, view: Some((node, page.view, next.into_name())) })
            }
            None => start_of(shard.0 + 1),
        };
        Ok(ScanPage { records, next })
    }
}
