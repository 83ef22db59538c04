//! The request digest stored in a record.

mod context;
mod escapes;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) use self::escapes::Escapes;
use super::body::CanonicalBody;
use super::outline::{Outline, OutlineKey};
use super::rules::Rules;
use super::{Fingerprint, RequestParts};
use crate::lease::Fence;

/// The size limit of [`RequestDigest::details`].
pub const DETAILS_BYTES_MAX: usize = 4096;

/// The rules of digests that store none.
pub(crate) static DEFAULT_RULES: Rules = Rules::DEFAULT;

/// A fingerprint, the rules used to compute it, an outline of the body and details for operators.
///
/// The fingerprint and the [context](Self::context) determine whether two requests match. The rules
/// allow a comparable fingerprint to be computed, and the outline identifies the fields that
/// differ.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestDigest {
    /// Digest of the request.
    pub fingerprint: Fingerprint,
    /// The other fields, shared by all copies of the digest. `None` if all are defaults.
    #[serde(with = "escapes")]
    pub(crate) notes: Option<Arc<Notes>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Notes {
    pub(crate) rules: Rules,
    pub(crate) outline: Outline,
    #[serde(with = "serde_bytes")]
    pub(crate) details: Vec<u8>,
    /// Encoded separately; see [`escapes`].
    #[serde(skip)]
    pub(crate) escapes: Option<Escapes>,
    /// Encoded like `escapes`; see [`context`].
    #[serde(skip)]
    pub(crate) context: Vec<u8>,
    /// Only in a claim; see [`RequestDigest::succeeding`].
    #[serde(skip)]
    pub(crate) predecessor: Option<Fence>,
}

/// The details exceed [`DETAILS_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("request details exceed {DETAILS_BYTES_MAX} bytes")]
pub struct DetailsTooLarge;

impl Notes {
    const fn new(rules: Rules, outline: Outline) -> Self {
        Self {
            rules,
            outline,
            details: Vec::new(),
            escapes: None,
            context: Vec::new(),
            predecessor: None,
        }
    }

    fn is_default(&self) -> bool {
        self.details.is_empty()
            && self.escapes.is_none()
            && self.context.is_empty()
            && self.predecessor.is_none()
            && self.outline.bytes() == 0
            && self.rules.are_default()
    }
}

/// The raw input to a fingerprint.
#[derive(Clone, Copy, Debug)]
pub enum FingerprintInput<'a> {
    /// An HTTP request.
    Request(RequestParts<'a>),
    /// A JSON payload from the claims API.
    Payload(&'a [u8]),
}

impl RequestDigest {
    pub(crate) fn new(fingerprint: Fingerprint, notes: Notes) -> Self {
        Self { fingerprint, notes: (!notes.is_default()).then(|| notes.into()) }
    }

    /// Computes the digest of `subject`. An HTTP request must list every header named by `rules`.
    pub fn of(subject: &FingerprintInput<'_>, rules: &Rules, key: &OutlineKey) -> Self {
        let body = subject.body(rules);
        let fingerprint = subject.fingerprint(rules, &body);
        let outline = body.json().map(|text| Outline::of(key, text)).unwrap_or_default();
        let plain = outline.bytes() == 0 && rules.are_default();
        let notes = (!plain).then(|| Arc::new(Notes::new(rules.clone(), outline)));
        Self { fingerprint, notes }
    }

    /// Returns the rules used to compute the fingerprint.
    pub fn rules(&self) -> &Rules {
        self.notes.as_ref().map_or(&DEFAULT_RULES, |notes| &notes.rules)
    }

    /// Returns the description of the request for operators. The state machine never interprets
    /// or compares it, and a generation keeps that of its first claim.
    pub fn details(&self) -> Option<&[u8]> {
        Some(&self.notes.as_ref()?.details[..]).filter(|details| !details.is_empty())
    }

    /// Replaces the details, or removes them if `request` is empty. A digest with details can be
    /// decoded only from feature version 6.
    ///
    /// # Errors
    ///
    /// Fails, leaving the digest unchanged, if `request` exceeds [`DETAILS_BYTES_MAX`].
    pub fn set_details(&mut self, request: Vec<u8>) -> Result<(), DetailsTooLarge> {
        if request.len() > DETAILS_BYTES_MAX {
            return Err(DetailsTooLarge);
        }
        let default = || Arc::new(Notes::new(Rules::DEFAULT, Outline::default()));
        Arc::make_mut(self.notes.get_or_insert_with(default)).details = request;
        self.notes.take_if(|notes| notes.is_default());
        Ok(())
    }

    /// Returns the digest without its outline and details.
    pub(crate) fn erased(&self) -> Self {
        let notes = Notes::new(self.rules().clone(), Outline::default());
        let escapes = self.notes.as_ref().and_then(|notes| notes.escapes.clone());
        Self::new(self.fingerprint, Notes { escapes, context: self.context().to_vec(), ..notes })
    }

    /// Returns the size of the rules, outline, details, context and further digests in bytes.
    pub fn bytes(&self) -> usize {
        let Some(notes) = &self.notes else { return 0 };
        let escapes = notes.escapes.as_ref().map_or(0, Escapes::bytes);
        let opaque = notes.details.len() + notes.context.len();
        notes.rules.bytes() + notes.outline.bytes() + opaque + escapes
    }

    /// Whether a mismatch with `other` could be caused by different rules. Always false if this
    /// fingerprint has an unsupported version.
    pub fn rules_differ(&self, other: &Self) -> bool {
        self.fingerprint.version == Fingerprint::VERSION && self.rules() != other.rules()
    }

    /// Returns a bounded list of pointers to the fields of `subject` that differ from the original
    /// body. The list reveals no values. It is empty if either body is not JSON or the requests
    /// differ only elsewhere.
    pub fn differences(&self, subject: &FingerprintInput<'_>, key: &OutlineKey) -> Vec<String> {
        let Some(notes) = &self.notes else { return Vec::new() };
        let body = subject.body(&notes.rules);
        body.json().map(|text| notes.outline.differences(key, text)).unwrap_or_default()
    }
}

/// Creates a digest with default rules and no outline.
impl From<Fingerprint> for RequestDigest {
    fn from(fingerprint: Fingerprint) -> Self {
        Self { fingerprint, notes: None }
    }
}

impl FingerprintInput<'_> {
    fn body(&self, rules: &Rules) -> CanonicalBody<'_> {
        match self {
            Self::Request(request) => request.canonical_body(rules),
            Self::Payload(json) => CanonicalBody::of_payload(json, rules),
        }
    }

    fn fingerprint(&self, rules: &Rules, body: &CanonicalBody<'_>) -> Fingerprint {
        match self {
            Self::Request(request) => Fingerprint::of_parts(request, rules, body),
            Self::Payload(_) => Fingerprint::of_body(rules, body),
        }
    }
}

#[cfg(test)]
mod tests;
