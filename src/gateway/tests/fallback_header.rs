//! Keys in `X-Idempotency-Key`.

use super::API_KEY;
use super::callers::{EXECUTED, Outcome, REPLAYED, start};
use super::stub::Stub;

const X: &str = "x-idempotency-key: a";

/// Sends each set of key headers with its body to an operation with these `settings`.
async fn expect(settings: &str, steps: &[(&str, &str, Outcome)]) -> Stub {
    let (served, api) = start(&format!("[[operation]]\nmatch = 'POST /orders'\n{settings}")).await;
    for (keys, body, expected) in steps {
        let head = format!(
            "POST /orders HTTP/1.1\r\nauthorization: Bearer {API_KEY}\r\n\
             content-type: application/json\r\n{keys}"
        );
        let got = served.send_request(&head, body).await;
        assert_eq!((got.status(), got.is_replay()), *expected, "{settings}: {keys} {body}");
    }
    api
}

#[tokio::test]
async fn it_holds_the_key_if_the_usual_header_is_absent() {
    let steps = [
        (X, "{}", EXECUTED),
        (X, "{}", REPLAYED),
        ("idempotency-key: a", "{}", REPLAYED),
        ("idempotency-key: b\r\nx-idempotency-key: a", "{}", EXECUTED),
        ("idempotency-key: b\r\nx-idempotency-key: not, valid", "{}", REPLAYED),
        ("x-idempotency-key: not, valid", "{}", (400, false)),
    ];
    for settings in ["", "required = true", "profile = 'stripe'"] {
        let api = expect(settings, &steps).await;
        assert_eq!(api.seen()[0].one("idempotency-key"), Some("a"));
    }
}

#[tokio::test]
async fn it_is_not_read_where_the_headers_are_named() {
    for settings in [
        "headers = ['Idempotency-Key']",
        "[defaults]\nheaders = ['Idempotency-Key']",
        "profile = 'paypal'\nretention = '1d'",
        "profile = 'draft-07'\nretention = '1d'",
    ] {
        expect(settings, &[(X, "{}", EXECUTED), (X, "{}", EXECUTED)]).await;
    }
}

#[tokio::test]
async fn it_does_not_rename_a_key_in_the_body() {
    let body = r#"{"id":"b"}"#;
    let other = "x-idempotency-key: not, valid";
    for settings in ["key_from = ['json:/id']", "natural_key = ['/id']"] {
        let steps = [("x-other: 1", body, EXECUTED), (X, body, REPLAYED), (other, body, REPLAYED)];
        expect(settings, &steps).await;
    }
    expect("key_from = ['json:/id']", &[(X, "{}", EXECUTED), (X, "{}", REPLAYED)]).await;
}

#[tokio::test]
async fn a_derived_key_replaces_it() {
    let api = expect("forward.key = 'derived'", &[(X, "{}", EXECUTED)]).await;
    let seen = &api.seen()[0];
    assert_eq!(seen.one("x-idempotency-key"), seen.one("idempotency-key"));
    assert_ne!(seen.one("x-idempotency-key"), Some("a"));
}
