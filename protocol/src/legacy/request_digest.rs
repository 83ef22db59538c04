//! The released request digest, which also holds the fields that versions 6 and 7 added.

mod encoding;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::annex::Annex;
use crate::cause::Cause;
use crate::fingerprint::outline::{Outline, OutlineKey};
use crate::fingerprint::request_digest::{self as internal, DEFAULT_RULES};
use crate::fingerprint::{
    DETAILS_BYTES_MAX, DetailsTooLarge, Fingerprint, FingerprintInput, Rules,
};

/// A fingerprint, the rules used to compute it, an outline of the body and details for operators.
///
/// Only the fingerprint determines whether two requests match. The rules allow a comparable
/// fingerprint to be computed, and the outline identifies the fields that differ.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestDigest {
    /// Digest of the request.
    pub fingerprint: Fingerprint,
    /// The other fields, boxed to keep the digest small. `None` if all are defaults.
    notes: Option<Box<Notes>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Notes {
    rules: Rules,
    outline: Outline,
    /// Encoded separately; see [`encoding`].
    #[serde(skip)]
    details: Option<Details>,
    /// Encoded in the tag.
    #[serde(skip)]
    provisional: bool,
    /// Encoded separately. Never empty.
    #[serde(skip)]
    annex: Option<Box<Annex>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Details {
    #[serde(with = "serde_bytes")]
    request: Vec<u8>,
    cause: Option<Cause>,
}

impl Notes {
    const fn new(rules: Rules, outline: Outline) -> Self {
        Self { rules, outline, details: None, provisional: false, annex: None }
    }

    fn is_default(&self) -> bool {
        self.details.is_none()
            && !self.provisional
            && self.annex.is_none()
            && self.outline.bytes() == 0
            && self.rules.are_default()
    }
}

impl RequestDigest {
    /// Computes the digest of `subject`. An HTTP request must list every header named by `rules`.
    pub fn of(subject: &FingerprintInput<'_>, rules: &Rules, key: &OutlineKey) -> Self {
        internal::RequestDigest::of(subject, rules, key).into()
    }

    /// Returns the rules used to compute the fingerprint.
    pub fn rules(&self) -> &Rules {
        self.notes.as_ref().map_or(&DEFAULT_RULES, |notes| &notes.rules)
    }

    /// Returns the description of the request for operators. The state machine never interprets
    /// or compares it, and a generation keeps that of its first claim.
    pub fn details(&self) -> Option<&[u8]> {
        Some(&self.notes.as_ref()?.details.as_ref()?.request)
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
        let details = (!request.is_empty()).then(|| Details { request, cause: self.cause() });
        self.update_notes(|notes| notes.details = details);
        Ok(())
    }

    /// In a claim, whether it requests a provisional grant. In a record, whether the current grant
    /// is still provisional. See [`Command::withdraw`](crate::Command::withdraw).
    pub fn is_provisional(&self) -> bool {
        self.notes.as_ref().is_some_and(|notes| notes.provisional)
    }

    /// Sets [`Self::is_provisional`]. A provisional digest can be decoded only from feature
    /// version 7.
    pub fn set_provisional(&mut self, provisional: bool) {
        if provisional != self.is_provisional() {
            self.update_notes(|notes| notes.provisional = provisional);
        }
    }

    fn update_notes(&mut self, update: impl FnOnce(&mut Notes)) {
        let default = || Box::new(Notes::new(Rules::DEFAULT, Outline::default()));
        update(self.notes.get_or_insert_with(default));
        self.notes.take_if(|notes| notes.is_default());
    }

    pub(crate) fn annex(&self) -> Option<&Annex> {
        self.notes.as_ref()?.annex.as_deref()
    }

    pub(crate) fn update_annex(&mut self, update: impl FnOnce(&mut Annex)) {
        self.update_notes(|notes| {
            update(notes.annex.get_or_insert_default());
            notes.annex.take_if(|annex| **annex == Annex::default());
        });
    }

    pub(crate) fn cause(&self) -> Option<Cause> {
        self.notes.as_ref()?.details.as_ref()?.cause
    }

    /// Stores `cause` with the details, if there are any.
    pub(crate) fn set_cause(&mut self, cause: Cause) {
        if let Some(details) = self.notes.as_mut().and_then(|notes| notes.details.as_mut()) {
            details.cause = Some(cause);
        }
    }

    /// Returns the size of the rules, outline, details and search terms in bytes.
    pub fn bytes(&self) -> usize {
        self.notes.as_ref().map_or(0, |notes| notes.rules.bytes() + notes.outline.bytes())
            + self.details().map_or(0, <[u8]>::len)
            + size_of_val(self.search_terms())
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
        internal::RequestDigest::from(self.clone()).differences(subject, key)
    }
}

/// Creates a digest with default rules and no outline.
impl From<Fingerprint> for RequestDigest {
    fn from(fingerprint: Fingerprint) -> Self {
        Self { fingerprint, notes: None }
    }
}

impl From<internal::RequestDigest> for RequestDigest {
    fn from(digest: internal::RequestDigest) -> Self {
        let notes = digest.notes.map(|notes| {
            let internal::Notes { rules, outline, details: request, .. } =
                Arc::unwrap_or_clone(notes);
            let details = (!request.is_empty()).then_some(Details { request, cause: None });
            Box::new(Notes { details, ..Notes::new(rules, outline) })
        });
        Self { fingerprint: digest.fingerprint, notes }
    }
}

impl From<RequestDigest> for internal::RequestDigest {
    fn from(RequestDigest { fingerprint, notes }: RequestDigest) -> Self {
        let Some(notes) = notes else { return fingerprint.into() };
        let details = notes.details.map(|it| it.request).unwrap_or_default();
        Self::new(
            fingerprint,
            internal::Notes {
                rules: notes.rules,
                outline: notes.outline,
                details,
                ..Default::default()
            },
        )
    }
}
