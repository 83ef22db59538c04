//! Requests that are not protected.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::client::{Served, keyed, request};
use super::stub::{Step, Stub};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

const LISTED: &str = "protect = \"listed\"\n[[operation]]\nmatch = \"POST /orders\"\n";

#[tokio::test]
async fn unprotected_methods_pass_through() {
    let stub = Stub::responding("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let served = Served::new(&stub, "").await;
    for method in ["GET", "HEAD", "DELETE", "PUT", "OPTIONS"] {
        // The key is not parsed, so malformed keys pass too.
        for key in ["k", "k", "not,a,key", ""] {
            let head = format!("{method} /orders HTTP/1.1\r\nidempotency-key: {key}");
            let got = served.send_request(&head, "").await;
            assert_eq!(got.status(), 200, "{method} {key}");
            assert!(!got.is_replay());
            let marker = matches!(method, "PUT" | "DELETE").then_some("ignored");
            assert_eq!(got.one("idempotency-status"), marker);
            assert_eq!(got.one("idempotency-expires"), None);
        }
    }
    assert_eq!(stub.seen().len(), 20);
    assert_eq!(stub.seen()[0].one("idempotency-key"), Some("k"));
    assert_eq!(stub.seen()[0].one("idempotency-fence"), None);
    assert!(served.backend.kinds().is_empty());
}

#[tokio::test]
async fn a_post_without_a_key_passes_every_time() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, "").await;
    for _ in 0..2 {
        let got = served.send_request("POST /orders HTTP/1.1\r\naccept-encoding: gzip", "{}").await;
        assert_eq!(got.status(), 200);
    }
    assert_eq!(stub.seen().len(), 2);
    assert_eq!(stub.seen()[0].one("accept-encoding"), Some("gzip"));
    assert_eq!(stub.seen()[0].body, b"{}");
}

#[tokio::test]
async fn unprotected_route_reports_the_key_as_ignored() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, LISTED).await;
    for key in ["k", ""] {
        let got = served.keyed("POST /elsewhere", key, "{}").await;
        assert_eq!((got.status(), got.one("idempotency-status")), (200, Some("ignored")));
    }
    let got = served.send_request("POST /elsewhere HTTP/1.1", "{}").await;
    assert_eq!(got.one("idempotency-status"), None);
    assert!(served.backend.kinds().is_empty());
    let got = served.keyed("POST /orders", "k", "{}").await;
    assert_eq!((got.status(), got.one("idempotency-status")), (200, None));
    assert_eq!(served.backend.kinds().len(), 2);
}

#[tokio::test]
async fn key_in_an_unread_header_is_reported_as_ignored() {
    let stub = Stub::responding(OK).await;
    let policy = "[[operation]]\nmatch = \"POST /orders\"\nheaders = [\"PayPal-Request-Id\"]\n";
    let served = Served::new(&stub, policy).await;
    let got = served.keyed("POST /orders", "k", "{}").await;
    assert_eq!((got.status(), got.one("idempotency-status")), (200, Some("ignored")));
    let heeded = "POST /orders HTTP/1.1\r\nauthorization: Bearer acme-key\r\npaypal-request-id: k";
    for head in ["POST /orders HTTP/1.1", heeded, heeded] {
        let got = served.send_request(head, "{}").await;
        assert_eq!((got.status(), got.one("idempotency-status")), (200, None), "{head}");
    }
    assert_eq!(stub.seen().len(), 3, "the last one was a repeat");
}

#[tokio::test]
async fn bodies_flow_in_both_directions_before_they_are_whole() {
    let go = Arc::new(Notify::new());
    let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\none\r\n";
    let script = vec![
        Step::Write(chunked.into()),
        Step::Wait(go.clone()),
        Step::Write(b"3\r\ntwo\r\n0\r\n\r\n".to_vec()),
    ];
    let stub = Stub::always(script).await;
    let served = Served::new(&stub, "").await;
    let mut client = served.client().await;
    // A body far over the limit of protected requests.
    let body = "x".repeat(1 << 20);
    client.send(&request("PUT /files/1 HTTP/1.1", &body)).await;
    client.read_until("3\r\none\r\n").await;
    go.notify_one();
    client.read_until("3\r\ntwo\r\n0\r\n\r\n").await;
    assert_eq!(stub.seen()[0].body.len(), body.len());
}

#[tokio::test]
async fn a_head_request_keeps_the_length_that_a_get_would_have() {
    for (response, length) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n", Some("5")),
        ("HTTP/1.1 200 OK\r\n\r\n", None),
        ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\ncontent-length: 5\r\n\r\n", None),
        ("HTTP/1.1 200 OK\r\ncontent-length: 5, 5\r\n\r\n", None),
    ] {
        let stub = Stub::responding(response).await;
        let served = Served::new(&stub, "").await;
        let mut client = served.client().await;
        for _ in 0..2 {
            client.send(&request("HEAD /orders/1 HTTP/1.1", "")).await;
            let got = client.response_to("HEAD").await;
            assert_eq!((got.status(), got.one("content-length")), (200, length));
        }
    }
}

#[tokio::test]
async fn a_length_beside_chunks_is_none() {
    for length in [3, 9] {
        let response = format!(
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ncontent-length: {length}\r\n\r\n\
             4\r\nfour\r\n0\r\n\r\n"
        );
        let stub = Stub::responding(&response).await;
        let got = Served::new(&stub, "").await.send_request("GET /orders HTTP/1.1", "").await;
        assert_eq!((got.one("content-length"), &*got.body), (None, &b"four"[..]));
    }
}

/// Some clients resend a request if they receive no response bytes.
#[tokio::test]
async fn immediately_truncated_response_keeps_its_head() {
    for rest in ["transfer-encoding: chunked\r\n\r\nzz\r\n", "content-length: 9\r\n\r\n"] {
        let response = format!("HTTP/1.1 200 OK\r\n{rest}");
        let stub = Stub::always(vec![Step::Write(response.into()), Step::Close]).await;
        let served = Served::new(&stub, "").await;
        for _ in 0..20 {
            let mut client = served.client().await;
            client.send(&request("POST /orders HTTP/1.1", "{}")).await;
            assert!(client.until_closed().await.starts_with("HTTP/1.1 200 OK\r\n"), "{rest}");
        }
    }
}

#[tokio::test]
async fn an_upstream_that_cannot_be_reached_is_a_problem() {
    let closed = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = closed.local_addr().unwrap();
    drop(closed);
    let served = Served::before(address, "").await;
    let got = served.send_request("GET /orders HTTP/1.1", "").await;
    assert_eq!(got.problem(), (502, "upstream-unreachable".into()));
}

/// Search APIs may send the query in a GET body.
#[tokio::test]
async fn get_body_of_unknown_length_is_forwarded() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, "").await;
    for method in ["GET", "PUT"] {
        let mut client = served.client().await;
        let head = format!("{method} /orders HTTP/1.1\r\nhost: shop\r\n");
        let body = "transfer-encoding: chunked\r\n\r\n3\r\n{ }\r\n0\r\n\r\n";
        client.send(format!("{head}{body}").as_bytes()).await;
        assert_eq!(client.response_to(method).await.status(), 200);
    }
    let seen = stub.seen();
    assert!(seen.iter().all(|it| it.body == b"{ }"), "{seen:?}");
    served.send_request("GET /orders HTTP/1.1", "").await;
    assert_eq!(stub.seen()[2].one("transfer-encoding"), None);
}

/// hyper would continue in HTTP/1.0, which has no chunked encoding, and omit the body.
#[tokio::test]
async fn an_upstream_that_speaks_the_old_version_loses_no_body() {
    let old = "HTTP/1.0 200 OK\r\nconnection: keep-alive\r\ncontent-length: 0\r\n\r\n";
    let stub = Stub::responding(old).await;
    let served = Served::new(&stub, "").await;
    let request = "PUT /orders HTTP/1.1\r\nhost: shop\r\ntransfer-encoding: chunked\r\n\r\n\
                   2\r\n{}\r\n0\r\n\r\n";
    for _ in 0..3 {
        let mut client = served.client().await;
        client.send(request.as_bytes()).await;
        assert_eq!(client.response_to("PUT").await.status(), 200);
    }
    assert!(stub.seen().iter().all(|it| it.body == b"{}"), "{:?}", stub.seen());
}

/// The upstream is healthy, and an unchanged retry would fail again.
#[tokio::test]
async fn a_body_that_cannot_be_read_is_its_clients_fault() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, "").await;
    let head = "POST /orders HTTP/1.1\r\nhost: shop\r\ntransfer-encoding: chunked\r\n\r\n";
    for body in [
        "0x2\r\n{}\r\n0\r\n\r\n",
        "-1\r\n",
        "2\r\n{}XX0\r\n\r\n",
        "fffffffffffffffff\r\n",
        "2\r\n{}\r\n0\r\n\nGET / HTTP/1.1\r\nhost: shop\r\n\r\n",
        "2\r\n{}\r\n0\r\nX: 1\n\r\nGET / HTTP/1.1\r\nhost: shop\r\n\r\n",
    ] {
        let mut client = served.client().await;
        client.send(format!("{head}{body}").as_bytes()).await;
        let got = client.response_to("POST").await;
        assert_eq!(got.problem(), (400, "invalid-request".into()), "{body:?}");
    }
    assert!(stub.seen().is_empty());
}

/// HTTP libraries often retry by themselves, which would execute the request twice.
#[tokio::test]
async fn request_is_not_resent_after_an_upstream_reset() {
    let ok = vec![Step::Write(OK.into())];
    let stub = Stub::scripted([ok.clone(), vec![Step::Close], ok]).await;
    let served = Served::new(&stub, "").await;
    served.send_request("POST /orders HTTP/1.1", "{}").await;
    let got = served.send_request("POST /orders HTTP/1.1", "{}").await;
    assert_eq!(got.problem(), (502, "outcome-unknown".into()));
    assert!(got.body.windows(18).any(|part| part == b"\"retryable\":false,"), "not without a key");
    assert_eq!(stub.seen().len(), 2);
}

#[tokio::test]
async fn client_cannot_forge_gateway_headers() {
    let stub = Stub::responding(
        "HTTP/1.1 200 OK\r\nidempotent-replayed: true\r\nidempotency-outcome: final\r\n\
         connection: x-hop\r\nx-hop: 1\r\ncontent-length: 0\r\n\r\n",
    )
    .await;
    let operations = "[defaults]\nforward = { tenant_header = \"X-Tenant\" }\n";
    let served = Served::new(&stub, operations).await;
    let forged = "idempotency-fence: 9\r\nidempotency-attempt: 9\r\nx-tenant: other\r\n\
                  idempotency-grant: 9";
    let got = served.send_request(&format!("GET / HTTP/1.1\r\n{forged}"), "").await;
    assert_eq!((got.is_replay(), got.one("idempotency-outcome")), (false, None));
    assert_eq!(got.one("x-hop"), None);
    for name in ["idempotency-fence", "idempotency-attempt", "idempotency-grant", "x-tenant"] {
        assert_eq!(stub.seen()[0].one(name), None, "{name}");
    }
    served.send_request(&format!("{}\r\n{forged}", keyed("POST /", "k")), "{}").await;
    assert_eq!(stub.seen()[1].one("x-tenant"), Some("acme"));
    assert_eq!(stub.seen()[1].one("idempotency-fence"), Some("1"));
}

#[tokio::test]
async fn unsolicited_response_is_not_forwarded() {
    for response in [
        "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip\r\ntransfer-encoding: chunked\r\n\r\n\
         1\r\nx\r\n0\r\n\r\n",
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\nconnection: upgrade\r\n\r\nx",
    ] {
        let stub = Stub::responding(response).await;
        let served = Served::new(&stub, "").await;
        let got = served.send_request("GET /orders HTTP/1.1", "").await;
        assert_eq!(got.problem(), (502, "outcome-unknown".into()), "{response}");
    }
}

#[tokio::test]
async fn reason_phrase_trailers_and_many_headers_reach_the_client() {
    let cookies = "set-cookie: a=b\r\n".repeat(300);
    let response = format!(
        "HTTP/1.1 200 Fine\r\n{cookies}transfer-encoding: chunked\r\ntrailer: X-Sum\r\n\r\n\
         2\r\nok\r\n0\r\nX-Sum: 1\r\n\r\n"
    );
    let stub = Stub::responding(&response).await;
    let served = Served::new(&stub, "").await;
    let mut client = served.client().await;
    client.send(&request("GET / HTTP/1.1\r\nte: trailers\r\nconnection: close", "")).await;
    let received = client.until_closed().await;
    assert!(received.starts_with("HTTP/1.1 200 Fine\r\n") && received.contains(&cookies));
    assert!(received.ends_with("0\r\nx-sum: 1\r\n\r\n"), "{received}");
}
