//! The keys within a tree. Numbers are big endian, so that keys sort by them.
//!
//! | key | value |
//! | --- | --- |
//! | `h` | the owner's metadata, including the log position |
//! | `r`, name | a record, as its owner encodes it |
//! | `d`, time in ms (8), name | empty: the index of due records, whose owner may shorten names |
//! | `u`, time in ms (8), name | empty: the index of indeterminate records |
//! | `s`, search term (8), name | empty: the search index |
//! | `t`, group | a [`Tally`](super::Tally) |

use std::ops::Range;

use lsm_tree::Slice;

/// The longest record name. The engine limits a key to 65,535 bytes.
pub(super) const NAME_BYTES_MAX: usize = u16::MAX as usize - 1 - 8;

/// The key of the owner's metadata.
pub(super) const META: &[u8] = b"h";

/// A class of keys with a common first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Record,
    Index(Index),
    Tally,
}

/// An index of records by a number, which is a time unless noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Index {
    /// When the record's lease or retention ends.
    Due,
    /// When the record became indeterminate.
    Indeterminate,
    /// Each of the record's search terms.
    Term,
}

impl Kind {
    const fn tag(self) -> u8 {
        match self {
            Self::Record => b'r',
            Self::Index(Index::Due) => b'd',
            Self::Index(Index::Indeterminate) => b'u',
            Self::Index(Index::Term) => b's',
            Self::Tally => b't',
        }
    }

    /// All keys of this kind.
    pub(super) fn range(self) -> Range<Vec<u8>> {
        vec![self.tag()]..vec![self.tag() + 1]
    }
}

/// Passes the concatenation of `parts` to `read`. Only a long one is allocated.
pub(crate) fn joined<T>(parts: &[&[u8]], read: impl FnOnce(&[u8]) -> T) -> T {
    let (mut buffer, mut length) = ([0; 192], 0);
    for part in parts {
        match buffer.get_mut(length..length + part.len()) {
            Some(space) => space.copy_from_slice(part),
            None => return read(&parts.concat()),
        }
        length += part.len();
    }
    read(&buffer[..length])
}

/// Passes the key of a record to `read`.
pub(super) fn with_record<T>(name: &[u8], read: impl FnOnce(&[u8]) -> T) -> T {
    joined(&[&[Kind::Record.tag()], name], read)
}

pub(super) fn record(name: &[u8]) -> Slice {
    with_record(name, Slice::new)
}

pub(super) fn tally(group: &[u8]) -> Slice {
    joined(&[&[Kind::Tally.tag()], group], Slice::new)
}

pub(super) fn index(index: Index, time_ms: u64, name: &[u8]) -> Slice {
    joined(&[&[Kind::Index(index).tag()], &time_ms.to_be_bytes(), name], Slice::new)
}

/// The name in a record key, or the group in a tally key.
pub(super) fn name(key: &[u8]) -> &[u8] {
    key.get(1..).unwrap_or_default()
}

/// The time and the name in an index key; `None` if it is too short.
pub(super) fn index_parts(key: &[u8]) -> Option<(u64, &[u8])> {
    let (time, name) = key.get(1..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*time), name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_a_fixed_format_and_round_trip() {
        assert_eq!((record(b"name"), tally(b"group")), ("rname".into(), "tgroup".into()));
        for length in 0..400 {
            assert_eq!(name(&record(&vec![7; length])), vec![7; length]);
        }
        let key = index(Index::Due, 0x0708, b"n");
        assert_eq!(key, b"d\0\0\0\0\0\0\x07\x08n");
        assert_eq!(index_parts(&key), Some((0x0708, &b"n"[..])));
        assert_eq!(index_parts(b"d"), None);
    }

    #[test]
    fn a_range_holds_only_its_kind() {
        let range = Kind::Record.range();
        let range = Slice::from(range.start)..Slice::from(range.end);
        assert!(range.contains(&record(b"")) && range.contains(&record(&[255; 40])));
        for other in [index(Index::Due, 0, b""), tally(b""), META.into()] {
            assert!(!range.contains(&other));
        }
    }
}
