//! Adds CORS headers to responses that the listener generates itself, such as parse errors.
//!
//! Without them a browser hides the error from the calling script. Only the router knows the active
//! CORS policy, so the listener sends it an empty probe request and copies the reply's headers.

use axum::body::Body;
use axum::response::Response;
use http::header::{CONTENT_LENGTH, ORIGIN};
use http::{HeaderValue, Request};

use super::{Client, Routes};

/// Extension that marks a probe request and its reply.
#[derive(Clone, Copy)]
pub(crate) struct HeaderProbe;

impl HeaderProbe {
    /// If `request` is a probe, the empty reply that a handler returns instead of serving it.
    pub(crate) fn reply(request: &Request<Body>) -> Option<Response> {
        let probe = *request.extensions().get::<Self>()?;
        let mut reply = Response::default();
        reply.extensions_mut().insert(probe);
        Some(reply)
    }
}

/// Adds the headers that `router` puts on every response to `origin`. A router that does not reply
/// to probes adds nothing.
pub(super) async fn with_cors(
    router: &Routes,
    client: Client,
    origin: Option<HeaderValue>,
    mut response: Response,
) -> Response {
    let Some(origin) = origin else { return response };
    let mut probe = Request::new(Body::empty());
    probe.headers_mut().insert(ORIGIN, origin);
    probe.extensions_mut().insert(client);
    probe.extensions_mut().insert(HeaderProbe);
    let reply = router.call(probe).await;
    if reply.extensions().get::<HeaderProbe>().is_some() {
        for (name, value) in reply.headers().iter().filter(|(name, _)| *name != CONTENT_LENGTH) {
            response.headers_mut().append(name, value.clone());
        }
    }
    response
}
