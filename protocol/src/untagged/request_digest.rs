//! The untagged request digest, which also holds the fields that versions 6 and 7 added.

mod encoding;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::annex::Annex;
use crate::cause::Cause;
use crate::fingerprint::outline::Outline;
use crate::fingerprint::request_digest as current;
use crate::fingerprint::{DETAILS_BYTES_MAX, DetailsTooLarge, Fingerprint, Rules};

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
    /// is still provisional. See [`Command::withdraw`](super::Command::withdraw).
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
}

/// Creates a digest with default rules and no outline.
impl From<Fingerprint> for RequestDigest {
    fn from(fingerprint: Fingerprint) -> Self {
        Self { fingerprint, notes: None }
    }
}

impl From<current::RequestDigest> for RequestDigest {
    fn from(digest: current::RequestDigest) -> Self {
        let notes = digest.notes.map(|notes| {
            let current::Notes { rules, outline, details: request, .. } =
                Arc::unwrap_or_clone(notes);
            let details = (!request.is_empty()).then_some(Details { request, cause: None });
            Box::new(Notes { details, ..Notes::new(rules, outline) })
        });
        Self { fingerprint: digest.fingerprint, notes }
    }
}

impl From<RequestDigest> for current::RequestDigest {
    fn from(RequestDigest { fingerprint, notes }: RequestDigest) -> Self {
        let Some(notes) = notes else { return fingerprint.into() };
        let details = notes.details.map(|it| it.request).unwrap_or_default();
        Self::new(
            fingerprint,
            current::Notes {
                rules: notes.rules,
                outline: notes.outline,
                details,
                ..Default::default()
            },
        )
    }
}
