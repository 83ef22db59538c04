//! Finds the records that were stamped in the future, after shard time has stepped back.
//!
//! Any command corrects such a record. Without one, its lease would never be due.

use protocol::{Millis, RecordName, Timestamp};

use crate::raft::Replica;
use crate::storage::records::Index;

/// The number of records examined at a time.
const PAGE: usize = 256;

/// How long before the step a record may have become due without having expired yet.
const EXPIRY_BACKLOG: Millis = Millis::from_secs(60);

/// A leader's scan: the indeterminate records, then those that are due after the former shard time.
#[derive(Default)]
pub(super) struct Repair {
    /// The term and era that the scan belongs to. A proposal of an earlier term may have been lost.
    begun_in: Option<(u64, Option<u64>)>,
    /// The last index entry examined; `None` when the scan has ended.
    cursor: Option<(Index, (u64, Vec<u8>))>,
}

impl Repair {
    /// Continues the scan, and returns the records that need a correction.
    pub(super) async fn next(&mut self, replica: &Replica) -> Vec<RecordName> {
        let (mark, extension) = replica.applied_time();
        let from = extension.clock.rewound_from(mark.time).filter(|_| !replica.is_filling());
        let Some(from) = from else { return Vec::new() };
        let current = Some((replica.status().term, extension.clock.era()));
        if self.begun_in != current {
            (self.begun_in, self.cursor) = (current, Some((Index::Indeterminate, (0, Vec::new()))));
        }
        let Some((index, after)) = self.cursor.clone() else { return Vec::new() };
        let Ok((names, last)) = replica.uncorrected(index, after, PAGE).await else {
            return Vec::new();
        };
        let due_from = from.minus(EXPIRY_BACKLOG).unwrap_or(Timestamp::ZERO).as_millis();
        self.cursor = match (last, index) {
            (Some(last), _) => Some((index, last)),
            (None, Index::Indeterminate | Index::Term) => {
                Some((Index::Due, (due_from, Vec::new())))
            }
            (None, Index::Due) => None,
        };
        names
    }
}
