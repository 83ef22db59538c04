//! Recognizes errors that a proxy or another oncegate generated in place of the API.
//!
//! A wrong [`Evidence::NotExecuted`] allows a second execution, so it needs a reply that its sender
//! generates only before it forwards a request. A wrong [`Evidence::MayHaveExecuted`] only blocks a
//! key, so a fragment of a page is enough.

use serde::Deserialize;

use super::ResponseParts;
use crate::problem::{Code, Executed, MEDIA_TYPE, PAGES, read_problem_header};

/// How much of a body is searched. The longest page, Cloudflare's, has about 7 KiB.
const SEARCHED_BYTES_MAX: usize = 16 << 10;

/// What a generated error shows about the request. Of several findings, the greatest applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::protocols) enum Evidence {
    /// It never reached the API.
    NotExecuted,
    /// Another oncegate rejected it because an earlier request holds the key there.
    KeyHeld,
    /// It executed, and another oncegate has its outcome.
    Executed,
    /// It was lost after it may have been sent.
    MayHaveExecuted,
}

use Evidence::{MayHaveExecuted, NotExecuted};

/// An error response, with the start of its body as text.
struct Reply<'a> {
    parts: &'a ResponseParts<'a>,
    status: u16,
    text: &'a str,
}

/// One function for each sender of errors.
const SENDERS: [fn(&Reply<'_>) -> Option<Evidence>; 11] = [
    oncegate,
    proxy_status,
    envoy,
    linkerd,
    haproxy,
    traefik_or_caddy,
    kong,
    aws,
    google,
    cloudflare,
    ambiguous_page,
];

/// What a response shows, or `None` if it may be the API's own.
pub(in crate::protocols) fn of(response: &ResponseParts<'_>) -> Option<Evidence> {
    let body = response.body.unwrap_or_default();
    if response.status < 400 || (response.headers.is_empty() && body.is_empty()) {
        return None;
    }
    let text = String::from_utf8_lossy(&body[..body.len().min(SEARCHED_BYTES_MAX)]);
    let reply = Reply { parts: response, status: response.status, text: text.trim() };
    SENDERS.iter().filter_map(|sender| sender(&reply)).max()
}

impl Reply<'_> {
    fn header(&self, name: &str) -> Option<&str> {
        self.parts.headers.get(name).map(|value| value.to_str().unwrap_or_default())
    }

    fn has(&self, name: &str) -> bool {
        self.parts.headers.contains_key(name)
    }

    /// Whether `Server` contains this lowercase name.
    fn is_from(&self, name: &str) -> bool {
        self.header("server").is_some_and(|server| server.to_ascii_lowercase().contains(name))
    }

    fn contains_any(&self, fragments: &[&str]) -> bool {
        fragments.iter().any(|fragment| self.text.contains(fragment))
    }
}

/// The members that identify one of oncegate's problem documents.
#[derive(Deserialize)]
struct ProblemDocument {
    r#type: String,
    executed: String,
}

/// Middleware or a second gateway.
fn oncegate(reply: &Reply<'_>) -> Option<Evidence> {
    let Some((code, executed)) = read_problem_header(reply.parts.headers) else {
        // The header was removed on the way, or the API copied the body from a service that it
        // calls. That could follow the API's own work, so the body alone never releases the key.
        reply.header("content-type").filter(|media_type| *media_type == MEDIA_TYPE)?;
        let problem: ProblemDocument = serde_json::from_str(reply.text).ok()?;
        let is_open = problem.r#type.starts_with(PAGES) && problem.executed != "no";
        return is_open.then_some(MayHaveExecuted);
    };
    Some(match executed {
        Executed::Yes => Evidence::Executed,
        // After a takeover, the client must not be told that nothing was executed.
        Executed::No if reply.parts.attempt_no == 1 => NotExecuted,
        Executed::Unknown if code == Code::KeyInProgress.name() => Evidence::KeyHeld,
        Executed::No | Executed::Unknown => MayHaveExecuted,
    })
}

/// RFC 9209. Proxies also report `connection_timeout` and `destination_unavailable` for requests
/// that they have sent, so those leave the outcome unknown.
fn proxy_status(reply: &Reply<'_>) -> Option<Evidence> {
    let lines = reply.parts.headers.get_all("proxy-status").iter().filter(|_| reply.status >= 500);
    let members = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
    let members = members.filter(|member| !is_weak_nginx_report(member) || is_grpc_page(reply));
    let parameters = members.flat_map(|member| member.split(';'));
    let errors = parameters.filter_map(|parameter| parameter.trim().strip_prefix("error="));
    // Envoy also adds this one to the API's own error, if a limit keeps it from retrying.
    let errors = errors.filter(|error| *error != "connection_limit_reached");
    let evidence = |error| match error {
        "connection_refused"
        | "destination_not_found"
        | "destination_ip_prohibited"
        | "destination_ip_unroutable"
        | "dns_error"
        | "dns_timeout"
        | "tls_certificate_error" => NotExecuted,
        _ => MayHaveExecuted,
    };
    errors.map(evidence).max()
}

/// Whether a member of `Proxy-Status` lacks the `bytes-received=0` of the guide's nginx block.
///
/// The guide's block for gRPC lacks it. So does a block that checks only `$upstream_bytes_sent`.
/// nginx sets that variable late, so such a block also marks errors that follow the handler's work.
fn is_weak_nginx_report(member: &str) -> bool {
    member.split(';').map(str::trim).eq(["nginx", "error=connection_refused"])
}

/// Whether the response is nginx's error page for gRPC.
fn is_grpc_page(reply: &Reply<'_>) -> bool {
    // A bridge from gRPC to JSON keeps the handler's `grpc-status`.
    let is_bridged =
        reply.header("content-type").is_some_and(|it| it.starts_with("application/json"));
    reply.has("grpc-status") && !is_bridged
}

/// Envoy, which Istio, Consul and many ingress controllers run.
fn envoy(reply: &Reply<'_>) -> Option<Evidence> {
    const RESET: &str = "upstream connect error or disconnect/reset before headers";
    // "remote refused stream reset" is not among them, because HAProxy refuses streams that ran.
    const NOT_SENT: [&str; 5] = [
        "connection failure",
        "local connection failure",
        "remote connection failure",
        "connection timeout",
        "overflow",
    ];
    if !matches!(reply.status, 502 | 503) {
        return None;
    }
    // After a retry the text is "retried and the latest reset reason", and omits earlier attempts.
    let reason = reply.text.strip_prefix(RESET).and_then(|it| it.strip_prefix(". reset reason: "));
    let reason = reason.and_then(|reason| reason.split([',', '.']).next());
    // Envoy adds this header to responses that it received, from the API or from another Envoy
    // that it may have tried more than once.
    let is_local = !reply.has("x-envoy-upstream-service-time");
    if reason.is_some_and(|reason| NOT_SENT.contains(&reason))
        || matches!(reply.text, "no healthy upstream" | "drop overload")
    {
        return is_local.then_some(NotExecuted);
    }
    let has_custom_body = is_local && reply.is_from("envoy") && !reply.has("retry-after");
    (has_custom_body || reply.text.contains(RESET)).then_some(MayHaveExecuted)
}

/// Linkerd, whose errors have no body. It answers 500 if the API closes the connection.
fn linkerd(reply: &Reply<'_>) -> Option<Evidence> {
    const NOT_SENT: [&str; 5] = [
        "client error (Connect)",
        "error trying to connect",
        "connect timed out after",
        "service in fail-fast",
        "service unavailable",
    ];
    let error = reply.header("l5d-proxy-error")?;
    let is_rejected = matches!(reply.status, 403 | 404 | 429);
    let is_unsent = is_rejected || NOT_SENT.iter().any(|cause| error.contains(cause));
    Some(if is_unsent { NotExecuted } else { MayHaveExecuted })
}

/// HAProxy answers 503 only while it queues a request or connects.
fn haproxy(reply: &Reply<'_>) -> Option<Evidence> {
    let page = reply.text.strip_prefix("<html><body><h1>")?;
    match reply.status {
        503 if page.contains("No server is available to handle this request.") => Some(NotExecuted),
        500 if page.contains("An internal server error occurred.") => Some(MayHaveExecuted),
        _ => None,
    }
}

/// Both answer 502 whether or not they connected, and 499 if they cancel a request.
fn traefik_or_caddy(reply: &Reply<'_>) -> Option<Evidence> {
    match (reply.status, reply.text) {
        (503, "no available server") => Some(NotExecuted),
        (499, "Client Closed Request") => Some(MayHaveExecuted),
        // Traefik's answer to an invalid response. Frameworks give the same text a type.
        (500, "Internal Server Error") if !reply.has("content-type") => Some(MayHaveExecuted),
        (499, "") if reply.is_from("caddy") => Some(MayHaveExecuted),
        _ => None,
    }
}

/// Kong sets `Server` and this latency header only on responses that it generates.
fn kong(reply: &Reply<'_>) -> Option<Evidence> {
    const NO_TARGET: [&str; 2] =
        ["failure to get a peer from the ring-balancer", "name resolution failed"];
    const FAILED: [&str; 2] =
        ["An unexpected error occurred", "The upstream server is currently unavailable"];
    if reply.status < 500 || !(reply.is_from("kong/") || reply.has("x-kong-response-latency")) {
        return None;
    }
    if reply.status == 503 && reply.contains_any(&NO_TARGET) {
        return Some(NotExecuted);
    }
    reply.contains_any(&FAILED).then_some(MayHaveExecuted)
}

/// An Application Load Balancer answers 503 if it has no target. API Gateway answers 503 if the
/// API times out, and 500 if a function crashes.
fn aws(reply: &Reply<'_>) -> Option<Evidence> {
    const NO_TARGET: &str = "<h1>503 Service Temporarily Unavailable</h1>";
    match (reply.status, reply.text) {
        (503, page) if reply.is_from("awselb/") && page.contains(NO_TARGET) => Some(NotExecuted),
        (503, r#"{"message":"Service Unavailable"}"#)
        | (500, r#"{"message":"Internal Server Error"}"#) => {
            reply.has("apigw-requestid").then_some(MayHaveExecuted)
        }
        _ => None,
    }
}

/// Cloud Run answers 503 if an instance dies during a request.
fn google(reply: &Reply<'_>) -> Option<Evidence> {
    let is_front_end = reply.is_from("google frontend")
        || reply.header("via").is_some_and(|via| via.ends_with(" google"));
    (is_front_end && (reply.status, reply.text) == (503, "Service Unavailable"))
        .then_some(MayHaveExecuted)
}

/// Cloudflare. Its 522, a connection timeout, can also follow a request that it has sent.
fn cloudflare(reply: &Reply<'_>) -> Option<Evidence> {
    if reply.status < 500 || !reply.is_from("cloudflare") {
        return None;
    }
    if matches!(reply.status, 521 | 523 | 525 | 526) {
        return Some(NotExecuted);
    }
    let is_generated = reply.has("cf-error-type")
        || reply.text.starts_with("error code: ")
        || reply.contains_any(&["cf-error-details", "<center>cloudflare"]);
    is_generated.then_some(MayHaveExecuted)
}

/// Pages that are the same before and after a request is sent.
fn ambiguous_page(reply: &Reply<'_>) -> Option<Evidence> {
    const FRAGMENTS: [&str; 4] = [
        // nginx and its derivatives.
        "<center><h1>500 Internal Server Error</h1></center>",
        // Google's front end.
        "<h1>Error: Server Error</h1>",
        // Heroku's router.
        "herokucdn.com/error-pages/application-error",
        // Varnish, and Fastly with its own spelling.
        "<h3>Guru Medi",
    ];
    (reply.status >= 500 && reply.contains_any(&FRAGMENTS)).then_some(MayHaveExecuted)
}
