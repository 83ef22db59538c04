//! The replies that hold untagged records.

use protocol::untagged::Record;
use protocol::{RecordName, ShardPosition, Timestamp};
use serde::{Deserialize, Serialize};

/// The result of a read through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordLookup {
    /// The record; `None` when the name is absent.
    pub(crate) record: Option<Record>,
    /// The shard's position when it was read.
    pub(crate) basis: ShardPosition,
}

/// A record that an operator must resolve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndeterminateRecord {
    /// When it became indeterminate, in shard time.
    pub(crate) since: Timestamp,
    /// Its name.
    pub(crate) name: RecordName,
    /// The record, which is indeterminate.
    pub(crate) record: Record,
}

/// One step of a search, in name order. Responses are reduced to their statuses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SearchPage {
    /// The records that were found.
    pub(crate) records: Vec<(RecordName, Record)>,
    /// The name after which the next step starts; `None` after the last step.
    pub(crate) next: Option<RecordName>,
    /// The approximate size of all records, found or not.
    pub(crate) total_bytes: u64,
}

/// Converts a struct to and from the current one of the same name.
macro_rules! both_ways {
    ($name:ident, |$it:ident| $body:expr) => {
        impl From<crate::$name> for $name {
            fn from($it: crate::$name) -> Self {
                $body
            }
        }

        impl From<$name> for crate::$name {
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
