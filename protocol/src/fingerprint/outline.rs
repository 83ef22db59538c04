//! JSON outlines: short keyed hashes that identify which fields of a later document differ, without
//! storing the original.
//!
//! Each entry holds a hash of one value's pointer and a hash of its text. For containers it also
//! holds a hash of the member count. Entries are in breadth-first order from the root, so
//! truncation keeps the outermost values.
//!
//! Values such as amounts or a card's last digits are guessable, so the hashes are keyed with a
//! secret that is not stored in records. The key also depends on the record name, so equal values
//! hash differently in different records.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::Hasher;

use ring::hmac::{self, HMAC_SHA256};
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;
use xxhash_rust::xxh3::xxh3_128;

use self::members::{Member, outer_members};
use crate::scope::RecordName;

mod members;
#[cfg(test)]
mod tests;

/// The maximum number of entries in an outline.
pub const MEMBERS_MAX: usize = 64;

/// Limits on the number and total size of reported pointers, which keep error responses small.
const NAMED_MAX: usize = 16;
const NAMED_BYTES_MAX: usize = 1024;

/// Size of an entry: four bytes for the pointer and four for the value.
const ENTRY_BYTES: usize = 8;

/// Domain separator for key derivation.
const PURPOSE: &[u8] = b"oncegate outline 3\0";

/// The concatenated entries of a document. Empty for non-JSON bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Outline(#[serde(with = "serde_bytes")] Vec<u8>);

/// The key for one record's outline. SipHash is designed for short keyed inputs, where it is about
/// ten times faster than a general-purpose hash.
#[derive(Clone)]
pub struct OutlineKey(SipHasher24);

/// Values longer than this are prehashed.
const FOLDED_FROM: usize = 64;

/// A truncated hash, as stored in an entry.
type ShortHash = [u8; 4];

/// The result of comparing a value with an outline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Same,
    Changed,
    /// The original document lacks this value.
    New,
    /// The value is inside a new value, or the outline does not cover it.
    Untold,
}

impl OutlineKey {
    /// Derives a record's outline key from the secret shared by all gateways.
    pub fn new(secret: &[u8; 32], name: &RecordName) -> Self {
        let mut mac = mac_with(secret);
        mac.update(PURPOSE);
        mac.update(name.as_bytes());
        let key = mac.sign();
        let key = key.as_ref().first_chunk().expect("a hash is longer than a key");
        Self(SipHasher24::new_with_key(key))
    }

    /// Returns a hasher seeded with the member's pointer.
    fn at(&self, member: &Member<'_>) -> Hashes {
        let mut begun = self.0;
        begun.write(member.pointer.as_bytes());
        Hashes(begun)
    }

    fn pointer(&self, member: &Member<'_>) -> ShortHash {
        self.at(member).pointer()
    }

    /// Hashes the member's value, including `count` for a container.
    fn value(&self, member: &Member<'_>, count: Option<usize>) -> ShortHash {
        self.at(member).value(member.text, count)
    }
}

fn mac_with(secret: &[u8; 32]) -> hmac::Context {
    thread_local! {
        /// A cluster has one secret, and preparing it takes half of the hashing for a record's key.
        static LAST: RefCell<Option<([u8; 32], hmac::Key)>> = const { RefCell::new(None) };
    }
    LAST.with_borrow_mut(|last| {
        last.take_if(|(last_secret, _)| last_secret != secret);
        let (_, key) = last.get_or_insert_with(|| (*secret, hmac::Key::new(HMAC_SHA256, secret)));
        hmac::Context::with_key(key)
    })
}

/// A hasher seeded with a pointer. Further input follows a tag byte that cannot occur in UTF-8.
#[derive(Clone, Copy)]
struct Hashes(SipHasher24);

impl Hashes {
    fn pointer(self) -> ShortHash {
        self.short(0xfd, b"")
    }

    fn value(self, text: &[u8], count: Option<usize>) -> ShortHash {
        let text = self.short(0xfe, &folded(text));
        match count {
            None => text,
            Some(count) => {
                let count = self.short(0xff, &(count as u64).to_be_bytes());
                [text[0], text[1], count[0], count[1]]
            }
        }
    }

    fn short(mut self, kind: u8, rest: &[u8]) -> ShortHash {
        self.0.write_u8(kind);
        self.0.write(rest);
        let [a, b, c, d, ..] = self.0.finish().to_be_bytes();
        [a, b, c, d]
    }
}

impl Outline {
    /// The outline of a canonical document.
    pub(super) fn of(key: &OutlineKey, text: &[u8]) -> Self {
        let members = outer_members(text);
        let mut entries = Vec::with_capacity(members.len() * ENTRY_BYTES);
        for member in &members {
            let hashes = key.at(member);
            entries.extend_from_slice(&hashes.pointer());
            entries.extend_from_slice(&hashes.value(member.text, member.count));
        }
        Self(entries)
    }

    /// Returns the size in bytes, or zero if there is no outline.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns pointers to the parts of the canonical document `text` that differ from the
    /// original: changed values, added values, and containers with missing members.
    ///
    /// A difference deeper than the outline is reported at the enclosing value. The result is empty
    /// if the outline was built with a different key.
    pub(super) fn differences(&self, key: &OutlineKey, text: &[u8]) -> Vec<String> {
        let members = outer_members(text);
        let stored: BTreeMap<ShortHash, ShortHash> =
            self.0.chunks_exact(ENTRY_BYTES).map(entry).collect();
        if members.first().is_none_or(|root| !stored.contains_key(&key.pointer(root))) {
            return Vec::new();
        }
        let complete = self.0.len() < MEMBERS_MAX * ENTRY_BYTES;
        let comparisons = comparisons(key, &members, &stored, complete);
        let mut named = vec![false; members.len()];
        let (mut below, mut new) = (vec![false; members.len()], vec![0; members.len()]);
        // Reverse order visits children before their parents.
        for (nth, member) in members.iter().enumerate().rev() {
            let is_new = comparisons[nth] == Comparison::New;
            let missing = || {
                let count = member.count.filter(|count| complete && *count == member.included);
                let before = stored.get(&key.pointer(member));
                count.zip(before).is_some_and(|(count, before)| {
                    key.value(member, Some(count - new[nth]))[2..] != before[2..]
                })
            };
            let changed = comparisons[nth] == Comparison::Changed;
            named[nth] = is_new || (changed && (!below[nth] || missing()));
            if let Some(parent) = member.parent {
                below[parent] |= named[nth] || below[nth];
                new[parent] += usize::from(is_new);
            }
        }
        let named = members.into_iter().zip(named).filter(|(_, named)| *named);
        bounded(named.map(|(member, _)| member.pointer))
    }
}

fn comparisons(
    key: &OutlineKey,
    members: &[Member<'_>],
    stored: &BTreeMap<ShortHash, ShortHash>,
    complete: bool,
) -> Vec<Comparison> {
    let mut comparisons: Vec<Comparison> = Vec::with_capacity(members.len());
    for member in members {
        let around = member.parent.map(|parent| comparisons[parent]);
        comparisons.push(match (around, stored.get(&key.pointer(member))) {
            (Some(Comparison::Same), _) => Comparison::Same,
            (Some(Comparison::New | Comparison::Untold), _) => Comparison::Untold,
            (_, Some(value)) if *value == key.value(member, member.count) => Comparison::Same,
            (_, Some(_)) => Comparison::Changed,
            (_, None) if complete => Comparison::New,
            (_, None) => Comparison::Untold,
        });
    }
    comparisons
}

fn entry(bytes: &[u8]) -> (ShortHash, ShortHash) {
    let short = |at: usize| [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
    (short(0), short(4))
}

fn bounded(pointers: impl Iterator<Item = String>) -> Vec<String> {
    let mut bytes = 0;
    let fits = |pointer: &String| {
        let fits = bytes + pointer.len() <= NAMED_BYTES_MAX;
        bytes += if fits { pointer.len() } else { 0 };
        fits
    };
    pointers.filter(fits).take(NAMED_MAX).collect()
}

/// Prehashes long values with a fast unkeyed hash, since nested text is hashed once per ancestor.
/// The result is then hashed with the key. Short, guessable values are returned unchanged.
fn folded(text: &[u8]) -> Cow<'_, [u8]> {
    if text.len() <= FOLDED_FROM {
        return Cow::Borrowed(text);
    }
    let mut folded = (text.len() as u64).to_be_bytes().to_vec();
    folded.extend_from_slice(&xxh3_128(text).to_be_bytes());
    Cow::Owned(folded)
}
