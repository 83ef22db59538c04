//! The index entries of a record.
//!
//! An entry's form depends only on its record. The record that a change replaces therefore names
//! the entries to remove, whichever release has written them.

use std::borrow::Cow;

use protocol::compact::name::{expand, shorten};
use protocol::{Record, RecordName};

use crate::storage::records::Index;

/// Starts a short name in the index of due records. No name starts with it.
const SHORT: u8 = 0xff;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub(super) index: Index,
    /// A search term, or milliseconds of shard time.
    pub(super) value: u64,
    is_short: bool,
}

impl IndexEntry {
    pub(super) fn all_of(record: &Record) -> impl Iterator<Item = Self> {
        let times =
            [(Index::Due, record.due_at()), (Index::Indeterminate, record.indeterminate_since())];
        let times = times.into_iter().filter_map(|(index, time)| Some((index, time?.as_millis())));
        let scheduled = record.awaits_attempt().then_some(protocol::stored::SCHEDULED);
        let retried = record.is_being_retried().then_some(protocol::next::RETRIED);
        let terms = record.search_terms().iter().copied().chain(scheduled).chain(retried);

        // The other indexes are read in pages, in the order of whole names.
        times.chain(terms.map(|term| (Index::Term, term))).map(|(index, value)| Self {
            index,
            value,
            is_short: index == Index::Due && record.is_packed(),
        })
    }

    /// The name of its record, as this entry holds it.
    pub(super) fn label(self, name: &RecordName) -> Cow<'_, [u8]> {
        if !self.is_short {
            return name.as_bytes().into();
        }
        let mut label = Vec::with_capacity(name.as_bytes().len());
        label.push(SHORT);
        shorten(name, &mut label);
        label.into()
    }
}

/// Reverses [`IndexEntry::label`].
pub(super) fn name_of(label: Vec<u8>) -> RecordName {
    label.strip_prefix(&[SHORT]).and_then(expand).unwrap_or_else(|| RecordName::from_bytes(label))
}
