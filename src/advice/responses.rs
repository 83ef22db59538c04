//! Reads from a stored response what its replays will lack, and whether it is an outcome at all.

use http::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER, SERVER};
use http::{HeaderMap, HeaderName, response};

use super::Symptom;
use crate::config::OperationSettings;
use crate::net::body::decompress;
use crate::protocols::effect::OUTCOME;

/// Statuses that find fault with the request itself, so that waiting cannot help.
const FINAL_REFUSALS: [u16; 7] = [400, 402, 404, 405, 410, 415, 422];

/// A larger page is the application's own.
const PAGE_BYTES_MAX: usize = 4096;

/// Parts of the pages with which proxies answer for a route that they lack.
const UNROUTED_PAGES: [&str; 10] = [
    // Traefik
    "404 page not found",
    // nginx, its derivatives and Amazon's load balancers
    "<center><h1>404 Not Found</h1></center>",
    // Apache
    "<p>The requested URL was not found on this server.</p>",
    // ingress-nginx and Google's ingress
    "default backend - 404",
    "backend NotFound",
    // Kong and APISIX
    "no Route matched",
    "404 Route Not Found",
    // Heroku, Vercel and ngrok
    "no-such-app",
    "DEPLOYMENT_NOT_FOUND",
    "ERR_NGROK_",
];

/// How the names of headers begin that describe the server, the connection or a browser's rules,
/// or that a protocol's replay has anyway.
const ROUTINE_PREFIXES: [&str; 22] = [
    "accept-",
    "access-control-",
    "cf-",
    "content-security-",
    "cross-origin-",
    "grpc-",
    "idempoten",
    "proxy-",
    "report",
    "trailer",
    "x-action-",
    "x-amz-cf-",
    "x-aspnet",
    "x-b3-",
    "x-datadog-",
    "x-envoy-",
    "x-kong-",
    "x-nextjs-",
    "x-permitted-",
    "x-rack-",
    "x-robots-",
    "x-xss-",
];

/// Words in the names of headers that describe one exchange, and not its result.
const ROUTINE_WORDS: [&str; 24] = [
    "cache",
    "correlation",
    "correlationid",
    "debug",
    "duration",
    "elapsed",
    "latency",
    "options",
    "policy",
    "powered",
    "rate",
    "ratelimit",
    "request",
    "requestid",
    "runtime",
    "served",
    "server",
    "span",
    "time",
    "timing",
    "trace",
    "traceid",
    "traceparent",
    "tracestate",
];

/// The symptom of a response that seems to say that nothing ran. `body` is `None` if it was not
/// read.
pub(super) fn refusal(
    settings: &OperationSettings,
    head: &response::Parts,
    body: Option<&[u8]>,
) -> Option<Symptom> {
    let headers = &head.headers;
    let status = head.status.as_u16();
    if headers.contains_key(OUTCOME) {
        return None;
    }

    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = media_type.unwrap_or_default();
    if status == 404 {
        // A payment's own errors are documents or pages, and a stuck one is worth a doubtful hint.
        let is_bare = media_type.is_empty() || media_type.starts_with("text/plain");
        let is_json = body.is_some_and(|body| body.starts_with(b"{"));
        let is_foreign = settings.money && is_bare && !is_json;
        let is_unrouted = is_foreign || body.is_some_and(|body| is_proxy_page(headers, body));
        return is_unrouted.then_some(Symptom::Unrouted);
    }

    let may_pass = (400..500).contains(&status) && !FINAL_REFUSALS.contains(&status);
    (may_pass && headers.contains_key(RETRY_AFTER)).then_some(Symptom::StoredRefusal { status })
}

fn is_proxy_page(headers: &HeaderMap, body: &[u8]) -> bool {
    let server = headers.get(SERVER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if body.is_empty() {
        // Envoy adds its header to every response that it has only passed on.
        return server.contains("envoy") && !headers.contains_key("x-envoy-upstream-service-time");
    }

    let page = decompress::decode(headers.get(CONTENT_ENCODING), body, PAGE_BYTES_MAX);
    let Some(page) = page.filter(|page| page.len() <= PAGE_BYTES_MAX) else { return false };
    let page = String::from_utf8_lossy(&page);
    let is_amazons =
        headers.contains_key("apigw-requestid") && page == r#"{"message":"Not Found"}"#;
    is_amazons || UNROUTED_PAGES.iter().any(|part| page.contains(part))
}

/// The headers that a replay will lack, apart from those that no client misses.
pub(super) fn omitted<'a>(
    settings: &'a OperationSettings,
    headers: &'a HeaderMap,
) -> impl Iterator<Item = &'a HeaderName> {
    // An RPC's metadata is stored with its status.
    let stores_all = headers.contains_key("grpc-status");
    headers.keys().filter(move |name| {
        let is_kept = || settings.stores_header(name) || settings.echo.names().contains(name);
        !(stores_all || is_common(name.as_str()) || is_routine(name.as_str()) || is_kept())
    })
}

/// Whether a header is always stored or is routine. This cheap test decides most of them.
fn is_common(name: &str) -> bool {
    matches!(
        name,
        "age"
            | "allow"
            | "alt-svc"
            | "b3"
            | "baggage"
            | "cache-control"
            | "connection"
            | "content-length"
            | "content-type"
            | "date"
            | "etag"
            | "expires"
            | "keep-alive"
            | "location"
            | "nel"
            | "origin-agent-cluster"
            | "p3p"
            | "pragma"
            | "retry-after"
            | "server"
            | "status"
            | "strict-transport-security"
            | "traceresponse"
            | "transfer-encoding"
            | "upgrade"
            | "vary"
            | "via"
            | "x-amz-crc32"
            | "x-amz-id-2"
            | "x-content-type-options"
            | "x-dns-prefetch-control"
            | "x-frame-options"
            | "x-generator"
            | "x-ua-compatible"
    )
}

fn is_routine(name: &str) -> bool {
    ROUTINE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || name.split('-').any(|word| ROUTINE_WORDS.contains(&word))
}
