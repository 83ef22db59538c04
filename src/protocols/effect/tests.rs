use std::path::Path;

use http::HeaderValue;
use protocol::policy::Effect::{Release, Store, Unknown};
use protocol::policy::ResponseSource::{Application, Proxy};

use super::*;
use crate::config::{CallerKind, Policy};
use crate::problem::{Code, ErrorBody, Executed, Problem, Style};
use crate::terms::{Limits, PublishedTerms};

/// A status, header lines and a body.
pub(in crate::protocols) type Reply<'a> = (u16, &'a str, &'a str);

const MONEY: &str = "money = true";
const WEBHOOK: &str = "profile = 'webhook'";
const NATURAL: &str = "natural_key = ['/id']";
const IDEMPOTENT: &str = "downstream = [{ idempotent = true, retention = '30d' }]";
const OPERATIONS: [&str; 5] = ["", MONEY, WEBHOOK, NATURAL, "profile = 'adyen'"];

macro_rules! reset {
    ($rest:literal) => {
        concat!("upstream connect error or disconnect/reset before headers. ", $rest)
    };
}

const ENVOY: &str = "server: istio-envoy";
const RELAYED: &str = "server: envoy\nx-envoy-upstream-service-time: 3";
const NGINX_503: &str = "<center><h1>503 Service Temporarily Unavailable</h1></center>";
const NGINX_502: &str = "<html>\r\n<body>\r\n<center><h1>502 Bad Gateway</h1></center>";
const NGINX_504: &str = "<html>\r\n<body>\r\n<center><h1>504 Gateway Time-out</h1></center>";

macro_rules! nginx_report {
    ($rest:literal) => {
        concat!("proxy-status: nginx; error=connection_refused", $rest)
    };
}

const NEVER_SENT: &[Reply<'_>] = &[
    (503, ENVOY, reset!("reset reason: connection failure")),
    (503, "", reset!("reset reason: connection timeout")),
    (503, ENVOY, reset!("reset reason: overflow")),
    (503, "proxy-status: envoy; error=connection_limit_reached", reset!("reset reason: overflow")),
    (503, ENVOY, reset!("reset reason: remote connection failure, transport failure reason: x")),
    (503, ENVOY, "no healthy upstream"),
    (502, "l5d-proxy-error: endpoint 10.0.0.1:80: client error (Connect)", ""),
    (504, "l5d-proxy-error: logical service 10.0.0.1:80: service in fail-fast", ""),
    (403, "l5d-proxy-error: unauthorized request on route", ""),
    (503, "", "<html><body><h1>503</h1>\nNo server is available to handle this request.\n"),
    (503, "", "no available server\n"),
    (503, "server: kong/3.9.0", r#"{"message":"failure to get a peer from the ring-balancer"}"#),
    (503, "server: awselb/2.0", NGINX_503),
    (521, "server: cloudflare", "error code: 521"),
    (502, "proxy-status: inner; error=connection_refused, outer; received-status=502", ""),
    (502, nginx_report!("; bytes-received=0"), "a custom page"),
    (502, nginx_report!("\ngrpc-status: 14"), ""),
];

const LOST: &[Reply<'_>] = &[
    (503, ENVOY, reset!("reset reason: connection termination")),
    (503, RELAYED, reset!("reset reason: connection termination")),
    (503, "retry-after: 1", reset!("reset reason: remote reset")),
    (503, ENVOY, reset!("reset reason: remote refused stream reset")),
    (504, nginx_report!(""), "the provider timed out"),
    (502, nginx_report!(""), NGINX_502),
    (504, nginx_report!(", outer; received-status=504"), NGINX_504),
    (502, nginx_report!(", outer; received-status=502"), ""),
    (502, nginx_report!(""), r#"{"provider":"<center><h1>502 Bad Gateway</h1></center>"}"#),
    (504, nginx_report!("\ngrpc-status: 4\ncontent-type: application/json"), "{}"),
    (504, nginx_report!("\ngrpc-status: 4\ncontent-type: application/grpc"), ""),
    (503, ENVOY, reset!("reset reason: a reason from a later release")),
    (503, ENVOY, reset!("reset reason: local reset, transport failure reason: overflow")),
    (503, ENVOY, reset!("retried and the latest reset reason: remote connection failure")),
    (503, ENVOY, r#"{"message":"a custom local reply"}"#),
    (500, "l5d-proxy-error: unexpected error", ""),
    (502, "l5d-proxy-error: endpoint 10.0.0.1:80: connection reset", ""),
    (500, "", "<html><body><h1>500</h1>\nAn internal server error occurred.\n"),
    (500, "server: nginx", "<center><h1>500 Internal Server Error</h1></center>"),
    (502, "server: nginx", "<center><h1>502 Bad Gateway</h1></center>"),
    (499, "", "Client Closed Request"),
    (499, "server: Caddy", ""),
    (500, "", "Internal Server Error"),
    (500, "x-kong-response-latency: 1", r#"{"message":"An unexpected error occurred"}"#),
    (503, "apigw-requestid: a", r#"{"message":"Service Unavailable"}"#),
    (503, "server: Google Frontend", "Service Unavailable"),
    (503, "", "<h1>Error: Server Error</h1>"),
    (500, "server: cloudflare\ncf-error-type: 1101", ""),
    (522, "server: cloudflare", "error code: 522"),
    (503, "", r#"<iframe src="//www.herokucdn.com/error-pages/application-error.html">"#),
    (503, "proxy-status: a; error=destination_unavailable", ""),
    (504, "proxy-status: a; error=connection_timeout", ""),
    (503, "content-encoding: gzip", "cannot be read"),
    (503, "", "<h3>Guru Meditation:</h3>"),
    (503, "proxy-status: a; error=connection_terminated, b; error=connection_refused", ""),
    (503, "proxy-status: a; error=connection_terminated", "no healthy upstream"),
];

/// Replies that resemble a proxy's but may be the API's, or prove nothing.
const INCONCLUSIVE: &[Reply<'_>] = &[
    (503, RELAYED, "down for maintenance"),
    (503, RELAYED, "no healthy upstream"),
    (500, "proxy-status: envoy; error=connection_limit_reached", "the handler has failed"),
    (503, RELAYED, reset!("reset reason: connection failure")),
    (503, "", r#"{"error":"no healthy upstream"}"#),
    (500, RELAYED, reset!("reset reason: connection termination")),
    (503, "server: nginx", NGINX_503),
    (503, "server: awselb/2.0", "from a function"),
    (500, "server: cloudflare", "{}"),
    (500, "server: Google Frontend", "{}"),
    (500, "content-type: text/plain", "Internal Server Error"),
    (521, "", ""),
    (499, "", "token required"),
    (200, ENVOY, "no healthy upstream"),
    (409, "idempotency-problem: key-reused", ""),
];

fn text(settings: &str) -> String {
    format!("[[operation]]\nmatch = 'POST /x'\n{settings}")
}

/// Reads a policy as an active one, which may break rules that `policy apply` enforces.
pub(in crate::protocols) fn policy(settings: &str) -> Policy {
    Policy::parse_accepted(Path::new("policy.toml"), &text(settings)).unwrap().0
}

pub(in crate::protocols) fn rules(settings: &str, source: ResponseSource) -> EffectRules {
    let policy = policy(settings);
    policy.matching(&http::Method::POST, "/x").effect_rules(CallerKind::Verified, source)
}

pub(in crate::protocols) fn effect(rules: &EffectRules, reply: Reply<'_>) -> Effect {
    effect_if(rules, reply, false)
}

fn effect_if(rules: &EffectRules, (status, lines, body): Reply<'_>, is_late: bool) -> Effect {
    let lines = lines.lines().filter_map(|line| line.split_once(": "));
    let headers = &lines.map(|(name, it)| (name.parse().unwrap(), it.parse().unwrap())).collect();
    let response = ResponseParts::new(status, headers, Some(body.as_bytes()));
    rules.effect(&ResponseParts { is_late, ..response })
}

#[test]
fn proxy_replies_are_classified_by_whether_the_request_was_sent() {
    for (settings, source) in OPERATIONS.iter().flat_map(|it| [(it, Application), (it, Proxy)]) {
        let rules = rules(settings, source);
        // A payment's handler may have passed the page on.
        let proven = if (*settings, source) == (MONEY, Application) { Unknown } else { Release };
        for (reply, is_late) in NEVER_SENT.iter().flat_map(|it| [(*it, false), (*it, true)]) {
            assert_eq!(
                effect_if(&rules, reply, is_late),
                proven,
                "{settings} {source:?} {reply:?}"
            );
        }
        for reply in LOST {
            assert_eq!(effect(&rules, *reply), Unknown, "{settings} {source:?} {reply:?}");
        }
        for reply in INCONCLUSIVE {
            let expected = rules.effect_of_status(reply.0);
            assert_eq!(effect(&rules, *reply), expected, "{settings} {source:?} {reply:?}");
        }
    }
}

#[test]
fn lost_request_is_released_only_by_a_rule_with_idempotent_downstreams() {
    let (lost, rule) = (LOST[0], "store = { '503' = 'release' }");
    for (settings, expected) in [
        (rule.to_owned(), Unknown),
        (IDEMPOTENT.to_owned(), Unknown),
        (format!("{IDEMPOTENT}\n{rule}"), Release),
        (format!("{IDEMPOTENT}\n{rule}\n{MONEY}"), Release),
        (format!("{IDEMPOTENT}\n{rule}\n{NATURAL}"), Unknown),
        (format!("{IDEMPOTENT}\n{rule}\nforward = {{ key = 'derived' }}"), Unknown),
    ] {
        assert_eq!(effect(&rules(&settings, Application), lost), expected, "{settings}");
    }
}

#[test]
fn proof_does_not_override_a_stricter_rule_or_declaration_or_an_incomplete_body() {
    let strict = rules("store = { '503' = 'unknown' }", Application);
    assert_eq!(effect(&strict, NEVER_SENT[0]), Unknown);
    let rules = rules("", Application);
    for line in ["idempotency-outcome: final", "idempotency-outcome: unknown"] {
        assert_eq!(effect(&rules, (503, line, "no healthy upstream")), Unknown, "{line}");
    }
    let line = ("proxy-status".parse().unwrap(), "a; error=dns_error".parse().unwrap());
    let headers = &HeaderMap::from_iter([line]);
    let truncated = ResponseParts::new(502, headers, None);
    assert_eq!(rules.effect(&truncated), Unknown);
}

#[test]
fn money_and_proxies_never_release_a_server_error_without_proof() {
    let releasing = "store = { '408' = 'release', '503' = 'release', '5xx' = 'release' }";
    for settings in ["", WEBHOOK, NATURAL, releasing] {
        let money = rules(&format!("{settings}\n{MONEY}"), Application);
        let proxy = rules(settings, Proxy);
        for status in (500..=599).chain([408]) {
            assert_ne!(effect(&money, (status, "retry-after: 1", "")), Release, "{settings}");
            assert_ne!(money.effect_of_status(status), Release, "{settings} {status}");
            assert_eq!(proxy.effect_of_status(status), Unknown, "{settings} {status}");
        }
        for rules in [&money, &proxy] {
            assert_eq!(effect(rules, (503, "idempotency-outcome: retryable", "")), Release);
            assert_eq!(effect(rules, (500, "idempotency-outcome: retryable", "")), Release);
            assert_eq!(effect(rules, (429, "idempotency-outcome: retryable", "")), Release);
        }
        assert_eq!(effect(&proxy, (503, "retry-after: 1", "")), Release, "{settings}");
    }
}

#[test]
fn late_503_releases_only_with_proof_or_a_rule() {
    let rule = "store = { 503 = 'release' }";
    let grpc = "content-type: application/grpc\ngrpc-status: 14\ngrpc-retry-pushback-ms: 5";
    for (settings, source, reply, late) in [
        ("", Application, (503, "", ""), Unknown),
        ("", Application, (503, "retry-after: 1", ""), Unknown),
        ("", Proxy, (503, "retry-after: 1", ""), Unknown),
        ("", Application, (200, grpc, ""), Unknown),
        (WEBHOOK, Application, (503, "", ""), Unknown),
        (IDEMPOTENT, Application, (503, "", ""), Unknown),
        ("profile = 'stripe'", Application, (503, "stripe-should-retry: true", ""), Unknown),
        ("store = { 5xx = 'release' }", Application, (503, "", ""), Unknown),
        ("", Application, (503, "idempotency-outcome: retryable", ""), Release),
        ("", Application, (429, "", ""), Release),
        (rule, Application, (503, "", ""), Release),
        (rule, Proxy, (503, "retry-after: 1", ""), Release),
    ] {
        let rules = rules(settings, source);
        let effects = [false, true].map(|is_late| effect_if(&rules, reply, is_late));
        assert_eq!(effects, [Release, late], "{settings} {source:?} {reply:?}");
    }
}

#[test]
fn money_releases_a_429_only_with_proof_or_a_declaration() {
    let by_body = "store.release = { '/error' = 'slow down' }";
    let second_oncegate = "idempotency-problem: rate-limited; executed=no";
    for (settings, source, lines, body, expected) in [
        ("", Application, "", "", Unknown),
        ("", Application, "retry-after: 3", "", Unknown),
        ("", Proxy, "retry-after: 3", "", Unknown),
        ("", Application, "x-ratelimit-remaining: 0", "", Unknown),
        ("", Application, "ratelimit: limit=10, remaining=0, reset=5", "", Unknown),
        ("", Application, "grpc-retry-pushback-ms: 5", "", Unknown),
        ("profile = 'stripe'", Application, "stripe-should-retry: true", "", Unknown),
        (by_body, Application, "retry-after: 3", r#"{"error": "quota"}"#, Unknown),
        (by_body, Application, "", r#"{"error": "slow down"}"#, Release),
        ("store = { 429 = 'release' }", Application, "", "", Release),
        ("", Application, "idempotency-outcome: retryable", "", Release),
        ("", Application, second_oncegate, "", Release),
        ("", Proxy, "l5d-proxy-error: too many requests", "", Release),
    ] {
        let reply = (429, lines, body);
        let money = rules(&format!("{MONEY}\n{settings}"), source);
        assert_eq!(effect(&money, reply), expected, "{settings} {reply:?}");
        assert_eq!(effect(&rules(settings, source), reply), Release, "{settings} {reply:?}");
    }
}

#[test]
fn late_denial_of_a_payment_releases_only_with_proof_or_a_declaration() {
    use CallerKind::{Named, Verified};
    let by_body = "store.release = { '' = 'expired' }";
    for (settings, caller, reply, late) in [
        ("", Verified, (401, "", ""), Unknown),
        ("", Named, (403, "", ""), Unknown),
        (NATURAL, Verified, (403, "", ""), Unknown),
        ("profile = 'stripe'", Verified, (403, "stripe-should-retry: true", ""), Unknown),
        (by_body, Named, (401, "", "other"), Unknown),
        (by_body, Named, (401, "", "expired"), Release),
        ("store = { 401 = 'release' }", Named, (401, "", ""), Release),
        ("store = { 403 = 'release' }", Named, (403, "", ""), Release),
        ("store = { 4xx = 'release' }", Named, (403, "", ""), Release),
        ("store = { 4xx = 'release' }", Verified, (403, "", ""), Release),
        ("", Named, (401, "idempotency-outcome: retryable", ""), Release),
        ("", Named, (401, "idempotency-problem: unauthenticated; executed=no", ""), Release),
        (NATURAL, Verified, (402, "", ""), Release),
    ] {
        for (money, late) in [(MONEY, late), ("", Release)] {
            let policy = policy(&format!("{money}\n{settings}"));
            let route = policy.matching(&http::Method::POST, "/x");
            let rules = route.effect_rules(caller, Application);
            let effects = [false, true].map(|is_late| effect_if(&rules, reply, is_late));
            assert_eq!(effects, [Release, late], "{money} {settings} {caller:?} {reply:?}");
        }
    }
    assert_eq!(effect_if(&rules(MONEY, Application), (403, "", ""), true), Store);
}

#[test]
fn retry_header_of_a_provider_releases_no_server_error_of_a_payment() {
    for (profile, line) in
        [("stripe", "stripe-should-retry: true"), ("adyen", "transient-error: true")]
    {
        let ordinary = rules(&format!("profile = '{profile}'"), Application);
        let money = rules(&format!("profile = '{profile}'\n{MONEY}"), Application);
        assert_eq!(effect(&ordinary, (500, line, "")), Release);
        assert_eq!(effect(&money, (500, line, "")), Unknown);
        assert_eq!(effect(&money, (409, line, "")), Release);
    }
}

#[test]
fn final_response_never_releases_its_key() {
    let releasing = "profile = 'webhook'\nstore = { 500 = 'release' }";
    for settings in OPERATIONS.into_iter().chain([releasing, IDEMPOTENT]) {
        let rules = rules(settings, Application);
        for status in 200..=599 {
            let effect = effect(&rules, (status, "idempotency-outcome: final\nretry-after: 1", ""));
            assert_ne!(effect, Release, "{settings} {status}");
        }
    }
}

#[test]
fn request_that_the_edge_is_to_run_elsewhere_is_released() {
    let (header, json) =
        ("fly-replay: region=ams", "content-type: application/vnd.fly.replay+json");
    for settings in OPERATIONS.into_iter().chain(["profile = 'graphql'"]) {
        let rules = rules(settings, Application);
        for reply in [(200, header, ""), (409, header, ""), (307, header, ""), (200, json, "{}")] {
            assert_eq!(effect(&rules, reply), Release, "{settings} {reply:?}");
        }
        let declared = format!("{header}\nidempotency-outcome: final");
        assert_eq!(effect(&rules, (200, &declared, "")), Store, "{settings}");
    }
}

#[test]
fn new_webhook_must_say_what_a_500_means_and_a_stored_one_blocks() {
    let (file, silent) = (Path::new("p"), text(WEBHOOK));
    assert_eq!(Policy::parse(file, &silent).unwrap_err().findings[0].rule, "webhook-failure");
    assert_eq!(Policy::parse_at_startup(file, &silent).unwrap().1[0].rule, "webhook-failure");
    assert_eq!(rules(WEBHOOK, Application).effect_of_status(500), Unknown);

    for (settings, expected) in [
        ("store = { 500 = 'unknown' }", Unknown),
        ("store = { 500 = 'release' }", Release),
        ("store = { 5xx = 'release' }", Release),
        ("[defaults]\nstore = { 500 = 'unknown' }", Unknown),
        (MONEY, Unknown),
        (&format!("on_unknown = 'takeover'\n{IDEMPOTENT}"), Unknown),
    ] {
        let settings = format!("{WEBHOOK}\n{settings}");
        assert_eq!(Policy::parse(file, &text(&settings)).unwrap().1, [], "{settings}");
        assert_eq!(rules(&settings, Application).effect_of_status(500), expected, "{settings}");
    }
}

#[test]
fn money_with_a_released_503_is_rejected_but_still_loads() {
    let (file, text) = (Path::new("p"), text("money = true\nstore = { '503' = 'release' }"));
    assert_eq!(Policy::parse(file, &text).unwrap_err().findings[0].rule, "money-released");
    assert_eq!(Policy::parse_accepted(file, &text).unwrap().1[0].rule, "money-released");
}

#[test]
fn problems_of_another_oncegate_are_classified_by_execution() {
    let derived = "forward = { key = 'derived' }";
    for (code, errors) in Code::ALL.iter().flat_map(|code| ErrorBody::ALL.map(|it| (*code, it))) {
        let response = Style { errors, ..Style::DEFAULT }.render(Problem::new(code, ""));
        let (status, headers) = (response.status().as_u16(), response.headers());
        for settings in OPERATIONS.into_iter().chain([derived]) {
            let keeps_key = ![NATURAL, derived].contains(&settings);
            let expected = match code.executed() {
                Executed::No => Release,
                Executed::Yes if ![NATURAL, WEBHOOK].contains(&settings) => Store,
                Executed::Unknown if code == Code::KeyInProgress && keeps_key => Release,
                Executed::Yes | Executed::Unknown => Unknown,
            };
            let first = ResponseParts::new(status, headers, Some(&[]));
            let rules = rules(settings, Application);
            assert_eq!(rules.effect(&first), expected, "{code:?} {errors:?} {settings}");
            assert_ne!(rules.effect(&ResponseParts { attempt_no: 2, ..first }), Release);
        }
    }
}

#[test]
fn problem_body_without_its_header_can_block_a_key_but_not_release_it() {
    let (rules, json) = (rules("", Application), "content-type: application/problem+json");
    for (code, expected) in [(Code::KeyInProgress, Unknown), (Code::KeyReused, Store)] {
        let body = String::from_utf8(Problem::new(code, "").document()).unwrap();
        assert_eq!(effect(&rules, (code.status().as_u16(), json, &body)), expected);
    }
    assert_eq!(effect(&rules, (409, json, r#"{"type":"/problems/sold-out"}"#)), Store);
}

#[test]
fn published_terms_show_the_rules_that_take_effect() {
    use serde_json::json;
    let replay = |settings: &str, answers_from| {
        let size = bytesize::ByteSize::mib(1);
        let limits = Limits { max_request_body: size, max_keyed_body: size, answers_from };
        let terms = PublishedTerms::of(&policy(settings), Some(limits)).to_json();
        terms["operations"][0]["replay"].clone()
    };
    assert_eq!(replay("", Application)["store"], json!({}));
    let of_money = json!({ "308": "store", "429": "unknown", "503": "unknown" });
    assert_eq!(replay(MONEY, Application)["store"], of_money);
    assert_eq!(replay(WEBHOOK, Application)["store"]["5xx"], "unknown");
    let released = format!("{WEBHOOK}\nstore = {{ 500 = 'release' }}");
    assert_eq!(replay(&released, Application)["store"]["500"], "release");
    assert_eq!(replay(&released, Proxy)["store"].get("500"), None);
    assert_eq!(replay("", Application).get("store_unverified"), None);
    let anonymous = replay("tenant = 'public'", Application);
    assert_eq!(anonymous["store_unverified"], json!({ "403": "release" }));
}

/// The reconciler's configuration accepts any 2xx as the response to store.
#[test]
fn every_success_can_be_stored_by_an_operator_or_the_reconciler() {
    for settings in OPERATIONS.into_iter().chain(["store = { '2xx' = 'unknown' }"]) {
        let policy = policy(settings);
        let route = policy.matching(&http::Method::POST, "/x");
        assert!((200..300).all(|status| route.can_store(status)), "{settings}");
    }
}

#[test]
fn body_rules_decide_responses_that_declare_no_outcome() {
    let settings = "[operation.store]\nunknown = { '/partial' = true }\nrelease = [\
                    { '/status' = ['RETRY', 7], '/id' = { exists = false } }, { '' = 'fail' }]";
    let rules = rules(settings, Application);
    for (reply, expected) in [
        ((200, "", r#"{"status": "RETRY"}"#), Release),
        ((400, "", r#"{"status": 7}"#), Release),
        ((200, "", "\u{feff}fail\r\n"), Release),
        ((200, "", r#""fail""#), Release),
        ((200, "", r#"{"status": "RETRY", "id": 1}"#), Store),
        ((200, "", "did not fail"), Store),
        ((204, "", ""), Store),
        ((200, "idempotency-outcome: final", "fail"), Store),
        ((200, "", r#"{"status": "RETRY", "partial": true}"#), Unknown),
        ((429, "", r#"{"partial": true}"#), Unknown),
        ((200, "", r#"{"status": "RETRY", "status": "SUCCESS"}"#), Unknown),
        ((200, "content-encoding: gzip", "fail"), Unknown),
        ((502, "", "fail"), Unknown),
    ] {
        assert_eq!(effect(&rules, reply), expected, "{reply:?}");
    }
    let headers = &HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static("zstd"))]);
    let compressed = zstd::encode_all(&b"fail"[..], 1).unwrap();
    for (body, expected) in [(Some(&compressed[..]), Release), (None, Unknown)] {
        assert_eq!(rules.effect(&ResponseParts::new(200, headers, body)), expected);
    }
    let terms = PublishedTerms::of(&policy(settings), None).to_json();
    assert_eq!(terms["operations"][0]["replay"]["store_by_body"]["release"][1][""][0], "fail");
}

#[test]
fn negated_body_rule_needs_a_value_that_is_not_listed() {
    let [whole, member] =
        ["''", "'/status'"].map(|pointer| format!("store.release.{pointer} = {{ not = 'ok' }}"));
    for (settings, body, expected) in [
        (&whole, "ok\n", Store),
        (&whole, r#""ok""#, Store),
        (&whole, "not ok", Release),
        (&whole, "", Release),
        (&member, r#"{"status": "ok"}"#, Store),
        (&member, r#"{"status": null}"#, Store),
        (&member, "{}", Store),
        (&member, "done", Store),
        (&member, r#"{"status": "later"}"#, Release),
    ] {
        assert_eq!(effect(&rules(settings, Application), (200, "", body)), expected, "{body}");
    }
    let terms = PublishedTerms::of(&policy(&whole), None).to_json();
    assert_eq!(terms["operations"][0]["replay"]["store_by_body"]["release"][0][""]["not"][0], "ok");
}

#[test]
fn invalid_body_rules_and_echoed_headers_are_explained() {
    for (settings, expected) in [
        ("store.release = 'fail'", "must be conditions"),
        ("store.release = {}", "must be conditions"),
        ("store.unknown = []", "must be conditions"),
        ("store.release = { status = 'RETRY' }", "JSON pointer"),
        ("store.release = { '/id' = '{key}' }", "placeholder"),
        ("store.release = { '/id' = { exists = false } }", "does not prove"),
        ("store.release = { '/id' = { not = { exists = true } } }", "needs a value"),
        ("echo_headers = ['Set-Cookie']", "cannot be echoed"),
        ("echo_headers = ['Authorization']", "cannot be echoed"),
        ("echo_headers = ['Location']", "cannot be echoed"),
        ("echo_headers = ['x-*']", "cannot be echoed"),
    ] {
        let error = Policy::parse(Path::new("p"), &text(settings)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
