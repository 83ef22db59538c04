//! Request fingerprints, which distinguish a retry from key reuse.
//!
//! A fingerprint covers the method, concrete path, query, media type, configured headers and
//! canonical body. Parts are length-prefixed to keep their boundaries unambiguous. A leading tag
//! separates HTTP requests, payloads and opaque fingerprints.
//!
//! Fingerprints are stored in records, so any change to the hashed input requires a new
//! [`Fingerprint::VERSION`].

mod body;
mod digest;
mod form;
mod json;
mod media;
mod members;
mod multipart;
mod number;
pub mod outline;
mod parameters;
mod prune;
mod query;
pub(crate) mod request_digest;
pub mod rules;
mod scan;
mod string;
mod transcript;
mod words;

pub(crate) use json::canonical_json;
pub(crate) use scan::{end_of_string, end_of_value};
pub(crate) use string::canonical_string;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use body::CanonicalBody;
use digest::PartsDigest;
use media::MediaType;
use rules::BodyCoverage;

pub use multipart::parts_named;
pub use outline::OutlineKey;
pub use request_digest::{DETAILS_BYTES_MAX, DetailsTooLarge, FingerprintInput, RequestDigest};
pub use rules::{Place, Rules};

/// The maximum length of an opaque fingerprint in bytes, enough for common digests and encodings.
pub const OPAQUE_MAX: usize = 128;

/// A versioned digest of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fingerprint {
    /// Version of the fingerprint algorithm.
    pub version: u8,
    /// SHA-256 of the canonical form.
    pub digest: [u8; 32],
}

/// The parts of a request that its fingerprint covers.
#[derive(Clone, Copy, Debug)]
pub struct RequestParts<'a> {
    /// The method (case-sensitive).
    pub method: &'a str,
    /// The request target in origin form (path and query). Percent-encoding is not normalized.
    pub target: &'a str,
    /// The `Content-Type` value, if present.
    pub content_type: Option<&'a [u8]>,
    /// The headers configured for the operation, including any that the request lacks.
    pub headers: &'a [ListedHeader<'a>],
    /// The decoded body, or empty if there is none.
    pub body: &'a [u8],
    /// The content encoding, if the body could not be decoded. The encoding and raw bytes are then
    /// compared.
    pub encoding: Option<&'a [u8]>,
}

/// A header included in the fingerprint.
#[derive(Clone, Debug)]
pub struct ListedHeader<'a> {
    /// The field name, in any case.
    pub name: &'a str,
    /// The header's values in order, or empty if it is absent.
    pub values: Vec<&'a [u8]>,
}

/// Why an opaque fingerprint is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpaqueError {
    /// It is empty.
    #[error("the fingerprint is empty")]
    Empty,
    /// It is longer than [`OPAQUE_MAX`].
    #[error("the fingerprint is longer than {OPAQUE_MAX} bytes")]
    TooLong,
}

impl Fingerprint {
    /// The current version of the fingerprint algorithm.
    pub const VERSION: u8 = 1;

    /// The version of fingerprints that apply [`Self::VERSION`] to a normalized GraphQL request.
    /// They are written only from feature version 7.
    pub const GRAPHQL_VERSION: u8 = 0x81;

    /// A placeholder for a missing fingerprint. It matches every request.
    pub const UNKNOWN: Self = Self { version: 0, digest: [0; 32] };

    /// Computes the fingerprint of an HTTP request with canonical body `body`.
    ///
    /// Ignores the relative order of differently named query parameters and headers, and media type
    /// parameters. The media type of an empty body is ignored too, so an empty body equals no body.
    fn of_parts(request: &RequestParts<'_>, rules: &Rules, body: &CanonicalBody<'_>) -> Self {
        let (path, query) = request.target.split_once('?').unwrap_or((request.target, ""));
        let media_type = request.content_type.map(MediaType::of);
        let media_type = media_type.filter(|_| !request.body.is_empty());

        let mut digest = by_rules("request", "request by rules", rules);
        digest.part(request.method.as_bytes());
        digest.part(path.as_bytes());
        digest.parts(query::ordered_pairs(query, |name| rules.counted().query(name)));
        digest.parts(media_type.iter().map(MediaType::as_bytes));
        put_headers(&mut digest, request.headers);
        body.put(&mut digest);
        digest.finish()
    }

    /// Computes the fingerprint of a claims API payload.
    fn of_body(rules: &Rules, body: &CanonicalBody<'_>) -> Self {
        let mut digest = by_rules("payload", "payload by rules", rules);
        body.put(&mut digest);
        digest.finish()
    }

    /// Hashes a fingerprint supplied by a claims API caller, in any format.
    ///
    /// # Errors
    ///
    /// Fails if the text is empty or longer than [`OPAQUE_MAX`].
    pub fn opaque(text: &str) -> Result<Self, OpaqueError> {
        if text.is_empty() {
            return Err(OpaqueError::Empty);
        }
        if text.len() > OPAQUE_MAX {
            return Err(OpaqueError::TooLong);
        }
        let mut digest = PartsDigest::new("opaque");
        digest.part(text.as_bytes());
        Ok(digest.finish())
    }
}

/// Whether a `Content-Type` value denotes JSON.
pub fn is_json(content_type: &[u8]) -> bool {
    MediaType::of(content_type).is_json()
}

/// Whether a `Content-Type` value denotes a URL-encoded form.
pub fn is_form(content_type: &[u8]) -> bool {
    MediaType::of(content_type).is_form()
}

/// Whether a `Content-Type` value denotes a multipart form.
pub fn is_multipart_form(content_type: &[u8]) -> bool {
    MediaType::of(content_type).is_multipart_form()
}

impl<'a> RequestParts<'a> {
    fn canonical_body(&self, rules: &Rules) -> CanonicalBody<'a> {
        if self.body.is_empty() {
            return CanonicalBody::Raw(self.body);
        }
        let content_type = self.content_type.unwrap_or_default();
        match (rules.counted().of_body(|_| false), self.encoding) {
            (BodyCoverage::Nothing, _) => CanonicalBody::Nothing,
            (_, Some(encoding)) => CanonicalBody::Encoded(encoding, self.body),
            (_, None) => CanonicalBody::of(content_type, self.body, rules),
        }
    }
}

/// Starts a digest with the input kind and the rules, so fingerprints computed with different rules
/// never match.
fn by_rules(kind: &str, with_rules: &str, rules: &Rules) -> PartsDigest {
    if rules.are_default() {
        return PartsDigest::new(kind);
    }
    let mut digest = PartsDigest::new(with_rules);
    rules.put(&mut digest);
    digest
}

fn put_headers(digest: &mut PartsDigest, headers: &[ListedHeader<'_>]) {
    let mut named: Vec<_> =
        headers.iter().map(|header| (header.name.to_ascii_lowercase(), &header.values)).collect();
    named.sort_by(|(one, _), (other, _)| one.cmp(other));
    digest.count(named.len());
    for (name, values) in named {
        digest.part(name.as_bytes());
        digest.parts(values.iter().map(|value| value.trim_ascii()));
    }
}

#[cfg(test)]
mod tests;
