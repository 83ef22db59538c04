//! Computes a request's digest again, under the rules and the spelling of a stored one.

use protocol::{Fingerprint, RequestDigest};

use super::escapes::{self, Escapes};
use super::{ClaimContent, ClaimInput};
use crate::config::OperationSettings;
use crate::protocols::Protocol;
use crate::request::details::Details;

impl ClaimInput {
    /// Adds the normalized digest to this request's `digest`. That needs feature version 16.
    pub(crate) fn note_escapes(&self, digest: &mut RequestDigest) {
        let target = self.target_with_query();
        let is_respelled =
            target.and_then(escapes::normalized).is_some() || self.has_unpaired_surrogate();
        let normalized = match target {
            _ if is_respelled => self.normalized_like(digest),
            Some(_) => digest.fingerprint.digest,
            None => return,
        };
        digest.set_normalized(normalized);
    }

    /// Whether `stored` has this request's fingerprint, under its own rules and spelling.
    pub(crate) fn repeats(&self, stored: &RequestDigest, settings: &OperationSettings) -> bool {
        let own = self.request_digest(settings);
        own.fingerprint == stored.fingerprint || self.matching(stored, &own).is_some()
    }

    /// Recomputes the digest if `stored` may have other rules, another version or another spelling
    /// of the target than `own`. Returns it only if it then matches `stored`.
    pub(super) fn matching(
        &self,
        stored: &RequestDigest,
        own: &RequestDigest,
    ) -> Option<RequestDigest> {
        // The replay would be addressed to the first attempt.
        let has_envelope = Protocol::of_fingerprint(&stored.fingerprint).has_envelope();
        if has_envelope && !self.protocol.has_envelope() {
            return None;
        }

        let others = self.request().map(|request| request.with_other_targets()).unwrap_or_default();
        let others = others.into_iter().map(|request| ClaimContent::Request(request.into()));
        let others = Vec::from_iter(others.map(|content| Self { content, ..self.clone() }));

        let differs =
            stored.fingerprint.version != own.fingerprint.version || stored.rules() != own.rules();
        let inputs = differs.then_some(self).into_iter().chain(&others);
        let mut as_sent = inputs.map(|input| input.digest_like(stored, Escapes::AsSent));
        as_sent.find(|digest| digest.fingerprint == stored.fingerprint).or_else(|| {
            let mut inputs = [self].into_iter().chain(&others);
            let is_new = stored.fingerprint != own.fingerprint;
            inputs.find_map(|input| input.with_stored_escapes(stored).filter(|_| is_new))
        })
    }

    /// This request's digest with the fingerprint of `stored`, if the two requests have the same
    /// second digest.
    fn with_stored_escapes(&self, stored: &RequestDigest) -> Option<RequestDigest> {
        let usual = normalized_fingerprint(stored);
        let query_only = self.has_unpaired_surrogate().then_some(Escapes::NormalizedInQuery);
        let forms = [Escapes::Normalized].into_iter().chain(query_only);
        let mut digests = forms.map(|escapes| self.digest_like(stored, escapes));
        let mut digest = digests.find(|digest| digest.fingerprint == usual)?;
        digest.fingerprint = stored.fingerprint;
        Some(digest)
    }

    /// This request's second digest, under the rules and the version of `other`.
    pub(super) fn normalized_like(&self, other: &RequestDigest) -> [u8; 32] {
        self.digest_like(other, Escapes::Normalized).fingerprint.digest
    }

    /// This request's digest under the rules and the version of `other`.
    fn digest_like(&self, other: &RequestDigest, escapes: Escapes) -> RequestDigest {
        self.digest(other.rules(), Protocol::of_fingerprint(&other.fingerprint), escapes)
    }

    fn target_with_query(&self) -> Option<&str> {
        Some(self.request()?.compared_target()).filter(|target| target.contains('?'))
    }
}

/// The fingerprint that a request would have with the usual escapes, as far as its digest shows.
/// Feature version 15 keeps that in the details, and earlier ones do not keep it.
pub(crate) fn normalized_fingerprint(digest: &RequestDigest) -> Fingerprint {
    let in_details = || Details::of_digest(digest).comparison.normalized_digest;
    let normalized = digest.normalized().or_else(in_details);
    Fingerprint { digest: normalized.unwrap_or(digest.fingerprint.digest), ..digest.fingerprint }
}
