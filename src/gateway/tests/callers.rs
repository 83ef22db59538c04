//! Tests which callers share keys under each authentication method.

use std::sync::Arc;

use tokio::sync::Notify;

use super::API_KEY;
use super::authentication::naming_proxy;
use super::client::{Got, Served};
use super::stub::{Step, Stub};
use crate::auth::tenant::Use;
use crate::auth::tenant::issuer::{AUDIENCE, ISSUER, Key, claims, jwks, with};

pub(super) const ALICE: &str = "authorization: Token alice";
const BOB: &str = "authorization: Token bob";
const NOBODY: &str = "cookie: theme=dark; sid=";

/// A status, and whether the response is a replay.
pub(super) type Outcome = (u16, bool);
pub(super) const EXECUTED: Outcome = (201, false);
pub(super) const REPLAYED: Outcome = (201, true);
pub(super) const UNAUTHENTICATED: Outcome = (401, false);
pub(super) const REUSED: Outcome = (422, false);
const UNAVAILABLE: Outcome = (503, false);

pub(super) fn reply(status: u16, headers: &str, body: &str) -> Vec<Step> {
    let length = body.len();
    let text = format!("HTTP/1.1 {status} X\r\n{headers}content-length: {length}\r\n\r\n{body}");
    vec![Step::Write(text.into())]
}

pub(super) async fn start(policy: &str) -> (Served, Stub) {
    let api = Stub::always(reply(201, "", "ok")).await;
    (Served::new(&api, policy).await, api)
}

pub(super) async fn post(served: &Served, headers: &str, body: &str) -> Got {
    served
        .send_request(&format!("POST /orders HTTP/1.1\r\nidempotency-key: k\r\n{headers}"), body)
        .await
}

/// Sends the same key and body with each set of headers.
pub(super) async fn expect(served: &Served, steps: &[(&str, Outcome)]) {
    for (step, (headers, expected)) in steps.iter().enumerate() {
        let got = post(served, headers, r#"{"amount":1}"#).await;
        assert_eq!((got.status(), got.is_replay()), *expected, "step {step}: {headers}");
    }
}

pub(super) fn passthrough(credentials: &str) -> String {
    format!(
        "[auth.passthrough]\ntenant = 'acme'\ncredentials = '{credentials}'\n\
         from = ['header:Authorization', 'cookie:sid']\n"
    )
}

pub(super) fn forward(auth: &Stub, more: &str) -> String {
    format!(
        "[auth.forward]\nurl = 'http://{}/auth'\ntenant_header = 'X-Org'\n\
         caller_header = 'X-User'\nfrom = ['header:Authorization', 'cookie:sid']\n{more}\n",
        auth.address
    )
}

pub(super) fn approve(user: &str) -> Vec<Step> {
    reply(200, &format!("x-org: unlisted\r\nx-user: {user}\r\n"), "")
}

pub(super) fn jwt(issuer: &Stub) -> String {
    format!(
        "[auth.jwt]\nissuer = '{ISSUER}'\naudience = '{AUDIENCE}'\ntenant = 'fixed'\n\
         jwks_url = 'http://{}/keys'\n",
        issuer.address
    )
}

pub(super) fn key_set(kid: &str) -> Vec<Step> {
    reply(200, "", &format!("\u{feff}{}", jwks(&[Key::ec().jwk(kid)])))
}

fn bearer(kid: &str, issuer: &str, expiry: u64) -> String {
    let claims = with(with(claims(), "exp", expiry.into()), "iss", issuer.into());
    format!("authorization: Bearer {}", Key::ec().sign(Some(kid), &claims))
}

#[tokio::test]
async fn each_stable_credential_has_its_own_key_space() {
    let (served, api) = start(&passthrough("stable")).await;
    let steps = [
        (ALICE, EXECUTED),
        (BOB, EXECUTED),
        (ALICE, REPLAYED),
        (NOBODY, UNAUTHENTICATED),
        ("authorization:", UNAUTHENTICATED),
        ("cookie: xsid=1; SID=1", UNAUTHENTICATED),
        ("cookie: sid=1; theme=dark", EXECUTED),
        ("cookie: theme=light\r\ncookie: sid=1", REPLAYED),
        ("cookie: sid=1; sid=2", EXECUTED),
        ("cookie: sid=2; sid=1", EXECUTED),
        ("authorization: Basic shared\r\ncookie: sid=1", EXECUTED),
        ("authorization: Basic shared\r\ncookie: sid=2", EXECUTED),
        (&format!("authorization: Bearer {API_KEY}"), EXECUTED),
    ];
    expect(&served, &steps).await;
    assert_eq!(api.seen()[0].one("authorization"), Some("Token alice"));
}

#[tokio::test]
async fn retry_with_another_credential_is_never_reported_as_not_executed() {
    let verified = format!("authorization: Bearer {API_KEY}");
    let callers = [ALICE, BOB, "cookie: sid=1", NOBODY, &verified];
    for errors in ["problem+json", "stripe", "adyen", "paypal"] {
        let defaults = format!("[defaults]\ntenant = 'acme'\nerror_body = '{errors}'");
        for first in callers {
            let (served, api) = start(&(passthrough("rotating") + &defaults)).await;
            assert_eq!(post(&served, first, "pay").await.status(), 201);
            for retry in callers.into_iter().filter(|retry| *retry != first) {
                let got = post(&served, retry, "pay").await;
                let expected = Some("key-reused; retryable=?0; executed=unknown");
                assert_eq!(got.one("idempotency-problem"), expected, "{first}, then {retry}");
                assert!(!String::from_utf8_lossy(&got.body).contains("not executed"));
            }
            assert_eq!(api.seen().len(), 1);
        }
    }
}

#[tokio::test]
async fn a_denial_releases_the_key_only_if_the_api_authenticates() {
    let api = Stub::scripted([401, 403, 403].map(|status| reply(status, "", ""))).await;
    let served = Served::new(&api, &passthrough("rotating")).await;
    let verified = format!("authorization: Bearer {API_KEY}");
    expect(&served, &[(BOB, UNAUTHENTICATED), (ALICE, (403, false))]).await;
    expect(&served, &[(&verified, (403, false)), (&verified, (403, true))]).await;
}

#[tokio::test]
async fn anonymous_callers_never_receive_an_identified_callers_response() {
    let open = "[[operation]]\nmatch = 'POST /orders'\ntenant = 'acme'\n";
    let (served, _api) = start(&(passthrough("stable") + open)).await;
    let steps = [(ALICE, EXECUTED), (NOBODY, EXECUTED), (NOBODY, REPLAYED), (BOB, EXECUTED)];
    expect(&served, &steps).await;

    let (served, _api) = start(open).await;
    let verified = format!("authorization: Bearer {API_KEY}");
    expect(&served, &[(&verified, EXECUTED), (NOBODY, REUSED), (ALICE, UNAUTHENTICATED)]).await;
}

#[tokio::test]
async fn retry_of_a_guest_who_has_gained_a_cookie_does_not_run() {
    const GUESTS: &str = "[[operation]]\nmatch = 'POST /orders'\ntenant = 'guests'\n";
    const SESSION: &str = "cookie: sid=1";
    let endpoint = Stub::always(approve("alice")).await;
    let modes = ["stable", "mixed", "rotating"].map(passthrough);
    for auth in modes.into_iter().chain([forward(&endpoint, "timeout = '30s'")]) {
        let policy = auth + GUESTS;
        let (served, api) = start(&policy).await;
        expect(&served, &[(NOBODY, EXECUTED), (SESSION, REUSED), (NOBODY, REPLAYED)]).await;
        assert_eq!(api.seen().len(), 1);

        // A guest cannot take a user's replay away.
        let (served, _api) = start(&policy).await;
        expect(&served, &[(SESSION, EXECUTED), (NOBODY, EXECUTED), (SESSION, REPLAYED)]).await;
    }
}

#[tokio::test]
async fn forward_auth_names_the_caller_and_stops_replays_after_revocation() {
    let denied = reply(401, "www-authenticate: Token\r\n", "");
    let replies = [approve("alice"), approve("alice"), approve("bob"), reply(403, "", ""), denied];
    let auth = Stub::scripted(replies).await;
    let (served, _api) = start(&forward(&auth, "cache = '0s'\ntimeout = '30s'")).await;
    let session = "cookie: theme=dark; sid=1\r\nx-user: bob\r\nx-original-uri: /other";
    let token = &format!("{ALICE}\r\nx-user: bob");
    expect(&served, &[(token, EXECUTED), (session, REPLAYED), (BOB, EXECUTED)]).await;
    expect(&served, &[(NOBODY, UNAUTHENTICATED), (BOB, (403, false))]).await;
    let revoked = post(&served, ALICE, "{}").await;
    assert_eq!((revoked.status(), revoked.one("www-authenticate")), (401, Some("Token")));

    let request = &auth.seen()[1];
    assert!(request.head.starts_with("GET /auth ") && request.body.is_empty());
    let sent = ["cookie", "x-original-uri", "x-user"].map(|name| request.one(name));
    assert_eq!(sent, [Some("sid=1"), Some("/orders"), None]);
}

#[tokio::test]
async fn forward_auth_receives_the_scheme_address_and_url() {
    let auth = Stub::always(approve("alice")).await;
    let (served, _api) = start(&forward(&auth, "cache = '0s'\ntimeout = '30s'")).await;
    for (lines, scheme, addresses) in [
        ("x-original-url: http://other/", "http", "127.0.0.1"),
        ("x-forwarded-proto: http://other/?", "http", "127.0.0.1"),
        ("x-forwarded-proto: HTTPS\r\nx-forwarded-for: 192.0.2.1", "https", "192.0.2.1, 127.0.0.1"),
    ] {
        assert_eq!(post(&served, &format!("{ALICE}\r\n{lines}"), "{}").await.status(), 201);
        let request = auth.seen().pop().unwrap();
        let url = format!("{scheme}://{}/orders", request.one("x-forwarded-host").unwrap());
        let sent = ["x-forwarded-proto", "x-forwarded-for", "x-original-url"];
        assert_eq!(sent.map(|name| request.one(name).unwrap()), [scheme, addresses, &url]);
    }
}

#[tokio::test]
async fn forward_auth_caches_approvals_by_credential_and_route() {
    let auth = Stub::scripted([reply(401, "", ""), approve("alice"), reply(401, "", "")]).await;
    let (served, _api) = start(&forward(&auth, "cache = '5m'\ntimeout = '30s'")).await;
    expect(&served, &[(ALICE, UNAUTHENTICATED), (ALICE, EXECUTED), (ALICE, REPLAYED)]).await;
    expect(&served, &[(BOB, UNAUTHENTICATED)]).await;
    let other_route = format!("POST /refunds HTTP/1.1\r\nidempotency-key: k\r\n{ALICE}");
    assert_eq!(served.send_request(&other_route, "").await.status(), 401);
}

#[tokio::test]
async fn money_route_claims_its_key_under_a_fresh_identity() {
    // The session switches accounts between two payments.
    let auth = Stub::scripted([approve("personal"), approve("work"), approve("work")]).await;
    let policy = forward(&auth, "cache = '5m'\ntimeout = '30s'") + "\n[defaults]\nmoney = true";
    let (served, _api) = start(&policy).await;
    expect(&served, &[(ALICE, EXECUTED), (ALICE, EXECUTED), (ALICE, REPLAYED)]).await;
}

#[tokio::test]
async fn forward_auth_fails_closed() {
    for failure in [
        reply(500, "x-org: a\r\nx-user: a\r\n", ""),
        reply(302, "location: /login\r\n", ""),
        reply(200, "x-org: a\r\n", ""),
        reply(200, "x-org:\r\nx-user: a\r\n", ""),
        approve("alice\r\nx-user: bob"),
        vec![Step::Reset],
        vec![Step::Wait(Arc::new(Notify::new()))],
    ] {
        let auth = Stub::always(failure).await;
        let (served, api) = start(&forward(&auth, "timeout = '500ms'")).await;
        expect(&served, &[(ALICE, UNAVAILABLE)]).await;
        assert!(api.seen().is_empty() && served.backend.kinds().is_empty());
    }
}

#[tokio::test]
async fn a_trusted_proxy_names_callers_of_an_unlisted_tenant() {
    let policy = naming_proxy();
    let proxy = "x-tenant: unlisted\r\nx-gateway-secret: hello";
    let [alice, bob] = ["alice", "bob"].map(|user| format!("{proxy}\r\nx-user: {user}"));
    for (defaults, of_bob) in [("", EXECUTED), ("[defaults]\nisolate = 'tenant'", REPLAYED)] {
        let (served, api) = start(&format!("{policy}{defaults}")).await;
        expect(&served, &[(&alice, EXECUTED), (&bob, of_bob), (&alice, REPLAYED)]).await;
        expect(&served, &[(proxy, UNAUTHENTICATED), ("x-user: alice", UNAUTHENTICATED)]).await;
        assert_eq!(api.seen()[0].one("x-user"), Some("alice"));
        for (headers, forwarded) in [(bob.as_str(), Some("bob")), ("x-user: bob", None)] {
            served.send_request(&format!("GET /orders HTTP/1.1\r\n{headers}"), "").await;
            assert_eq!(api.seen().last().unwrap().one("x-user"), forwarded);
        }
    }
}

#[tokio::test]
async fn an_api_key_may_come_in_another_header() {
    for (auth, name) in [("", "x-api-key"), ("[auth]\napi_key_header = 'Api-Key'", "api-key")] {
        let policy = format!("{auth}\n[defaults.forward]\nauthorization = 'remove'");
        let (served, api) = start(&policy).await;
        let sent = format!("{name}: {API_KEY}");
        let steps = [
            (sent.as_str(), EXECUTED),
            (&format!("authorization: Bearer {API_KEY}"), REPLAYED),
            (&format!("{name}: wrong"), UNAUTHENTICATED),
            (&format!("{sent}\r\n{ALICE}"), UNAUTHENTICATED),
        ];
        expect(&served, &steps).await;
        assert_eq!(api.seen()[0].one(name), None);
    }
}

#[tokio::test]
async fn fetched_keys_follow_rotation_and_survive_an_outage_and_a_reload() {
    let sets = [key_set("old"), key_set("new"), key_set("new"), reply(500, "", "")];
    let issuer = Stub::scripted(sets).await;
    let (served, _api) = start(&jwt(&issuer)).await;
    let [old, new] = ["old", "new"].map(|kid| bearer(kid, ISSUER, u64::MAX));
    expect(&served, &[(&old, EXECUTED), (&old, REPLAYED), (&new, REPLAYED)]).await;
    expect(&served, &[(&old, UNAUTHENTICATED), (&old, UNAVAILABLE), (&new, REPLAYED)]).await;

    let policy = Arc::new(super::policy(&jwt(&issuer)));
    let tenants = policy.authenticator();
    let _reloaded = served.gateway.under(policy, tenants.clone());
    let mut headers = http::HeaderMap::new();
    headers.insert("authorization", new.split_once(' ').unwrap().1.parse().unwrap());
    let caller = tenants.authenticate(&headers, &[], Use::Gateway, served.backend.wall()).await;
    assert_eq!(&*caller.unwrap().tenant, "fixed");
}

#[tokio::test]
async fn only_tokens_of_other_issuers_are_passed_through() {
    let issuer = Stub::always(key_set("k")).await;
    let (served, _api) = start(&(jwt(&issuer) + &passthrough("stable"))).await;
    let (expired, foreign) = (bearer("k", ISSUER, 1), bearer("k", "https://other.example", 1));
    expect(&served, &[(&expired, UNAUTHENTICATED), (&foreign, EXECUTED)]).await;
}
