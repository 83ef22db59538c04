//! Tests the policy for an ordinary API: its own route names the caller, and crashes expire.

use protocol::Record;

use super::client::{Got, Served};
use super::stub::{Step, Stub};

const POLICY: &str = "[auth.forward]\nurl = '/v1/me'\ncaller = 'json:/id'\ntenant = 'acme'\n\
                      cache = '0s'\ntimeout = '30s'\n[defaults]\non_unknown = 'expire'\n";

fn reply(status: u16, headers: &str, body: &str) -> Vec<Step> {
    let length = body.len();
    let text = format!("HTTP/1.1 {status} X\r\n{headers}content-length: {length}\r\n\r\n{body}");
    vec![Step::Write(text.into())]
}

fn me(id: &str) -> Vec<Step> {
    reply(200, "", &format!(r#"{{"name":"a","id":{id}}}"#))
}

async fn post(served: &Served, path: &str, token: &str) -> Got {
    let head =
        format!("POST {path} HTTP/1.1\r\nidempotency-key: k\r\nauthorization: Token {token}");
    served.send_request(&head, "{}").await
}

fn cause(got: &Got) -> serde_json::Value {
    serde_json::from_slice::<serde_json::Value>(&got.body).unwrap()["cause"].take()
}

#[tokio::test]
async fn each_customer_has_keys_of_their_own_whatever_their_token() {
    let created = || reply(201, "", "ok");
    let replies = [me("7"), created(), me("8"), created(), me("\"7\""), reply(401, "", "")];
    let api = Stub::scripted(replies).await;
    let served = Served::new(&api, POLICY).await;

    for (token, expected) in [
        ("alice", (201, false)),
        ("bob", (201, false)),
        ("refreshed", (201, true)),
        ("revoked", (401, false)),
    ] {
        let got = post(&served, "/orders", token).await;
        assert_eq!((got.status(), got.is_replay()), expected, "{token}");
    }

    let seen = api.seen();
    assert!(seen[0].head.starts_with("GET /v1/me "));
    assert_eq!(seen[0].one("accept"), Some("application/json"));
    assert_eq!(seen[0].one("host"), seen[1].one("host"));
    assert_eq!(seen[0].one("idempotency-key"), None);
}

#[tokio::test]
async fn response_without_a_caller_admits_nobody() {
    for (response, status) in [
        (me("null"), 401),
        (me("\"\""), 401),
        (reply(200, "", "{}"), 401),
        (reply(302, "location: /login\r\n", r#"{"id":7}"#), 401),
        (reply(301, "location: /v1/me/\r\n", r#"{"id":7}"#), 503),
        (me("true"), 503),
        (reply(200, "", "<html>"), 503),
        (reply(500, "", r#"{"id":7}"#), 503),
        (me(&format!("7,\"bio\":\"{}\"", "a".repeat(300_000))), 503),
        (vec![Step::Reset], 503),
    ] {
        let api = Stub::always(response).await;
        let served = Served::new(&api, POLICY).await;
        let got = post(&served, "/orders", "alice").await;

        assert_eq!(got.status(), status);
        assert_eq!(cause(&got) == "auth-endpoint", status == 503);
        assert!(api.seen().iter().all(|request| request.head.starts_with("GET ")));
        assert!(served.backend.kinds().is_empty());
    }
}

#[tokio::test]
async fn rate_limit_of_the_endpoint_reaches_the_client() {
    let api = Stub::always(reply(429, "retry-after: 17\r\n", "")).await;
    let got = post(&Served::new(&api, POLICY).await, "/orders", "alice").await;
    assert_eq!(got.problem(), (429, "rate-limited".into()));
    assert_eq!((got.one("retry-after"), cause(&got)), (Some("17"), "auth-endpoint".into()));
}

#[tokio::test]
async fn lost_call_to_the_endpoint_is_repeated() {
    let api = Stub::scripted([vec![Step::Reset], me("7"), reply(201, "", "ok")]).await;
    assert_eq!(post(&Served::new(&api, POLICY).await, "/orders", "alice").await.status(), 201);
}

#[tokio::test]
async fn unknown_outcome_expires_unless_it_may_have_moved_money() {
    let policy = format!("{POLICY}[[operation]]\nmatch = 'POST /v1/pay'\nmoney = true");
    for (path, expires) in [("/orders", true), ("/v1/pay", false), ("/v1%2Fpay", false)] {
        let api = Stub::scripted([me("7"), vec![Step::Reset]]).await;
        let served = Served::new(&api, &policy).await;
        post(&served, path, "alice").await;

        // A disguised payment may be refused, which leaves no record.
        let terms = match served.backend.record() {
            Some(Record::Live(generation)) => Some(generation.terms),
            _ => None,
        };
        assert_eq!(terms.is_some_and(|terms| terms.expires_unknown), expires, "{path}");
    }
}
