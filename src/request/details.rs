//! Request details: what a record stores so that its request can be found at the upstream.
//!
//! Every claim carries them, so the encoding is compact: a [head], then fields of a tag, a
//! length and a value. Readers skip unknown tags. Values are truncated, never rejected.

mod comparison;
mod head;
mod origin;
mod terms;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use http::HeaderValue;
use http::header::CONTENT_TYPE;
use protocol::derived::{derived_key, scoped_key};
use protocol::lineage::Attempt;
use protocol::record::Generation;
use protocol::{Fence, IdempotencyKey, RecordName, RequestDigest};

pub(crate) use self::comparison::{Comparison, PartHashes};
use self::head::Head;
pub(crate) use self::origin::{
    Origin, Place, TraceContext, machine_name, name_gateway, own_gateway,
};
pub(crate) use self::terms::Kind;
use super::input::ClaimContent;
use crate::config::operation::references::{NAME_BYTES_MAX, Reference};
use crate::config::{Field, Source};
use crate::net::raw_json;
use crate::protocols::{FieldSource, Protocol};

/// Format bytes from 0x80 are reserved for encrypted details.
const FORMAT: u8 = 1;

const METHOD: u8 = 1;
const PATH: u8 = 2;
const REQUEST_ID: u8 = 3;
const TRACE: u8 = 4;
const GATEWAY: u8 = 5;
/// The upstream received the key in the record's name.
const SAME_KEY: u8 = 6;
const DERIVED_KEY: u8 = 7;
const OTHER_KEY: u8 = 8;
const REFERENCE_NAME: u8 = 9;
const REFERENCE_VALUE: u8 = 10;
/// A piece of the record's name with its real key. Empty if the name does not fit.
const NAME: u8 = 11;
const SCOPED_KEY: u8 = 12;
/// Only if it differs from `PATH`.
const CANONICAL_PATH: u8 = 13;
// These follow all others, from feature version 15.
const NORMALIZED_DIGEST: u8 = 14;
const PART_HASHES: u8 = 15;
/// A node's ID without its leading zero bytes.
const NODE: u8 = 16;
const REGION: u8 = 17;
/// Replaces `REFERENCE_VALUE` for a JSON number such as `1003.0`, from feature version 22.
const WHOLE_FLOAT_VALUE: u8 = 18;

/// The size limit, which leaves room for encryption and for the fields of feature version 15. All
/// fields but the name always fit.
const BYTES_MAX: usize = 3800;

/// The limit of paths, keys and reference values; the most that a length byte can express.
const VALUE_BYTES_MAX: usize = 255;
/// The limit of methods, request IDs and gateway names.
const ID_BYTES_MAX: usize = 128;

/// Ends a truncated value.
const ELLIPSIS: &str = "\u{2026}";

/// The key that the gateway sends upstream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum UpstreamKey<'a> {
    Raw(&'a HeaderValue),
    Derived,
    Scoped,
}

/// The inputs of a claim's details.
pub(crate) struct NewDetails<'a> {
    pub(crate) origin: &'a Origin,
    pub(crate) content: &'a ClaimContent,
    /// `None` for the claims API, whose callers contact the upstream themselves.
    pub(crate) upstream_key: Option<UpstreamKey<'a>>,
    pub(crate) references: &'a [Reference],
    /// Selects what the pointers of references refer to.
    pub(crate) protocol: Protocol,
    /// Whether the record's name will hold only a digest of the key.
    pub(crate) hides_key: bool,
    /// Whether every member can read [`Details::whole_floats`].
    pub(crate) marks_whole_floats: bool,
}

/// The details of a stored record. All are absent if it predates them or was erased.
#[derive(Debug, Default)]
pub(crate) struct Details<'a> {
    pub(crate) method: Option<&'a str>,
    pub(crate) path: Option<&'a str>,
    canonical_path: Option<&'a str>,
    pub(crate) request_id: Option<String>,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) gateway: Option<&'a str>,
    pub(crate) place: Option<Place<'a>>,
    pub(crate) comparison: Comparison,
    /// The client's key, even if the stored name holds its digest.
    pub(crate) key: Option<String>,
    pub(crate) is_key_natural: bool,
    pub(crate) upstream_key: Option<String>,
    /// Whether `upstream_key` is derived.
    pub(crate) is_key_derived: bool,
    /// Whether it is derived from the name alone.
    pub(crate) is_key_scoped: bool,
    pub(crate) references: BTreeMap<&'a str, &'a str>,
    /// The names of the references that were JSON numbers such as `1003.0`. Their text does not
    /// show that, because a string can have the same.
    pub(crate) whole_floats: BTreeSet<&'a str>,
}

impl NewDetails<'_> {
    /// Encodes the details of the record `name`.
    pub(crate) fn encode(&self, name: &RecordName) -> Vec<u8> {
        self.encode_with(name, |head, out| head.put_compact(out))
    }

    fn encode_with(&self, name: &RecordName, put_head: fn(&Head<'_>, &mut Vec<u8>)) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        let head = self.head(name);
        put_head(&head, &mut out);

        if let Some(trace) = &self.origin.trace {
            put(&mut out, TRACE, &[&trace.trace_id, &trace.span_id]);
        }
        if let (Some(UpstreamKey::Raw(key)), None) = (self.upstream_key, head.key_tag) {
            let key = String::from_utf8_lossy(key.as_bytes());
            put_text(&mut out, OTHER_KEY, &key, VALUE_BYTES_MAX);
        }
        if !self.references.is_empty() {
            self.put_references(&mut out);
        }
        if let ClaimContent::Request(request) = self.content
            && request.canonical_target() != request.target
        {
            let path = request.canonical_target().split(['?', '#']).next().unwrap_or_default();
            put_text(&mut out, CANONICAL_PATH, path, VALUE_BYTES_MAX);
        }
        if self.hides_key {
            put_name(&mut out, name.as_bytes());
        }
        out
    }

    fn head(&self, name: &RecordName) -> Head<'_> {
        let request = match self.content {
            ClaimContent::Request(request) => {
                let path = request.target.split(['?', '#']).next().unwrap_or_default();
                Some((request.method.as_str(), path))
            }
            _ => None,
        };
        let key_tag = self.upstream_key.and_then(|key| match key {
            UpstreamKey::Derived => Some(DERIVED_KEY),
            UpstreamKey::Scoped => Some(SCOPED_KEY),
            UpstreamKey::Raw(key) => name.key().is_some_and(|own| *key == *own).then_some(SAME_KEY),
        });
        let request_id = &self.origin.request_id.0;
        Head { request, request_id, gateway: origin::process_name(), key_tag }
    }

    /// Omits references that are missing, ambiguous or not scalars.
    fn put_references(&self, out: &mut Vec<u8>) {
        let (body, request) = match self.content {
            ClaimContent::Request(request) => (&request.content.body[..], Some(request)),
            ClaimContent::Payload(json) => (&json[..], None),
            ClaimContent::Opaque(_) => return,
        };
        let source = request.map(|request| FieldSource {
            headers: &request.headers,
            target: request.canonical_target(),
            content_type: request.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes),
            body,
        });
        let text = source.map_or(body, |it| self.protocol.json_text(&it));
        let document = raw_json::parse(text);
        let json = |field: &Source| match field {
            Source::Field(Field::Json(pointer)) => raw_json::select(document?, pointer),
            _ => None,
        };
        let value = |field: &Source| match field {
            Source::Field(Field::Json(_)) => raw_json::scalar(json(field)?),
            Source::Field(Field::Form(_)) => source?
                .read_submitted(field, None)
                .ok()?
                .filter(|it| it.len() <= super::sub_account::VALUE_BYTES_MAX),
            other => source?.values(std::slice::from_ref(other)).ok()?.pop(),
        };
        for reference in self.references {
            if let Some(value) = value(&reference.field).filter(|value| !value.is_empty()) {
                let is_marked = self.marks_whole_floats
                    && value.contains(['.', 'e', 'E'])
                    && json(&reference.field).is_some_and(raw_json::is_whole_number);
                let tag = if is_marked { WHOLE_FLOAT_VALUE } else { REFERENCE_VALUE };
                put_text(out, REFERENCE_NAME, &reference.name, NAME_BYTES_MAX);
                put_text(out, tag, &value, VALUE_BYTES_MAX);
            }
        }
    }
}

impl<'a> Details<'a> {
    /// Decodes the details of a generation of the record `name`.
    pub(crate) fn of(name: &RecordName, generation: &'a Generation) -> Self {
        Self::decode(name, generation.print.details(), generation.key_fence())
    }

    /// Decodes the details of one attempt at the record `name`.
    pub(crate) fn of_attempt(name: &RecordName, attempt: &'a Attempt) -> Self {
        Self::decode(name, Some(&attempt.details), attempt.key_fence)
    }

    /// Decodes the details of a digest whose record is not known. They lack the keys.
    pub(crate) fn of_digest(digest: &'a RequestDigest) -> Self {
        Self::decode(&RecordName::from_bytes(Vec::new()), digest.details(), Fence::new(0, 0))
    }

    /// The path as its route spells it. Earlier releases stored only the one that was sent.
    pub(crate) fn routed_path(&self) -> Option<&'a str> {
        self.canonical_path.or(self.path)
    }

    /// Whether the request was sent to `path`, as far as the stored part of its path shows.
    pub(crate) fn has_path(&self, path: &str) -> bool {
        self.path == Some(&truncated(path, VALUE_BYTES_MAX))
    }

    /// Decodes details. `generation` matters only to a derived key.
    pub(crate) fn decode(name: &RecordName, encoded: Option<&'a [u8]>, generation: Fence) -> Self {
        let (mut details, mut reference) = (Self::default(), None);
        let mut real_name = None::<Vec<u8>>;
        let encoded = encoded.and_then(|bytes| head::read(bytes, &mut details));
        let (mut key_tag, mut rest) = encoded.unwrap_or_default();
        while let [tag, length, after @ ..] = rest
            && let Some((value, after)) = after.split_at_checked(usize::from(*length))
        {
            rest = after;
            let text = str::from_utf8(value).ok();
            match *tag {
                METHOD => details.method = text,
                PATH => details.path = text,
                CANONICAL_PATH => details.canonical_path = text,
                REQUEST_ID => details.request_id = text.map(str::to_owned),
                TRACE => details.trace = decode_trace(value),
                GATEWAY => details.gateway = text,
                NODE => {
                    let id = value.iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
                    details.place = Some(Place::Node(id));
                }
                REGION => details.place = text.map(Place::Region),
                NORMALIZED_DIGEST => details.comparison.normalized_digest = value.try_into().ok(),
                PART_HASHES => details.comparison.parts = Some(PartHashes::decode(value)),
                SAME_KEY | DERIVED_KEY | SCOPED_KEY => key_tag = Some(*tag),
                NAME => real_name.get_or_insert_default().extend_from_slice(value),
                OTHER_KEY => details.upstream_key = text.map(str::to_owned),
                REFERENCE_NAME => reference = text,
                REFERENCE_VALUE => details.references.extend(reference.take().zip(text)),
                WHOLE_FLOAT_VALUE => {
                    details.whole_floats.extend(reference);
                    details.references.extend(reference.take().zip(text));
                }
                _ => {}
            }
        }
        let name = real_name.map_or_else(|| name.clone(), RecordName::from_bytes);
        details.key = encoded.and_then(|_| name.key()).map(Cow::into_owned);
        details.is_key_natural = details.key.as_ref().is_some_and(|key| !is_client_key(&name, key));
        details.is_key_scoped = key_tag == Some(SCOPED_KEY);
        details.is_key_derived = key_tag == Some(DERIVED_KEY) || details.is_key_scoped;
        match key_tag.zip(details.key.as_ref()) {
            Some((SAME_KEY, key)) => details.upstream_key = Some(key.clone()),
            Some((SCOPED_KEY, _)) => details.upstream_key = Some(scoped_key(&name)),
            Some(_derived) => details.upstream_key = Some(derived_key(&name, generation)),
            None => {}
        }
        details
    }
}

/// The key in a record's name, unless it is a natural key or a digest.
pub(crate) fn client_key(name: &RecordName) -> Option<String> {
    name.key().filter(|key| is_client_key(name, key)).map(Cow::into_owned)
}

fn is_client_key(name: &RecordName, key: &str) -> bool {
    name.has_client_key()
        && IdempotencyKey::from_text(key, key.len()).is_ok_and(|valid| valid.as_str() == key)
}

/// Whether a stored value is certainly what the request held: not truncated, and valid UTF-8.
pub(crate) fn is_exact(value: &str) -> bool {
    !value.ends_with(ELLIPSIS) && !value.contains(char::REPLACEMENT_CHARACTER)
}

fn decode_trace(value: &[u8]) -> Option<TraceContext> {
    let (trace_id, span_id) = value.split_first_chunk()?;
    Some(TraceContext { trace_id: *trace_id, span_id: span_id.try_into().ok()? })
}

fn put_name(out: &mut Vec<u8>, name: &[u8]) {
    let start = out.len();
    name.chunks(VALUE_BYTES_MAX).for_each(|piece| put(out, NAME, &[piece]));
    if out.len() > BYTES_MAX {
        out.truncate(start);
        put(out, NAME, &[]);
    }
}

fn put_text(out: &mut Vec<u8>, tag: u8, text: &str, max: usize) {
    put(out, tag, &[truncated(text, max).as_bytes()]);
}

pub(crate) fn truncated(text: &str, max: usize) -> Cow<'_, str> {
    if text.len() <= max {
        return text.into();
    }
    [&text[..text.floor_char_boundary(max - ELLIPSIS.len())], ELLIPSIS].concat().into()
}

fn put(out: &mut Vec<u8>, tag: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.extend([tag, u8::try_from(length).expect("values are truncated to fit")]);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}
