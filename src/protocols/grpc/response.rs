//! Classifies a gRPC, gRPC-Web or Connect response like the equivalent HTTP response.
//!
//! RPC libraries and proxies also generate statuses, sometimes after the handler has run. Those
//! leave the outcome unknown.
//!
//! When a server abandons a running handler, grpc-go closes the connection and grpc-java resets the
//! stream, so neither sends a status. The C core (Python, Ruby, C++) sends GOAWAY, then
//! `UNAVAILABLE` with a message that varies, and closes the connection. The connection therefore
//! tells that status from a handler's. The lists of messages cover proxies that hide it.

use http::header::{RETRY_AFTER, SERVER, VIA};
use http::{HeaderMap, HeaderValue};
use protocol::policy::{Effect, ResponseSource};

use crate::net::rpc::{PUSHBACK, RpcCode, RpcProtocol, RpcStatus, STATUS};
use crate::protocols::effect::evidence::{self, Evidence};
use crate::protocols::effect::{EffectRules, ResponseParts, declared_outcome, exact_rule};

/// How libraries report a connection that broke during a call. Any fragment is enough, because a
/// wrong match only blocks a key.
const INTERRUPTED: [&str; 25] = [
    "bad gateway",
    "broken pipe",
    "cancelling all calls",
    "closed",
    "connection age",
    "connection dropped",
    "connection termination",
    "eof",
    "error reading from server",
    "goaway",
    "hang up",
    "http status code",
    "io exception",
    "keepalive",
    "max_age",
    "pings",
    "reset",
    "rst_stream",
    "shutdown",
    "stream removed",
    "timed out",
    "timeout",
    "transport destroyed",
    "transport is closing",
    "watchdog",
];

/// How libraries report an oversized message, which may be the response.
const OVERSIZED: [&str; 6] =
    ["exceeds max", "exceeds the max", "larger than", "message size", "metadata size", "too large"];

/// How libraries report a call that they aborted to protect themselves.
const ABORTED: [&str; 5] =
    ["bandwidth exhausted", "buffers full", "enhance_your_calm", "pings", "rst_stream"];

/// Servers that run handlers themselves and set `Server`. Most RPC libraries do not set it.
const APPLICATION_SERVERS: [&str; 7] =
    ["armeria", "daphne", "granian", "gunicorn", "hypercorn", "kestrel", "uvicorn"];

impl EffectRules {
    /// The rules for a call whose connection did not outlive it, or `None` if it is not an RPC.
    pub(crate) fn for_closing_connection(&self) -> Option<Self> {
        self.request.rpc.map(|_| Self { is_closing: true, ..self.clone() })
    }

    /// The HTTP status by which a response is classified.
    pub(crate) fn status(&self, response: &ResponseParts<'_>) -> u16 {
        self.rpc_status(response).map_or(response.status, |rpc| http_status(rpc.code))
    }

    /// Returns `None` if the HTTP status decides.
    pub(in crate::protocols) fn effect_of_rpc(
        &self,
        response: &ResponseParts<'_>,
    ) -> Option<Effect> {
        let Some(mut rpc) = self.rpc_status(response) else {
            return self.effect_without_status(response);
        };
        let pushback = rpc.metadata.get(PUSHBACK).filter(|it| !it.is_empty());
        let has_pushback = pushback.is_some_and(|it| it.as_bytes().iter().all(u8::is_ascii_digit));
        if has_pushback {
            rpc.metadata.insert(RETRY_AFTER, HeaderValue::from(0));
        }
        // `grpc-status` would pass for nginx's error page, but a bridge has made this status a 504.
        if rpc.code == RpcCode::DeadlineExceeded && response.status == 504 {
            rpc.metadata.remove(STATUS);
        }
        let equivalent =
            ResponseParts { is_declared_refusal: has_pushback, ..self.equivalent(&rpc, response) };
        let status = equivalent.status;
        let effect = self.effect_of_http(&equivalent);
        let is_sound = match effect {
            _ if declared_outcome(&rpc.metadata) == Some(effect) => true,
            Effect::Release if rpc.follows_message => false,
            Effect::Store if exact_rule(&self.statuses, status) == Some(Effect::Store) => true,
            _ if evidence::of(&equivalent).is_some() => true,
            _ => !may_hide_execution(&rpc) && !self.may_be_generated(&rpc, response),
        };
        Some(if is_sound { effect } else { self.without_proof(status, effect) })
    }

    /// The HTTP response that stands for `rpc`. Its body is the status message.
    fn equivalent<'a>(
        &self,
        rpc: &'a RpcStatus,
        response: &ResponseParts<'_>,
    ) -> ResponseParts<'a> {
        let equivalent = ResponseParts {
            status: http_status(rpc.code),
            headers: &rpc.metadata,
            body: response.body.map(|_| rpc.message.as_bytes()),
            ..*response
        };
        // A handler that has charged may return the `no healthy upstream` of a call that it made.
        // So a message proves that nothing ran only if the user has declared a proxy.
        let may_be_passed_on = self.source != ResponseSource::Proxy
            && evidence::of(&equivalent) == Some(Evidence::NotExecuted);
        match may_be_passed_on {
            true => ResponseParts { body: equivalent.body.map(|_| &[][..]), ..equivalent },
            false => equivalent,
        }
    }

    /// A plain HTTP response to a call does not come from its handler.
    fn effect_without_status(&self, response: &ResponseParts<'_>) -> Option<Effect> {
        if lacks_status(response) {
            return Some(Effect::Unknown);
        }
        let is_foreign = match self.request.rpc? {
            RpcProtocol::ConnectUnary => response.status >= 400 && response.body.is_some(),
            _ => !is_framed(response),
        };
        is_foreign.then(|| match (response.status, declared_outcome(response.headers)) {
            (..300, None) => Effect::Unknown,
            _ => Self { source: ResponseSource::Proxy, ..self.clone() }.effect_of_encoded(response),
        })
    }

    /// Whether a library or a proxy may have sent this status, whatever its message says. Neither
    /// knows when to retry a call that it has lost.
    fn may_be_generated(&self, rpc: &RpcStatus, response: &ResponseParts<'_>) -> bool {
        let is_error_page = !self.request.is_connect() && !is_framed(response);
        match rpc.code {
            _ if rpc.metadata.contains_key(RETRY_AFTER) => false,
            RpcCode::Unavailable => self.is_closing || is_error_page || is_relayed(&rpc.metadata),
            RpcCode::ResourceExhausted => self.is_closing,
            _ => false,
        }
    }

    pub(in crate::protocols) fn rpc_status(
        &self,
        response: &ResponseParts<'_>,
    ) -> Option<RpcStatus> {
        let read = |it| RpcStatus::read(it, response.headers, response.body.unwrap_or_default());
        match RpcProtocol::of_body(response.headers) {
            Some(protocol) => read(protocol),
            None if self.request.is_connect() && response.status >= 400 => {
                read(RpcProtocol::ConnectUnary)
                    .filter(|rpc| rpc.code.http_status() == response.status)
            }
            // A proxy's error page, such as nginx's 204, may have a status but no media type.
            None if self.request.rpc.is_some() && response.headers.contains_key(STATUS) => {
                RpcStatus::read(RpcProtocol::Grpc, response.headers, &[])
            }
            None => None,
        }
    }
}

/// Whether the response has the HTTP status and the media type that an RPC server sends.
fn is_framed(response: &ResponseParts<'_>) -> bool {
    response.status == 200 && RpcProtocol::of_body(response.headers).is_some()
}

/// Whether the headers show a proxy, which hides the state of the server's connection.
fn is_relayed(headers: &HeaderMap) -> bool {
    let is_application = |server: &HeaderValue| {
        let server = server.as_bytes().to_ascii_lowercase();
        APPLICATION_SERVERS.iter().any(|name| server.starts_with(name.as_bytes()))
    };
    headers.contains_key(VIA)
        || headers.contains_key("x-envoy-upstream-service-time")
        || !headers.get_all(SERVER).iter().all(is_application)
}

fn http_status(code: RpcCode) -> u16 {
    match code {
        // Servers report an unknown method this way.
        RpcCode::Unimplemented => 404,
        code => code.http_status(),
    }
}

/// Whether a complete response should have ended with a status. Middleware does not report the
/// trailers of gRPC, so their absence shows nothing.
fn lacks_status(response: &ResponseParts<'_>) -> bool {
    let protocol = RpcProtocol::of_body(response.headers);
    protocol.is_some_and(|it| it != RpcProtocol::Grpc)
        && response.status == 200
        && response.body.is_some()
}

fn may_hide_execution(rpc: &RpcStatus) -> bool {
    let mentions = |fragments: &[&str]| {
        let message = rpc.message.to_ascii_lowercase();
        fragments.iter().any(|fragment| message.contains(fragment))
    };
    match rpc.code {
        RpcCode::Cancelled
        | RpcCode::Unknown
        | RpcCode::DeadlineExceeded
        | RpcCode::Internal
        | RpcCode::DataLoss => true,
        RpcCode::Unavailable => !rpc.metadata.contains_key(RETRY_AFTER) && mentions(&INTERRUPTED),
        RpcCode::ResourceExhausted => mentions(&OVERSIZED) || mentions(&ABORTED),
        // tonic's code for an oversized message.
        RpcCode::OutOfRange => mentions(&["message length too large"]),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use protocol::policy::Effect::{Release, Store, Unknown};
    use protocol::policy::ResponseSource::{Application, Proxy};

    use super::*;
    use crate::net::rpc::{parse_trailers, trailer_frame};
    use crate::protocols::effect::tests::{policy, rules};

    /// The effect of these trailers, which must be the same in headers and in the body.
    fn effect(rules: &EffectRules, trailers: &str, attempt_no: u32) -> Effect {
        let content_type = "content-type: application/grpc-web\n";
        let frame = trailer_frame(&parse_trailers(trailers.as_bytes()));
        let [first, second] = [(trailers, &[][..]), ("", &frame[..])].map(|(lines, body)| {
            let headers = &parse_trailers([content_type, lines].concat().as_bytes());
            rules.effect(&ResponseParts {
                attempt_no,
                ..ResponseParts::new(200, headers, Some(body))
            })
        });
        assert_eq!(first, second, "{trailers}");
        first
    }

    #[test]
    fn codes_follow_the_rules_of_their_http_status() {
        let natural = "natural_key = ['/id']";
        for (settings, source, attempt_no, stored, released) in [
            ("", Application, 1, &[0, 3, 5, 6, 7, 9, 10, 11, 12][..], &[8, 14, 16][..]),
            ("", Application, 2, &[0, 3, 5, 7, 9, 11, 12], &[8, 14, 16]),
            ("", Proxy, 1, &[0, 3, 5, 6, 7, 9, 10, 11, 12], &[8, 16]),
            ("money = true", Application, 1, &[0, 3, 5, 6, 7, 9, 10, 11, 12], &[16]),
            (natural, Application, 1, &[0], &[3, 5, 6, 7, 8, 9, 10, 11, 12, 14, 16]),
            (
                "store = { '500' = 'store', '4xx' = 'release', '429' = 'unknown' }",
                Application,
                1,
                &[0, 2, 13, 15, 17],
                &[3, 5, 6, 7, 9, 10, 11, 12, 14, 16],
            ),
        ] {
            let rules = rules(settings, source);
            let codes = |wanted| -> Vec<_> {
                let of = |code: &i32| effect(&rules, &format!("grpc-status: {code}"), attempt_no);
                (0..=17).filter(|code| of(code) == wanted).collect()
            };
            assert_eq!([codes(Store), codes(Release)], [stored, released], "{settings} {source:?}");
        }
    }

    #[test]
    fn workers_and_operators_cannot_store_a_transient_status() {
        let policy = policy("");
        let route = policy.matching(&http::Method::POST, "/x");
        for (code, expected) in [(0, true), (13, true), (8, false), (14, false), (16, false)] {
            let lines = format!("content-type: application/grpc\ngrpc-status: {code}");
            let headers = parse_trailers(lines.as_bytes());
            assert_eq!(route.can_store_response(200, headers, Some(&[])), expected, "{code}");
        }
    }

    #[test]
    fn message_of_a_proxy_releases_a_payment_only_behind_a_declared_one() {
        for message in ["no healthy upstream", "drop overload", "no available server"] {
            let trailers = format!("grpc-status: 14\ngrpc-message: {message}");
            for (source, expected) in [(Application, Unknown), (Proxy, Release)] {
                assert_eq!(effect(&rules("money = true", source), &trailers, 1), expected);
            }
        }
    }

    #[test]
    fn exhausted_resource_releases_a_payment_only_with_a_pushback_or_a_rule() {
        for (settings, metadata, expected) in [
            ("", "", Unknown),
            ("", "grpc-retry-pushback-ms: -1", Unknown),
            ("", "retry-after: 1", Unknown),
            ("", "grpc-retry-pushback-ms: 50", Release),
            ("store = { 429 = 'release' }", "", Release),
        ] {
            let rules = rules(&format!("money = true\n{settings}"), Application);
            let trailers = format!("grpc-status: 8\n{metadata}");
            assert_eq!(effect(&rules, &trailers, 1), expected, "{settings} {metadata}");
        }
    }

    #[test]
    fn generated_statuses_release_a_key_only_with_proof() {
        let reset = "14\ngrpc-message: upstream connect error or disconnect/reset before headers. \
            reset reason:%20connection";
        for (source, trailers, expected) in [
            (Application, "14\ngrpc-message: Socket closed", Unknown),
            (Application, "14\ngrpc-message: max connection age", Unknown),
            (Application, "8\ngrpc-message: Buffers full", Unknown),
            (Application, "14\nserver: envoy", Unknown),
            (Application, "14\nserver: nginx", Unknown),
            (Application, "14\nvia: 2.0 Caddy", Unknown),
            (Application, "14\nserver: nginx\ngrpc-retry-pushback-ms: 50", Release),
            (Application, "14\nserver: Kestrel", Release),
            (Application, &format!("{reset} termination"), Unknown),
            (Proxy, &format!("{reset} failure"), Release),
            (Application, &format!("{reset} failure"), Unknown),
            (Application, "14\nproxy-status: nginx; error=connection_refused", Release),
            (Application, "4\nproxy-status: nginx; error=connection_refused", Release),
            (Proxy, "14\ngrpc-retry-pushback-ms: 50", Release),
            (Proxy, "14\ngrpc-retry-pushback-ms: -1", Unknown),
            (Proxy, "14\nidempotency-outcome: retryable", Release),
            (Application, "14\nidempotency-problem: outcome-unknown; executed=unknown", Unknown),
            (Application, "8\ngrpc-message: Sent message larger than max (9 vs. 4)", Unknown),
            (Application, "13\nidempotency-outcome: final", Store),
            (Application, "16\ngrpc-status: 0", Unknown),
            (Application, "ok", Unknown),
        ] {
            let trailers = format!("grpc-status: {trailers}");
            assert_eq!(effect(&rules("", source), &trailers, 1), expected, "{trailers}");
        }
    }
}
