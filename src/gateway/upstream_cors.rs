//! Makes replays and errors readable in a browser when the upstream does its own CORS.
//!
//! A replay has the CORS headers of the first response, which suffice for the same origin. For
//! another origin, and for oncegate's own errors, the gateway sends the upstream a preflight and
//! copies its decision. It never allows an origin by itself.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::IntoResponse;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HOST, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method};
use tokio::time::timeout;

use super::Gateway;
use super::cors::MARKERS;
use super::headers::{STATUS, append, elements};
use crate::claim::replay::{EXPIRES, REPLAYED};
use crate::net::header_case::HeaderCase;
use crate::net::listener::Client;
use crate::policy::retry::Handled;
use crate::problem::PROBLEM;

/// After this, the response is sent without CORS headers.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(2);

impl Gateway {
    /// Handles a request, and adds the CORS headers that the upstream would have sent.
    pub(super) async fn handle_with_cors(&self, request: Request, client: &Client) -> Handled {
        let preflight = self.preflight_for(&request);
        let mut next = self.handle(request, client).await;
        if let Some(preflight) = preflight {
            // Boxed to keep the future of other requests small.
            Box::pin(self.complete_cors(next.response_mut().headers_mut(), *preflight, client))
                .await;
        }
        next
    }

    /// Builds the preflight for a cross-origin write, unless the policy handles CORS.
    fn preflight_for(&self, request: &Request) -> Option<Box<Request>> {
        let headers = request.headers();
        if !headers.contains_key(ORIGIN)
            || self.shared.policy.cors.is_some()
            || request.method().is_safe()
            || headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
        {
            return None;
        }
        let mut preflight = Request::builder()
            .method(Method::OPTIONS)
            .uri(request.uri())
            .header(ACCESS_CONTROL_REQUEST_METHOD, request.method().as_str());
        for (name, value) in headers {
            if name == HOST || name == ORIGIN || name.as_str().starts_with("x-forwarded-") {
                preflight = preflight.header(name, value);
            }
        }
        let case = request.extensions().get::<HeaderCase>().cloned().unwrap_or_default();
        preflight.extension(case).body(Body::empty()).ok().map(Box::new)
    }

    /// Completes the CORS headers of the response to the request that `preflight` describes.
    async fn complete_cors(&self, headers: &mut HeaderMap, preflight: Request, client: &Client) {
        let Some(origin) = preflight.headers().get(ORIGIN).cloned() else { return };
        let is_generated = headers.contains_key(REPLAYED) || headers.contains_key(PROBLEM);
        if is_generated && !allows(headers, &origin) {
            let decision = timeout(PREFLIGHT_TIMEOUT, self.handle(preflight, client)).await.ok();
            let allowed = decision
                .map(Handled::into_response)
                .filter(|it| it.status().is_success() && allows(it.headers(), &origin));
            for name in [ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_ALLOW_CREDENTIALS] {
                match allowed.as_ref().and_then(|it| it.headers().get(&name)) {
                    Some(value) => headers.insert(name, value.clone()),
                    None => headers.remove(name),
                };
            }
            if !elements(headers, &VARY).any(|name| name.eq_ignore_ascii_case(b"origin")) {
                append(headers, VARY, "Origin".into());
            }
        }
        let is_marked =
            is_generated || headers.contains_key(EXPIRES) || headers.contains_key(STATUS);
        if is_marked && allows(headers, &origin) {
            let names = MARKERS.map(|name| name.to_string()).join(", ");
            append(headers, ACCESS_CONTROL_EXPOSE_HEADERS, names.into());
        }
    }
}

fn allows(headers: &HeaderMap, origin: &HeaderValue) -> bool {
    headers.get(ACCESS_CONTROL_ALLOW_ORIGIN).is_some_and(|it| it == origin || it == "*")
}
