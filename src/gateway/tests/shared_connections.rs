//! What one request on a connection to the API means for the next.

use h2::Reason;

use super::client::Served;
use super::http2_stub::{Act, Http2Stub};
use super::stub::{Step, Stub};

const OK: &str = "HTTP/1.1 200 OK\r\nx-user: alice\r\ncontent-length: 0\r\n\r\n";

fn ok() -> Vec<Step> {
    vec![Step::Write(OK.into())]
}

fn connections(stub: &Stub) -> Vec<usize> {
    stub.seen().iter().map(|request| request.connection).collect()
}

fn forward_auth(url: &str) -> String {
    format!(
        "[auth.forward]\nurl = '{url}'\ntenant = 'app'\ncaller_header = 'X-User'\ntimeout = '30s'"
    )
}

async fn post(served: &Served, authorization: &str) -> u16 {
    let head = "POST /orders HTTP/1.1\r\nidempotency-key: k\r\nauthorization:";
    served.send_request(&format!("{head} {authorization}"), "").await.status()
}

#[tokio::test]
async fn connection_that_has_signed_in_gets_no_further_request() {
    let policy = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'";
    for (credential, next) in
        [("Negotiate YII=", 2), ("ntlm TlRM", 2), ("Kerberos YII=", 2), ("Bearer negotiate", 1)]
    {
        for head in ["GET /me HTTP/1.1", "POST /orders HTTP/1.1\r\nidempotency-key: k"] {
            let api = Stub::always(ok()).await;
            let served = Served::new(&api, policy).await;
            served.send_request(&format!("{head}\r\nauthorization: {credential}"), "").await;
            served.send_request("GET /me HTTP/1.1", "").await;
            assert_eq!(connections(&api), [1, next], "{credential} {head}");
        }
    }
}

#[tokio::test]
async fn forward_auth_reuses_no_connection_that_has_signed_in() {
    for is_path in [false, true] {
        let [api, endpoint] = [Stub::always(ok()).await, Stub::always(ok()).await];
        let url = if is_path { "/me".to_owned() } else { format!("http://{}/", endpoint.address) };
        let served = Served::new(&api, &forward_auth(&url)).await;
        for credential in ["Negotiate YII=", "Token bob"] {
            assert_eq!(post(&served, credential).await, 200);
        }

        let seen = if is_path { api.seen() } else { endpoint.seen() };
        let on_first = seen.iter().filter(|request| request.connection == seen[0].connection);
        assert_eq!(on_first.count(), 1, "{url}");
    }
}

#[tokio::test]
async fn forward_auth_repeats_a_call_that_lost_its_connection() {
    let endpoint = Stub::scripted([ok(), vec![Step::Close], ok()]).await;
    let api = Stub::always(ok()).await;
    let served = Served::new(&api, &forward_auth(&format!("http://{}/", endpoint.address))).await;
    for credential in ["Token one", "Token two"] {
        assert_eq!(post(&served, credential).await, 200);
    }
    assert_eq!(endpoint.seen().len(), 3);
}

#[tokio::test]
async fn only_a_read_without_a_body_is_resent_after_a_loss_on_a_reused_connection() {
    let begun = || vec![Step::Write("HTTP/1.1 2".into()), Step::Close];
    for (method, body, loss, status, sent_on) in [
        ("GET", "", vec![Step::Close], 200, &[1, 1, 2][..]),
        ("HEAD", "", vec![Step::Reset], 200, &[1, 1, 2]),
        ("GET", "", begun(), 502, &[1, 1]),
        ("GET", "query", vec![Step::Close], 502, &[1, 1]),
        ("POST", "", vec![Step::Close], 502, &[1, 1]),
        ("PUT", "", vec![Step::Close], 502, &[1, 1]),
        ("DELETE", "", vec![Step::Reset], 502, &[1, 1]),
    ] {
        let api = Stub::scripted([ok(), loss, ok()]).await;
        let served = Served::new(&api, "").await;
        served.send_request("GET / HTTP/1.1", "").await;
        let head = format!("{method} /orders?page=2 HTTP/1.1\r\naccept: text/csv");
        assert_eq!(served.send_request(&head, body).await.status(), status, "{method} {body}");
        assert_eq!(connections(&api), sent_on, "{method} {body}");
        assert_eq!(api.seen()[1].head, api.seen().pop().unwrap().head);
    }
}

#[tokio::test]
async fn read_that_is_lost_on_a_new_connection_is_not_resent() {
    for (scripts, sent_on) in
        [(vec![vec![Step::Close]], &[1, 2][..]), (vec![ok(), vec![Step::Close]], &[1, 1, 2])]
    {
        let api = Stub::scripted(scripts).await;
        let served = Served::new(&api, "").await;
        served.send_request("GET / HTTP/1.1", "").await;
        assert_eq!(served.send_request("GET / HTTP/1.1", "").await.status(), 502);
        assert_eq!(connections(&api), sent_on);
    }
}

#[tokio::test]
async fn unprotected_call_whose_stream_is_refused_may_have_run() {
    let api = Http2Stub::scripted(&[&[Act::Reset(Reason::REFUSED_STREAM)]]).await;
    let served = Served::before(api.address, "").await;
    let head = "POST /shop.Payments/Charge HTTP/1.1\r\ncontent-type: application/grpc";
    let got = served.send_request(head, "\0\0\0\0\0").await;
    assert!(got.one("idempotency-problem").unwrap().ends_with("executed=unknown"), "{}", got.head);
    assert_eq!(api.requests(), 1);
}
