//! Serves the published terms over HTTP.

use std::sync::OnceLock;

use axum::body::Body;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use sha2::{Digest, Sha256};

use super::{Limits, PublishedTerms};
use crate::config::Policy;

/// The path of the terms on every listener.
pub const PATH: &str = "/.well-known/idempotency";

/// Five minutes of caching is acceptable because operators announce changes in advance.
const CACHED: HeaderValue = HeaderValue::from_static("public, max-age=300");

/// The terms endpoint of one policy. Renders the document once.
#[derive(Debug)]
pub struct TermsPage {
    limits: Option<Limits>,
    made: OnceLock<CachedDocument>,
}

#[derive(Clone, Debug)]
struct CachedDocument {
    document: Bytes,
    tag: HeaderValue,
}

impl TermsPage {
    /// Creates the endpoint, with the gateway's limits if the process runs one.
    pub fn new(limits: Option<Limits>) -> Self {
        Self { limits, made: OnceLock::new() }
    }

    /// Serves the terms of `policy`, or returns `None` for any other request.
    pub fn answer(
        &self,
        policy: &Policy,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<Response> {
        if path != PATH || !matches!(*method, Method::GET | Method::HEAD) {
            return None;
        }
        let CachedDocument { document, tag } =
            self.made.get_or_init(|| CachedDocument::by(policy, self.limits)).clone();
        let fresh = headers.get_all(IF_NONE_MATCH).iter().any(|line| names(line, &tag));
        let body = if fresh { Body::empty() } else { Body::from(document) };
        let mut response = Response::new(body);
        let reply = response.headers_mut();
        reply.insert(CACHE_CONTROL, CACHED);
        reply.insert(ETAG, tag);
        if fresh {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else {
            reply.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        Some(response)
    }
}

impl CachedDocument {
    fn by(policy: &Policy, limits: Option<Limits>) -> Self {
        let document = format!("{:#}\n", PublishedTerms::of(policy, limits).to_json());
        let digest = URL_SAFE_NO_PAD.encode(&Sha256::digest(&document)[..16]);
        let tag = HeaderValue::from_str(&format!("\"{digest}\"")).expect("base64 is visible ASCII");
        Self { document: document.into(), tag }
    }
}

/// Whether a line of `If-None-Match` names this entity tag.
fn names(line: &HeaderValue, tag: &HeaderValue) -> bool {
    let tags = line.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    tags.map(|it| it.strip_prefix(b"W/").unwrap_or(it)).any(|it| it == b"*" || it == tag.as_bytes())
}
