//! Tests the gateway with HTTP/2 clients.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use futures_util::stream;
use http::Request;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use protocol::record::{Record, State};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::client::Served;
use super::stub::{Step, Stub};

const CREATED: &str = "HTTP/1.1 201 Created\r\nconnection: x-hop\r\nx-hop: 1\r\n\
    content-length: 7\r\n\r\n{\"n\":1}";

async fn client(served: &Served) -> SendRequest<Body> {
    let stream = TcpStream::connect(served.address).await.unwrap();
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn post(key: &str) -> Request<Body> {
    Request::post("http://shop/orders?a=1")
        .header("authorization", "Bearer acme-key")
        .header("Idempotency-KEY", key)
        .body(Body::from("{}"))
        .unwrap()
}

fn is_done(record: &Record) -> bool {
    matches!(record, Record::Live(generation) if matches!(generation.state, State::Done { .. }))
}

/// The record name and fingerprint do not depend on the HTTP version.
#[tokio::test]
async fn key_is_shared_across_http_versions() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, "").await;
    let mut client = client(&served).await;
    let first = client.send_request(post("k")).await.unwrap();
    assert_eq!(first.status(), 201);
    assert!(!first.headers().contains_key("x-hop"));
    let old = served.keyed("POST /orders?a=1", "k", "{}").await;
    assert_eq!((old.status(), old.is_replay()), (201, true));
    let again = client.send_request(post("k")).await.unwrap();
    assert_eq!(again.headers()["idempotent-replayed"], "true");
    let seen = stub.seen();
    assert_eq!((seen.len(), seen[0].one("host")), (1, Some("shop")));
    assert!(seen[0].head.starts_with("POST /orders?a=1 HTTP/1.1\r\n"), "{}", seen[0].head);
}

/// Some clients end an empty stream in a separate frame after the headers.
#[tokio::test]
async fn a_get_without_a_body_has_none_upstream() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, "").await;
    let mut client = client(&served).await;
    for (text, expected) in [("", None), ("{}", Some("chunked"))] {
        let frames = stream::iter((!text.is_empty()).then_some(Ok::<_, Infallible>(text)));
        let request = Request::get("http://shop/orders").body(Body::from_stream(frames)).unwrap();
        assert_eq!(client.send_request(request).await.unwrap().status(), 201);
        let seen = stub.seen();
        let last = seen.last().unwrap();
        assert_eq!((last.one("transfer-encoding"), &last.body[..]), (expected, text.as_bytes()));
    }
}

#[tokio::test]
async fn stream_reset_does_not_cancel_the_execution() {
    let go = Arc::new(Notify::new());
    let script = vec![Step::Wait(go.clone()), Step::Write(CREATED.into())];
    let stub = Stub::always(script).await;
    let served = Served::new(&stub, "").await;
    let mut client = client(&served).await;
    let request = tokio::spawn(client.send_request(post("k")));
    stub.requests(1).await;
    // Dropping the future sends RST_STREAM and leaves the connection open.
    request.abort();
    assert!(request.await.unwrap_err().is_cancelled());
    let twin = client.send_request(post("k")).await.unwrap();
    assert_eq!(twin.status(), 409, "it goes on");
    go.notify_one();
    served.backend.until(crate::store::tests::Kind::Complete, 1).await;
    served.backend.until_record(is_done).await;
    let again = client.send_request(post("k")).await.unwrap();
    assert_eq!(again.headers()["idempotent-replayed"], "true");
    assert_eq!(stub.seen().len(), 1);
}
