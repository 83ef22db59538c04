//! A protected request, from which each attempt builds its own message for the upstream.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use protocol::Token;

use crate::gateway::grant_proof;
use crate::gateway::headers::{self, Attempt, ForwardedKey, ProtectionHeaders};
use crate::net::header_case::HeaderCase;
use crate::protocols::effect::journal::JOURNAL;
use crate::request::naming::GRANT;

/// A protected request to send upstream.
#[derive(Clone)]
pub(crate) struct UpstreamRequest {
    /// The method.
    pub(crate) method: Method,
    /// The target in origin form.
    pub(crate) target: Uri,
    /// Returns the client's headers as they are forwarded, and how it has spelled their names. It
    /// runs only once a request is sent, which most retries never are.
    pub(crate) forwarded: Arc<dyn Fn() -> (HeaderMap, HeaderCase) + Send + Sync>,
    /// The token of the latest claim.
    pub(crate) token: Token,
    /// Tells the handler which journal the attempt belongs to.
    pub(crate) journal: Option<HeaderValue>,
    /// The key to forward.
    pub(crate) key: ForwardedKey,
    /// The unmodified body.
    pub(crate) body: Bytes,
}

impl UpstreamRequest {
    /// The headers, apart from those of [`headers::protect`], and their spelling.
    pub(crate) fn headers(&self) -> (HeaderMap, HeaderCase) {
        let (mut headers, case) = (self.forwarded)();
        headers.insert(GRANT, grant_proof::of(&self.token));
        if let Some(journal) = &self.journal {
            headers.insert(JOURNAL, journal.clone());
        }
        (headers, case)
    }

    /// Builds the request for `attempt`.
    pub(super) fn under(&self, attempt: Attempt) -> Request<Body> {
        let (mut headers, case) = self.headers();
        let protected = ProtectionHeaders { key: self.key.clone(), attempt };
        headers::protect(&mut headers, &protected, self.body.len());

        let mut request = Request::new(Body::from(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = headers;
        case.apply(&mut request);
        request
    }
}
