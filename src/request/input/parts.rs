//! Names the parts in which a request differs from the one that first used its key.
//!
//! A record has the method and the path, and short hashes of the other small parts. If they all
//! agree, the difference is in the body.

use http::HeaderValue;
use http::header::CONTENT_TYPE;
use protocol::RequestDigest;
use protocol::fingerprint::{FingerprintInput, RequestParts, Rules, is_form, is_multipart_form};
use sha2::{Digest, Sha256};

use super::{ClaimInput, HttpRequest, escapes};
use crate::problem::Problem;
use crate::protocols::Protocol;
use crate::request::details::{Details, PartHashes, is_exact};

/// The names in the member `differs_in`.
const METHOD: &str = "method";
const PATH: &str = "path";
const QUERY: &str = "query";
const MEDIA_TYPE: &str = "media_type";
const HEADERS: &str = "headers";
const FORM: &str = "form";
const BODY: &str = "body";

impl ClaimInput {
    /// `None` for the other protocols, which compare a request in a form of their own.
    pub(super) fn part_hashes(&self, rules: &Rules) -> Option<PartHashes> {
        let request = self.request().filter(|_| self.protocol == Protocol::Http)?;
        Some(PartHashes {
            media_type: media_type_hash(request),
            query: self.query_hash(request, rules),
            headers: headers_hash(request, rules),
        })
    }

    /// Hashes a request that has only the query, so that order and ignored parameters do not count.
    fn query_hash(&self, request: &HttpRequest, rules: &Rules) -> u16 {
        let Some((_, query)) = request.compared_target().split_once('?') else { return 0 };
        let hash = |target: &str| {
            let parts = RequestParts {
                method: "",
                target,
                content_type: None,
                headers: &[],
                body: &[],
                encoding: None,
            };
            let digest = RequestDigest::of(&FingerprintInput::Request(parts), rules, self.key());
            short(&digest.fingerprint.digest)
        };

        let target = format!("?{query}");
        hash(&escapes::normalized(&target).unwrap_or(target)) ^ hash("")
    }

    /// Whether a header in the stored request's `fingerprint.headers` is known to differ.
    pub(super) fn differs_in_headers(&self, stored: &RequestDigest) -> bool {
        let first = Details::of_digest(stored).comparison.parts;
        let own = self.request().map(|request| headers_hash(request, stored.rules()));
        first.zip(own).is_some_and(|(first, own)| first.headers != own)
    }

    /// The parts that are known to differ. `body_differs` is whether the outline has shown that.
    /// `is_same_caller` is whether the request itself must have caused the mismatch.
    pub(super) fn differing_parts(
        &self,
        stored: &RequestDigest,
        body_differs: bool,
        is_same_caller: bool,
    ) -> Vec<&'static str> {
        let details = Details::of_digest(stored);
        let (Some(request), Some(first), Some(own)) =
            (self.request(), details.comparison.parts, self.part_hashes(stored.rules()))
        else {
            return Vec::new();
        };

        let path = request.canonical_target().split('?').next().unwrap_or_default();
        let first_path = details.routed_path().filter(|path| is_exact(path));
        let compared = [
            (METHOD, details.method.is_some_and(|first| first != request.method)),
            (PATH, first_path.is_some_and(|first| first != path)),
            (QUERY, first.query != own.query),
            (MEDIA_TYPE, first.media_type != own.media_type),
            (HEADERS, first.headers != own.headers),
        ];
        let mut parts = Vec::from_iter(
            compared.into_iter().filter_map(|(part, differs)| differs.then_some(part)),
        );

        let only_body_remains = parts.is_empty() && first_path.is_some() && is_same_caller;
        if body_differs || only_body_remains {
            let content_type = content_type(request);
            let has_form = is_form(content_type) || is_multipart_form(content_type);
            parts.push(if has_form { FORM } else { BODY });
        }
        parts
    }
}

/// The `key-reused` error. `fields` are the pointers to the JSON values that differ.
pub(super) fn reused(fields: Vec<String>, parts: Vec<&'static str>) -> Problem {
    // The pointers say more than "the body" would.
    let is_explained = !fields.is_empty() && parts == [BODY];
    let problem = Problem::reused(fields);
    if parts.is_empty() || is_explained {
        return problem;
    }

    let names = parts.join(" and ").replace('_', " ");
    let detail = format!(
        "this key was already used with a different request, which differs in its {names}; this \
         request was not executed"
    );
    problem.with_detail(&detail).member("differs_in", parts)
}

fn media_type_hash(request: &HttpRequest) -> u16 {
    let essence = content_type(request).split(|byte| *byte == b';').next().unwrap_or_default();
    let essence = essence.trim_ascii();
    if request.content.body.is_empty() || essence.eq_ignore_ascii_case(b"application/json") {
        return 0;
    }
    short(&Sha256::digest(essence.to_ascii_lowercase()))
}

fn headers_hash(request: &HttpRequest, rules: &Rules) -> u16 {
    if rules.headers().next().is_none() {
        return 0;
    }

    let mut digest = Sha256::new();
    for name in rules.headers() {
        // No header value has a line break.
        for value in request.headers.get_all(name) {
            digest.update(value.as_bytes().trim_ascii());
            digest.update(b"\r");
        }
        digest.update(b"\n");
    }
    short(&digest.finalize())
}

fn content_type(request: &HttpRequest) -> &[u8] {
    request.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default()
}

fn short(digest: &[u8]) -> u16 {
    u16::from_be_bytes([digest[0], digest[1]])
}
