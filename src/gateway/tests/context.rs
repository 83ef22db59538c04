//! Tests requests that have one key and one body, and differ only in their headers.

use serde_json::Value;

use super::API_KEY;
use super::authentication::{TRUSTED, unnamed_proxy};
use super::callers::{
    ALICE, EXECUTED, REPLAYED, REUSED, UNAUTHENTICATED, approve, expect, forward, jwt, key_set,
    passthrough, post, reply, start,
};
use super::client::Served;
use super::stub::Stub;
use crate::auth::tenant::issuer::{Key, claims, with};
use crate::config::Policy;
use crate::service::naming::ClusterPolicy;

const BODY: &str = r#"{"amount":1}"#;

/// What changes between the attempts of real clients, and means nothing to an API.
const NOISE: &str = "x-request-id: 2\r\ntraceparent: 2\r\nx-stainless-retry-count: 1\r\n\
    x-forwarded-for: 192.0.2.2\r\ncf-ray: 2\r\nx-amz-date: 2\r\ncookie: AWSALB=2";

/// What may change too, once a request has a known credential.
const MORE_NOISE: &str = "user-agent: 2\r\nx-csrf-token: 2\r\nx-signature: 2\r\nx-keyboard: 2\r\n\
    cookie: _hjSession_1=2; csrftoken=2; theme=2";

fn rotating_by_cookie() -> &'static str {
    "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\nfrom = ['cookie:sid']\n"
}

async fn refusal(served: &Served, headers: &str) -> Value {
    let got = post(served, headers, BODY).await;
    assert_eq!(got.problem(), (422, "key-reused".into()), "{headers}");
    let problem: Value = serde_json::from_slice(&got.body).unwrap();
    assert_eq!(problem["executed"], "unknown");
    problem
}

fn token(subject: &str, expiry: u64) -> String {
    let claims = with(with(claims(), "exp", expiry.into()), "sub", subject.into());
    format!("authorization: Bearer {}", Key::ec().sign(Some("k"), &claims))
}

#[tokio::test]
async fn other_credential_account_or_dry_run_is_refused_by_name() {
    for (header, setting, cause) in [
        ("x-api-key", "from", "other-credential"),
        ("x-user-id", "from", "other-context"),
        ("stripe-account", "scope_by", "other-context"),
        ("x-workspace", "scope_by", "other-context"),
        ("x-merchant-id", "scope_by", "other-context"),
        ("x-redmine-switch-user", "scope_by", "other-context"),
        ("precognition", "scope_by", "other-context"),
        ("x-up-validate", "scope_by", "other-context"),
        ("x-dry-run", "scope_by", "other-context"),
    ] {
        for mode in ["stable", "rotating", "mixed"] {
            let (served, api) = start(&passthrough(mode)).await;
            let first = format!("{ALICE}\r\n{header}: 1");
            expect(&served, &[(&first, EXECUTED)]).await;

            for other in [format!("{ALICE}\r\n{header}: 2"), ALICE.to_owned()] {
                let problem = refusal(&served, &other).await;
                let detail = problem["detail"].as_str().unwrap();
                assert!(detail.contains(header) && detail.contains(setting), "{detail}");
                assert_eq!(problem["cause"], cause);
                assert_eq!(problem["context"][0], format!("header:{header}"));
            }
            expect(&served, &[(&format!("{first}\r\n{NOISE}\r\n{MORE_NOISE}"), REPLAYED)]).await;
            assert_eq!(api.seen().len(), 1);
        }
    }
}

#[tokio::test]
async fn session_cookie_is_compared_beside_a_shared_password_or_api_key() {
    let staging = "authorization: Basic c3RhZ2luZzpwdw==";
    let listed = &format!("authorization: Bearer {API_KEY}");
    for (mode, shared, cookie) in [
        ("stable", staging, "PHPSESSID"),
        ("rotating", staging, "laravel_session"),
        ("mixed", staging, "sid"),
        ("stable", listed, "sessionid"),
    ] {
        let (served, _api) = start(&passthrough(mode)).await;
        let [alice, bob] = [1, 2].map(|user| format!("{shared}\r\ncookie: {cookie}={user}"));
        expect(&served, &[(&alice, EXECUTED), (shared, REUSED), (&alice, REPLAYED)]).await;
        assert_eq!(refusal(&served, &bob).await["context"][0], format!("cookie:{cookie}"));
    }
}

#[tokio::test]
async fn api_key_may_come_in_either_header() {
    let (served, _api) = start("").await;
    let headers = [format!("authorization: Bearer {API_KEY}"), format!("x-api-key: {API_KEY}")];
    expect(&served, &[(&headers[0], EXECUTED), (&headers[1], REPLAYED)]).await;
}

#[tokio::test]
async fn identified_user_may_refresh_credentials_but_not_change_accounts() {
    let issuer = Stub::always(key_set("k")).await;
    let endpoint = Stub::always(approve("alice")).await;
    for policy in [jwt(&issuer), forward(&endpoint, "")] {
        let (served, _api) = start(&policy).await;
        let attempt = |number: u64, account: &str| {
            let secrets = format!("x-session-token: {number}\r\ncookie: sessionid={number}");
            format!("{}\r\n{secrets}\r\nx-workspace: {account}", token("alice", u64::MAX - number))
        };
        let steps = [(attempt(1, "a"), EXECUTED), (attempt(2, "a"), REPLAYED)];
        expect(&served, &steps.each_ref().map(|(headers, outcome)| (&**headers, *outcome))).await;
        refusal(&served, &attempt(2, "b")).await;
    }
}

#[tokio::test]
async fn other_subject_is_refused_unless_the_policy_sets_isolate() {
    let issuer = Stub::always(key_set("k")).await;
    let [alice, bob] = ["alice", "bob"].map(|subject| token(subject, u64::MAX));
    for (setting, outcome) in
        [("", REUSED), ("isolate = 'tenant'", REPLAYED), ("isolate = 'credential'", EXECUTED)]
    {
        let (served, _api) = start(&format!("{}[defaults]\n{setting}", jwt(&issuer))).await;
        expect(&served, &[(&alice, EXECUTED), (&bob, outcome), (&alice, REPLAYED)]).await;
    }
}

#[tokio::test]
async fn users_of_a_proxy_that_names_none_share_responses_only_if_the_policy_says_so() {
    let unnamed = unnamed_proxy();
    let file = std::path::Path::new("policy.toml");
    let refused = Policy::parse(file, unnamed).unwrap_err().to_string();
    assert!(refused.contains("unnamed-users") && refused.contains("caller_header"), "{refused}");

    let [alice, bob] = ["alice", "bob"]
        .map(|user| format!("x-tenant: a\r\nx-gateway-secret: hello\r\nauthorization: {user}"));
    let (served, api) = start(TRUSTED).await;
    expect(&served, &[(&alice, EXECUTED), (&bob, REPLAYED)]).await;

    let stored = ClusterPolicy::from(Policy::parse_accepted(file, unnamed).unwrap().0);
    let served = Served::under(stored, &api).await;
    expect(&served, &[(&alice, EXECUTED), (&bob, REUSED), (&alice, REPLAYED)]).await;
}

#[tokio::test]
async fn ignored_parts_may_differ_before_and_after_a_change_of_the_policy() {
    let ignoring = passthrough("stable")
        + "[defaults]\nfingerprint.ignore = ['header:X-Workspace', 'cookie:session', 'host']";
    let attempt = |number: u8| {
        let host = format!("x-forwarded-host: {number}.example");
        format!("{ALICE}\r\nx-workspace: {number}\r\ncookie: session={number}\r\n{host}")
    };

    let comparing = passthrough("stable");
    for (before, after) in
        [(&ignoring, &ignoring), (&ignoring, &comparing), (&comparing, &ignoring)]
    {
        let (first, api) = start(before).await;
        let second = Served::requesting(first.backend.clone(), api.address, after).await;
        expect(&first, &[(&attempt(1), EXECUTED)]).await;
        expect(&second, &[(&attempt(2), REPLAYED), (ALICE, REPLAYED)]).await;
        refusal(&second, &format!("{}\r\nx-tenant: b", attempt(1))).await;
    }
}

#[tokio::test]
async fn host_names_are_compared_but_not_the_ways_to_a_node() {
    let (served, _api) = start(&passthrough("stable")).await;
    let via = |host: &str| format!("{ALICE}\r\nx-forwarded-host: {host}");
    expect(&served, &[(&via("acme.shop.example"), EXECUTED)]).await;

    let machine = crate::service::details::machine_name();
    for host in ["ACME.shop.example.:8443", "192.0.2.1:80", "[::1]:80", "localhost:1", machine] {
        expect(&served, &[(&via(host), REPLAYED)]).await;
    }
    let problem = refusal(&served, &via("globex.shop.example")).await;
    assert!(problem["detail"].as_str().unwrap().contains(r#"scope_by = ["host"]"#), "{problem}");
}

#[tokio::test]
async fn webhook_is_exempt() {
    let policy = "[[operation]]\nmatch = 'POST /orders'\nprofile = 'webhook'\ntenant = 'hooks'\n\
        headers = ['Idempotency-Key']\nstore = { '500' = 'unknown' }";
    let (served, _api) = start(policy).await;
    let steps =
        [("x-token: 1\r\nx-account: 1", EXECUTED), ("x-token: 2\r\nx-account: 2", REPLAYED)];
    expect(&served, &steps).await;
}

#[tokio::test]
async fn anonymous_request_runs_once_and_is_replayed_only_if_every_header_matches() {
    let (served, api) = start(rotating_by_cookie()).await;
    let first = "x-gitlab-token: a\r\nx-door: 1\r\ncookie: basket=1";
    expect(&served, &[(first, EXECUTED), (&format!("{first}\r\n{NOISE}"), REPLAYED)]).await;

    for other in [
        first.replace("token: a", "token: b"),
        first.replace("door: 1", "door: 2"),
        first.replace("x-door: 1\r\n", ""),
        first.replace("basket=1", "basket=2"),
        format!("{first}\r\nx-forwarded-user: bob"),
        format!("{first}\r\nx-request-time: 2"),
        format!("{first}; sid=1"),
    ] {
        refusal(&served, &other).await;
    }
    assert_eq!(api.seen().len(), 1);
}

#[tokio::test]
async fn anonymous_request_with_very_many_headers_is_still_compared_in_full() {
    let (served, _api) = start(rotating_by_cookie()).await;
    let lines = Vec::from_iter((100..190).map(|number| format!("x-{}{number}: 1", "n".repeat(70))));
    let first = lines.join("\r\n");
    expect(&served, &[(&first, EXECUTED), (&first, REPLAYED)]).await;
    for number in ["100", "189"] {
        refusal(&served, &first.replace(&format!("{number}: 1"), &format!("{number}: 2"))).await;
    }
}

#[tokio::test]
async fn route_with_a_tenant_compares_only_the_table() {
    let policy = format!("{}[defaults]\ntenant = 'app'", rotating_by_cookie());
    let (served, _api) = start(&policy).await;
    let steps = [
        ("x-gitlab-token: a\r\nx-door: 1", EXECUTED),
        ("x-gitlab-token: a\r\nx-door: 2\r\ncookie: basket=2", REPLAYED),
        ("x-gitlab-token: b\r\nx-door: 1", REUSED),
    ];
    expect(&served, &steps).await;
}

#[tokio::test]
async fn released_key_runs_with_any_context() {
    let api = Stub::scripted([reply(401, "", ""), reply(201, "", "ok")]).await;
    let served = Served::new(&api, rotating_by_cookie()).await;
    let steps = [("x-token: old", UNAUTHENTICATED), ("x-token: new", EXECUTED)];
    expect(&served, &steps).await;
    expect(&served, &[("x-token: new", REPLAYED), ("x-token: old", REUSED)]).await;
}

#[tokio::test]
async fn record_from_before_the_upgrade_replays_in_any_context() {
    let (served, _api) = start(&passthrough("rotating")).await;
    served.backend.set_feature_version(17);
    expect(&served, &[(&format!("{ALICE}\r\nx-workspace: a"), EXECUTED)]).await;
    // An older member would replay its response to anyone.
    expect(&served, &[("x-door: 1", (503, false))]).await;

    served.backend.set_feature_version(18);
    expect(&served, &[(&format!("{ALICE}\r\nx-workspace: b"), REPLAYED)]).await;
}

#[tokio::test]
async fn anonymous_request_is_refused_where_its_retry_with_a_jwt_would_have_other_keys() {
    let issuer = Stub::always(key_set("k")).await;
    let user = token("alice", u64::MAX);
    for (tenant, setting, outcomes) in [
        ("fixed", "", [EXECUTED, REUSED]),
        ("fixed", "isolate = 'credential'", [UNAUTHENTICATED, EXECUTED]),
        ("app", "", [UNAUTHENTICATED, EXECUTED]),
    ] {
        let rotating = rotating_by_cookie().replace("app", tenant);
        let (served, _api) =
            start(&format!("{}{rotating}[defaults]\n{setting}", jwt(&issuer))).await;
        expect(&served, &[("x-door: 1", outcomes[0]), (&user, outcomes[1])]).await;
    }
}

#[tokio::test]
async fn retry_is_replayed_after_the_policy_has_begun_to_read_one_of_its_headers() {
    let (first, api) = start(TRUSTED).await;
    let naming = TRUSTED.replace("secret_header", "caller_header = 'X-User'\nsecret_header");
    let second = Served::requesting(first.backend.clone(), api.address, &naming).await;
    let headers = "x-tenant: a\r\nx-gateway-secret: hello\r\nx-user: alice";
    expect(&first, &[(headers, EXECUTED)]).await;
    expect(&second, &[(headers, REPLAYED)]).await;
}
