//! The user-visible status of a record.

use super::row::Row;
use crate::record::Record;
use crate::time::Timestamp;

/// The status of a record at a given time, derived from its row in the decision table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordStatus {
    /// The record does not exist or has expired.
    Absent,
    /// The key was freed and may be claimed again.
    Released,
    /// The request is executing.
    Claimed,
    /// The lease has ended and another attempt may take over.
    Claimable,
    /// The request may or may not have executed.
    Indeterminate,
    /// The outcome is stored.
    Completed,
    /// An operator just removed the outcome.
    Forgotten,
}

/// Returns the status of `record` at shard time `now`.
pub fn standing(now: Timestamp, record: Option<&Record>) -> RecordStatus {
    match Row::at(now, record) {
        Row::Absent | Row::Lapsed(_) => RecordStatus::Absent,
        Row::Tombstone(_) | Row::Released(..) => RecordStatus::Released,
        Row::Leased(..) => RecordStatus::Claimed,
        Row::Over(..) => RecordStatus::Claimable,
        Row::Indeterminate(_) => RecordStatus::Indeterminate,
        Row::Done(..) => RecordStatus::Completed,
        Row::Forgotten(..) => RecordStatus::Forgotten,
    }
}
