//! The encoding of a [`RequestDigest`], a superset of that of feature version 5.
//!
//! That version has the fingerprint and an `Option` of the notes, which bincode encodes as a tag
//! of 0 or 1 and the value. Further tags add the details, a provisional grant and the annex.
//! Other digests keep their exact bytes, so no format that contains one needs a second version.

use std::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Details, Notes, RequestDigest};
use crate::Fingerprint;
use crate::untagged::annex::Annex;

const NO_NOTES: u8 = 0;
const NOTES: u8 = 1;
const NOTES_AND_DETAILS: u8 = 0x81;
/// Followed by the notes and an `Option` of the details.
const PROVISIONAL: u8 = 0x82;
/// Followed by the notes, an `Option` of the details, the provisional flag and the annex.
const ANNEX: u8 = 0x83;

/// The representation in text formats, which can simply omit a field.
#[derive(Serialize, Deserialize)]
struct Readable {
    fingerprint: Fingerprint,
    notes: Option<Box<Notes>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    details: Option<Details>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    provisional: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    annex: Option<Box<Annex>>,
}

impl From<Readable> for RequestDigest {
    fn from(Readable { fingerprint, mut notes, details, provisional, annex }: Readable) -> Self {
        if let Some(notes) = &mut notes {
            notes.details = details;
            notes.provisional = provisional;
            notes.annex = annex;
        }
        Self { fingerprint, notes }
    }
}

impl Serialize for RequestDigest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (fingerprint, provisional) = (self.fingerprint, self.is_provisional());
        match (&self.notes, self.notes.as_ref().and_then(|notes| notes.details.as_ref())) {
            (notes, details) if serializer.is_human_readable() => {
                let (notes, details) = (notes.clone(), details.cloned());
                let annex = self.annex().cloned().map(Box::new);
                Readable { fingerprint, notes, details, provisional, annex }.serialize(serializer)
            }
            (None, _) => (fingerprint, NO_NOTES).serialize(serializer),
            (Some(notes), details) if let Some(annex) = &notes.annex => {
                (fingerprint, ANNEX, notes, details, provisional, annex).serialize(serializer)
            }
            (Some(notes), details) if provisional => {
                (fingerprint, PROVISIONAL, notes, details).serialize(serializer)
            }
            (Some(notes), None) => (fingerprint, NOTES, notes).serialize(serializer),
            (Some(notes), Some(details)) => {
                (fingerprint, NOTES_AND_DETAILS, notes, details).serialize(serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for RequestDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Readable::deserialize(deserializer).map(Self::from);
        }
        deserializer.deserialize_tuple(6, TaggedVisitor)
    }
}

struct TaggedVisitor;

impl<'de> Visitor<'de> for TaggedVisitor {
    type Value = RequestDigest;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request digest")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<RequestDigest, A::Error> {
        let fingerprint = next(&mut fields)?;
        let tag: u8 = next(&mut fields)?;
        let (notes, details) = match tag {
            NO_NOTES => (None, None),
            NOTES => (Some(next(&mut fields)?), None),
            NOTES_AND_DETAILS => (Some(next(&mut fields)?), Some(next(&mut fields)?)),
            PROVISIONAL | ANNEX => (Some(next(&mut fields)?), next(&mut fields)?),
            _ => return Err(A::Error::custom(format_args!("unknown request digest tag {tag}"))),
        };
        let (provisional, annex) = match tag {
            ANNEX => (next(&mut fields)?, Some(next(&mut fields)?)),
            _ => (tag == PROVISIONAL, None),
        };
        Ok(Readable { fingerprint, notes, details, provisional, annex }.into())
    }
}

fn next<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(fields: &mut A) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| A::Error::custom("truncated request digest"))
}
