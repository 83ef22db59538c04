//! Tests provider profiles against the behaviour that each provider documents.

use std::sync::Arc;

use protocol::Command;
use protocol::response::{StoredBody, StoredResponse};
use serde_json::Value;
use tokio::sync::Notify;

use super::API_KEY;
use super::client::{Got, Served, keyed, request};
use super::stub::{Step, Stub};
use crate::store::tests::Kind;

const CREATED: &str = "HTTP/1.1 201 Created\r\nlocation: /orders/1\r\ncontent-length: 7\r\n\r\n\
    {\"n\":1}";

/// A policy of one operation with this profile and these lines.
fn operation(profile: &str, lines: &str) -> String {
    format!(
        "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\nprofile = \"{profile}\"\n\
         retention = \"7d\"\n{lines}\n"
    )
}

async fn served(profile: &str, lines: &str) -> (Stub, Served) {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, &operation(profile, lines)).await;
    (stub, served)
}

impl Served {
    /// Pushes a revision of the sole record, with status 200 and `body`.
    pub(super) fn revise(&self, body: &str) {
        let name = self.backend.name().expect("a record");
        let response = StoredResponse {
            status: 200,
            headers: Vec::new(),
            body: StoredBody::Whole(body.to_owned().into()),
        };
        self.backend.decide(Command::Revise { name, generation: None, operation: None, response });
    }
}

/// A request with this key header line.
fn with_line(line: &str) -> String {
    format!("POST /orders HTTP/1.1\r\nauthorization: Bearer {API_KEY}\r\n{line}")
}

fn json(got: &Got) -> Value {
    assert_eq!(got.one("content-type"), Some("application/json"), "{}", got.head);
    serde_json::from_slice(&got.body).unwrap()
}

/// The code in the `Idempotency-Problem` header.
fn code(got: &Got) -> &str {
    let reported = got.one("idempotency-problem").expect("a problem of the gateway's");
    reported.split(';').next().unwrap()
}

#[tokio::test]
async fn the_draft_takes_a_structured_string_and_nothing_else() {
    let (stub, served) = served("draft-07", "").await;
    let bare = served.keyed("POST /orders", "k", "").await;
    assert_eq!(bare.problem(), (400, "key-malformed".into()));
    assert!(stub.seen().is_empty());
    assert_eq!(served.keyed("POST /orders", "\"k\"", "").await.status(), 201);
    assert!(served.keyed("POST /orders", "\"k\"; note=1", "").await.is_replay());
    let other = served.keyed("POST /orders", "\"k\"", "other").await;
    assert_eq!(other.problem(), (422, "key-reused".into()));
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn paypal_names_its_own_header_and_error_object() {
    let (stub, served) = served("paypal", "required = true").await;
    // This profile ignores `Idempotency-Key`, so the request has no key.
    let missing = served.keyed("POST /orders", "k", "").await;
    assert_eq!(missing.status(), 400);
    assert_eq!(json(&missing)["details"][0]["issue"], "PAYPAL_REQUEST_ID_REQUIRED");
    let long = "x".repeat(109);
    let long = served.send_request(&with_line(&format!("PayPal-Request-Id: {long}")), "").await;
    assert_eq!((long.status(), code(&long)), (400, "key-too-long"));
    assert!(stub.seen().is_empty());

    let head = with_line("paypal-request-id: k");
    assert_eq!(served.send_request(&head, "").await.status(), 201);
    assert_eq!(stub.seen()[0].one("idempotency-key"), Some("k"));
    assert!(served.send_request(&head, "").await.is_replay());
    let other = served.send_request(&head, "other").await;
    assert_eq!((other.status(), code(&other)), (422, "key-reused"));
    assert_eq!(json(&other)["name"], "UNPROCESSABLE_ENTITY");
}

#[tokio::test]
async fn paypal_replays_the_newest_state() {
    let (stub, served) = served("paypal", "").await;
    let head = with_line("paypal-request-id: k");
    assert_eq!(served.send_request(&head, "").await.status(), 201);
    served.revise("{\"n\":1,\"status\":\"COMPLETED\"}");
    let retry = served.send_request(&head, "").await;
    assert!(retry.is_replay());
    assert_eq!(retry.status(), 200);
    assert_eq!(retry.body, b"{\"n\":1,\"status\":\"COMPLETED\"}");
    assert_eq!(stub.seen().len(), 1);
}

/// Two operations with the same profile and account-scoped keys.
fn account(profile: &str) -> String {
    let operation = |path: &str| {
        format!(
            "[[operation]]\nmatch = \"POST /{path}\"\nname = \"{path}\"\nprofile = \"{profile}\"\n"
        )
    };
    operation("orders") + &operation("refunds")
}

#[tokio::test]
async fn stripe_refuses_other_parameters_and_another_endpoint_in_one_way() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, &account("stripe")).await;
    let long = "x".repeat(255);
    for key in ["k", long.as_str()] {
        assert_eq!(served.keyed("POST /orders", key, "a=1").await.status(), 201);
        let again = served.keyed("POST /orders", key, "a=1").await;
        assert!(again.is_replay() && again.one("idempotency-key") == Some(key));
        for (line, body, expected) in
            [("POST /orders", "a=2", "key-reused"), ("POST /refunds", "a=1", "operation-mismatch")]
        {
            let refused = served.keyed(line, key, body).await;
            assert_eq!((refused.status(), code(&refused)), (400, expected));
            assert_eq!(json(&refused)["error"]["type"], "idempotency_error");
            assert_eq!(refused.one("stripe-should-retry"), Some("false"));
        }
    }
    let longer = served.keyed("POST /orders", &"x".repeat(256), "").await;
    assert_eq!((longer.status(), code(&longer)), (400, "key-too-long"));
    assert_eq!(json(&longer)["error"]["type"], "invalid_request_error");
    assert_eq!(stub.seen().len(), 2);
}

/// Stripe's client libraries retry every 409 unless told not to.
#[tokio::test]
async fn stripe_clients_do_not_retry_an_unknown_outcome() {
    let stub = Stub::always(vec![Step::Reset]).await;
    let served = Served::new(&stub, &account("stripe")).await;
    let lost = served.keyed("POST /orders", "k", "").await;
    assert_eq!((lost.status(), code(&lost)), (502, "outcome-unknown"));
    assert!(lost.one("stripe-should-retry").is_none());
    let closed = served.keyed("POST /orders", "k", "").await;
    assert_eq!((closed.status(), code(&closed)), (409, "outcome-indeterminate"));
    assert_eq!(closed.one("stripe-should-retry"), Some("false"));
    assert_eq!(json(&closed)["error"]["type"], "api_error");
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn adyen_echoes_the_key_and_returns_704_while_in_progress() {
    let go = Arc::new(Notify::new());
    let created = Step::Write(CREATED.replacen("\r\n", "\r\nidempotency-key: other\r\n", 1).into());
    let stub = Stub::always(vec![Step::Wait(Arc::clone(&go)), created]).await;
    let served = Served::new(&stub, &account("adyen")).await;
    let key = "x".repeat(64);
    let (first, ()) = tokio::join!(served.keyed("POST /orders", &key, "{}"), async {
        stub.requests(1).await;
        let busy = served.keyed("POST /orders", &key, "{}").await;
        assert_eq!((busy.status(), code(&busy)), (409, "key-in-progress"));
        assert_eq!(
            (json(&busy)["errorCode"].as_str(), busy.one("transient-error")),
            (Some("704"), Some("true"))
        );
        go.notify_one();
    });
    let again = served.keyed("POST /orders", &key, "{}").await;
    assert_eq!((first.status(), again.status(), again.is_replay()), (201, 201, true));
    for response in [first, again] {
        assert_eq!(response.one("idempotency-key"), Some(key.as_str()));
    }
    for (line, body, expected) in
        [("POST /orders", "[]", "key-reused"), ("POST /refunds", "{}", "operation-mismatch")]
    {
        let refused = served.keyed(line, &key, body).await;
        assert_eq!((refused.status(), code(&refused)), (422, expected));
        assert_eq!(json(&refused)["errorCode"], expected);
        assert!(refused.one("transient-error").is_none());
        assert_eq!(refused.one("idempotency-key"), Some(key.as_str()));
    }
    let longer = served.keyed("POST /orders", &"x".repeat(65), "").await;
    assert_eq!((longer.status(), code(&longer)), (400, "key-too-long"));
    assert!(longer.one("idempotency-key").is_none());
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn in_progress_error_uses_the_providers_format() {
    let stub = Stub::always(vec![Step::Wait(Default::default())]).await;
    let served = Served::new(&stub, &operation("paypal", "error_body = \"stripe\"")).await;
    let mut first = served.client().await;
    first.send(&request(&with_line("paypal-request-id: k"), "")).await;
    stub.requests(1).await;
    let busy = served.send_request(&with_line("paypal-request-id: k"), "").await;
    assert_eq!((busy.status(), code(&busy)), (409, "key-in-progress"));
    assert!(busy.one("retry-after").is_some());
    assert_eq!(json(&busy)["error"]["code"], "idempotency_key_in_use");
    assert!(busy.one("stripe-should-retry").is_none());
}

/// Operation settings override the profile's defaults.
#[tokio::test]
async fn operation_settings_override_the_profile() {
    let lines = "headers = [\"X-Key\"]\nkey_max = 3\nreplay = \"snapshot\"\n\
                 error_body = \"problem+json\"\nmismatch_status = 400";
    let (_stub, served) = served("paypal", lines).await;
    let head = with_line("x-key: k");
    assert_eq!(served.send_request(&head, "").await.status(), 201);
    served.revise("newer");
    assert_eq!(served.send_request(&head, "").await.body, b"{\"n\":1}");
    assert_eq!(served.send_request(&head, "other").await.problem(), (400, "key-reused".into()));
    let long = served.send_request(&with_line("x-key: abcd"), "").await;
    assert_eq!(long.problem(), (400, "key-too-long".into()));
}

#[tokio::test]
async fn upstream_cannot_forge_gateway_headers_in_any_profile() {
    let forged = "HTTP/1.1 409 Conflict\r\nidempotency-problem: key-reused; retryable=?0\r\n\
                  idempotency-stale: true\r\ncontent-length: 0\r\n\r\n";
    let stub = Stub::responding(forged).await;
    let served = Served::new(&stub, "").await;
    for _ in 0..2 {
        let got = served.keyed("POST /orders", "k", "").await;
        assert_eq!(got.status(), 409);
        assert!(got.one("idempotency-problem").is_none() && got.one("idempotency-stale").is_none());
    }
    assert_eq!(served.backend.submitted(Kind::Complete), 1);
}

#[tokio::test]
async fn retry_is_redirected_to_the_resource_if_configured() {
    let lines = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\nreplay = \"redirect\"";
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, lines).await;
    assert_eq!(served.keyed("POST /orders", "k", "").await.status(), 201);
    let retry = served.keyed("POST /orders", "k", "").await;
    assert_eq!(retry.problem(), (409, "replay-redirect".into()));
    assert_eq!(retry.one("location"), Some("/orders/1"));
    assert!(retry.one("idempotency-expires").is_some());
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn retry_reports_a_newer_state_if_configured() {
    let mode = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n\
                replay = \"snapshot+freshness\"";
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, mode).await;
    assert_eq!(served.keyed("POST /orders", "k", "").await.status(), 201);
    let fresh = served.send_request(&keyed("POST /orders", "k"), "").await;
    assert!(fresh.is_replay() && fresh.one("idempotency-stale").is_none());
    served.revise("newer");
    let stale = served.send_request(&keyed("POST /orders", "k"), "").await;
    assert!(stale.is_replay());
    assert_eq!(stale.one("idempotency-stale"), Some("true"));
    assert_eq!(stale.body, b"{\"n\":1}");
}

#[tokio::test]
async fn an_error_that_invites_a_retry_is_not_stored() {
    for (profile, status, header, is_stored) in [
        ("stripe", 409, "stripe-should-retry: true", false),
        ("adyen", 409, "transient-error: True", false),
        ("adyen", 500, "transient-error: true", false),
        ("stripe", 409, "stripe-should-retry: false", true),
        ("stripe", 200, "stripe-should-retry: true", true),
        ("stripe", 409, "stripe-should-retry: true\r\nidempotency-outcome: final", true),
        ("default", 409, "stripe-should-retry: true", true),
    ] {
        let response = format!("HTTP/1.1 {status} X\r\n{header}\r\ncontent-length: 0\r\n\r\n");
        let stub = Stub::responding(&response).await;
        let served = Served::new(&stub, &format!("[defaults]\nprofile = '{profile}'")).await;
        for is_replay in [false, is_stored] {
            let got = served.keyed("POST /orders", "k", "{}").await;
            assert_eq!((got.status(), got.is_replay()), (status, is_replay), "{profile} {header}");
            assert_eq!(got.one("idempotency-key"), (profile != "default").then_some("k"));
        }
    }
}

#[tokio::test]
async fn a_server_error_is_not_retried_under_another_derived_key() {
    let response = "HTTP/1.1 500 X\r\nstripe-should-retry: true\r\ncontent-length: 0\r\n\r\n";
    let stub = Stub::responding(response).await;
    let defaults = "[defaults]\nprofile = 'stripe'\nforward = { key = 'derived' }";
    let served = Served::new(&stub, defaults).await;
    served.keyed("POST /orders", "k", "{}").await;
    let retry = served.keyed("POST /orders", "k", "{}").await;
    assert_eq!(retry.status(), 409, "the stub only sends 500");
}
