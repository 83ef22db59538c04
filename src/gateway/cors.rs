//! Cross-origin resource sharing (CORS).
//!
//! If the policy lists origins, the gateway replaces the upstream's CORS headers on every response,
//! because a replay may go to a different origin than the first request. Otherwise, see
//! `upstream_cors`.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::middleware::{map_request, map_response};
use axum::response::Response;
use http::header::{ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};
use protocol::policy::STORED_HEADERS;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer};

use super::headers;
use crate::claim::replay::{EXPIRES, REPLAYED, STALE};
use crate::config::{Cors, OperationSettings, Policy, is_stored_by_prefix};
use crate::problem::{PROBLEM, SHOULD_RETRY, TRANSIENT_ERROR};

/// How long browsers may cache a preflight. Removing an origin still takes effect immediately on
/// actual responses.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

/// The prefix of all CORS headers.
const OWN: &str = "access-control-";

/// The headers that oncegate adds to responses.
pub(super) const MARKERS: [HeaderName; 9] = [
    REPLAYED,
    EXPIRES,
    STALE,
    PROBLEM,
    SHOULD_RETRY,
    TRANSIENT_ERROR,
    headers::STATUS,
    headers::KEY,
    RETRY_AFTER,
];

/// Adds CORS to a router. Preflights are handled here; other `OPTIONS` requests go upstream.
pub(super) fn rendered(router: Router, cors: &Cors, policy: &Policy) -> Router {
    let layer = CorsLayer::new()
        .allow_origin(AllowOrigin::list(cors.origins.iter().cloned()))
        .allow_methods(AllowMethods::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(exposed(policy))
        .max_age(PREFLIGHT_MAX_AGE);
    // The last layer is the outermost.
    router
        .layer(map_response(strip_upstream_cors))
        .layer(map_request(restored))
        .layer(layer)
        .layer(map_response(merge_exposed_headers))
        .layer(map_request(mask_plain_options))
}

/// Marks an `OPTIONS` request that is not a preflight.
#[derive(Clone, Copy)]
struct PlainOptions;

/// Hides plain `OPTIONS` requests from `CorsLayer`, which would treat them as preflights.
async fn mask_plain_options(mut request: Request<Body>) -> Request<Body> {
    let preflight = request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if request.method() == Method::OPTIONS && !preflight {
        request.extensions_mut().insert(PlainOptions);
        *request.method_mut() = Method::GET;
    }
    request
}

async fn restored(mut request: Request<Body>) -> Request<Body> {
    if request.extensions_mut().remove::<PlainOptions>().is_some() {
        *request.method_mut() = Method::OPTIONS;
    }
    request
}

/// The headers exposed to scripts: oncegate's own, and those stored for replay.
fn exposed(policy: &Policy) -> Vec<HeaderName> {
    let always = STORED_HEADERS.into_iter().map(HeaderName::from_static);
    let kept = policy.listed().flat_map(|operation| &operation.store_headers).cloned();
    let mut names: Vec<_> = MARKERS.into_iter().chain(always).chain(kept).collect();
    names.sort_by(|one, other| one.as_str().cmp(other.as_str()));
    names.dedup();
    names
}

/// Exposes the echoed headers of one response, and those that only a pattern names.
pub(super) fn expose_matched(response: &mut HeaderMap, operation: &OperationSettings) {
    let stored = response.keys().filter(|it| is_stored_by_prefix(&operation.store_headers, it));
    let names: Vec<_> = stored.chain(operation.echo.names()).cloned().collect();
    for name in names {
        response.append(ACCESS_CONTROL_EXPOSE_HEADERS, name.into());
    }
}

/// The upstream's `Access-Control-Expose-Headers` values.
#[derive(Clone)]
struct ExposedHeaders(Vec<HeaderValue>);

/// Removes the upstream's CORS headers, saving its list of exposed headers.
async fn strip_upstream_cors(mut response: Response) -> Response {
    let exposed = response.headers().get_all(ACCESS_CONTROL_EXPOSE_HEADERS).iter().cloned();
    let exposed = ExposedHeaders(exposed.collect());
    response.extensions_mut().insert(exposed);
    let names: Vec<_> =
        response.headers().keys().filter(|name| name.as_str().starts_with(OWN)).cloned().collect();
    for name in names {
        response.headers_mut().remove(name);
    }
    response
}

/// Merges the upstream's exposed headers with the gateway's. That list does not depend on the
/// origin.
async fn merge_exposed_headers(mut response: Response) -> Response {
    let Some(ExposedHeaders(own)) = response.extensions_mut().remove() else { return response };
    let headers = response.headers_mut();
    let lines = headers.get_all(ACCESS_CONTROL_EXPOSE_HEADERS).iter().chain(&own);
    let lines: Vec<&[u8]> = lines.map(HeaderValue::as_bytes).collect();
    if !own.is_empty()
        && let Ok(line) = HeaderValue::from_bytes(&lines.join(&b","[..]))
    {
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, line);
    }
    response
}
