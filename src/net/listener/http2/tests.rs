//! HTTP/2 listener tests, using a real client where possible and raw frames otherwise.

use axum::body::Body;
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::TokioExecutor;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::*;
use crate::net::listener::tests::{Served, TIMEOUT, serve_for_test};
use crate::net::listener::{HEADERS_MAX, IDLE_MAX};
use frames::{Frames, GET, GOAWAY, RST_STREAM, frame, head};

mod frames;
mod hostile;
mod silent;

async fn client(served: &Served) -> SendRequest<Body> {
    let stream = TcpStream::connect(served.addr).await.unwrap();
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn request(method: &str, path: &str, fields: &[(&str, &str)]) -> Request<Body> {
    let mut request = Request::builder().method(method).uri(format!("http://shop:80{path}"));
    for (name, value) in fields {
        request = request.header(*name, *value);
    }
    request.body(Body::empty()).unwrap()
}

async fn whole(response: Response<Incoming>) -> (StatusCode, String) {
    let (head, body) = response.into_parts();
    let body = timeout(TIMEOUT, body.collect()).await.unwrap().unwrap().to_bytes();
    (head.status, String::from_utf8(body.to_vec()).unwrap())
}

async fn send_request(
    client: &mut SendRequest<Body>,
    request: Request<Body>,
) -> (StatusCode, String) {
    let response = timeout(TIMEOUT, client.send_request(request)).await.unwrap().unwrap();
    whole(response).await
}

#[tokio::test]
async fn requests_are_served_concurrently() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = client(&served).await;
    let waiting = tokio::spawn(client.send_request(request("GET", "/wait", &[])));
    served.reached.notified().await;
    let mut post = request("POST", "/echo", &[]);
    *post.body_mut() = Body::from("hello");
    assert_eq!(send_request(&mut client, post).await, (StatusCode::OK, "hello".into()));
    assert_eq!(send_request(&mut client, request("GET", "/panic", &[])).await.0, 500);
    served.go.notify_one();
    assert_eq!(whole(waiting.await.unwrap().unwrap()).await.1, "waited");
}

#[tokio::test]
async fn the_head_reads_as_in_the_older_version() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = client(&served).await;
    let fields = [("cookie", "a=1"), ("cookie", "b=2"), ("te", "trailers")];
    let (_, seen) = send_request(&mut client, request("GET", "/fields", &fields)).await;
    assert_eq!(seen, "[\"shop:80\"] [\"a=1; b=2\"]");
    let (_, seen) = send_request(&mut client, request("GET", "/fields", &[("host", "SHOP")])).await;
    assert_eq!(seen, "[\"shop:80\"] []");
}

#[tokio::test]
async fn heads_are_as_strict_as_in_the_older_version() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = client(&served).await;
    let two = [("authorization", "Bearer a"), ("authorization", "Bearer b")];
    let hosts = [("host", "shop"), ("host", "shop")];
    for (method, fields, status) in [
        ("GET", &two[..], 400),
        ("GET", &hosts, 400),
        ("GET", &[("host", "other")], 400),
        ("GET", &[("host", "a,b")], 400),
        ("GET", &[("content-length", "0"), ("content-length", "0")], 400),
        ("TRACE", &[], 405),
        ("post", &[], 405),
    ] {
        let (seen, body) = send_request(&mut client, request(method, "/fields", fields)).await;
        assert_eq!(seen, status, "{method} {fields:?}");
        let problem: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(problem["status"], status);
    }
    let mut foreign = request("GET", "/fields", &[]);
    *foreign.uri_mut() = "ftp://shop/fields".parse().unwrap();
    assert_eq!(send_request(&mut client, foreign).await.0, 400);
    let many: Vec<_> = (0..=HEADERS_MAX).map(|_| ("x", "y")).collect();
    assert_eq!(send_request(&mut client, request("GET", "/fields", &many)).await.0, 431);
    assert_eq!(
        send_request(&mut client, request("GET", "/fields", &[])).await.0,
        200,
        "it goes on"
    );
}

#[tokio::test]
async fn a_head_has_a_bound() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = client(&served).await;
    let half = "x".repeat(HEAD_BYTES_MAX / 2);
    let fields = [("x", &*half), ("y", &*half)];
    let (status, body) = send_request(&mut client, request("GET", "/fields", &fields)).await;
    assert_eq!((status.as_u16(), body.contains("invalid-request")), (431, true), "{body}");
    let huge = "x".repeat(HEAD_BYTES_READ as usize);
    let response = client.send_request(request("GET", "/fields", &[("x", &huge)])).await;
    // hyper may reset the stream instead of responding.
    assert!(response.is_err() || response.is_ok_and(|response| response.status() == 431));
}

#[tokio::test]
async fn a_stop_lets_running_requests_finish_and_takes_no_more() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = client(&served).await;
    let running = tokio::spawn(client.send_request(request("GET", "/wait", &[])));
    served.reached.notified().await;
    served.stopper.stop();
    served.go.notify_one();
    assert_eq!(whole(running.await.unwrap().unwrap()).await.1, "waited");
    assert!(served.server.await.unwrap(), "everything finished");
    assert!(client.send_request(request("GET", "/fields", &[])).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn only_a_connection_without_requests_is_idle() {
    let (open, count) = watch::channel(0_usize);
    let began = Instant::now();
    let waiting = tokio::spawn(stays_at(count, 0, IDLE_MAX));
    sleep(IDLE_MAX / 2).await;
    open.send_replace(1);
    sleep(IDLE_MAX * 5).await;
    assert!(!waiting.is_finished());
    open.send_replace(0);
    waiting.await.unwrap();
    assert!(began.elapsed() >= IDLE_MAX * 6);
}

/// The type of the first frame for `stream`, or of the connection's final frame.
async fn verdict(served: &Served, bytes: &[u8], stream: u32) -> u8 {
    let mut frames = Frames::connect(served).await;
    frames.send(bytes).await;
    frames.about(stream).await.kind
}

#[tokio::test]
async fn fields_about_a_connection_are_malformed() {
    let served = serve_for_test(TIMEOUT).await;
    assert_eq!(verdict(&served, &head(1, &GET), 1).await, 1, "a plain head is answered");
    for field in [
        ("connection", "close"),
        ("transfer-encoding", "chunked"),
        ("te", "gzip"),
        ("keep-alive", "1"),
        ("proxy-connection", "close"),
        ("upgrade", "websocket"),
        ("UPPER", "1"),
        (":unknown", "1"),
        (":path", "/twice"),
    ] {
        let fields: Vec<_> = GET.into_iter().chain([field]).collect();
        let seen = verdict(&served, &head(1, &fields), 1).await;
        assert!(matches!(seen, RST_STREAM | GOAWAY), "{field:?}: frame {seen}");
    }
    let nonsense = frame(1, 0x5, 2, b"");
    assert_eq!(verdict(&served, &nonsense, 2).await, GOAWAY, "an even stream is the server's");
}

#[tokio::test]
async fn short_messages_of_several_calls_wait_for_their_handlers() {
    use frames::{DATA, END_HEADERS, HEADERS, WINDOW_UPDATE, block};

    let served = serve_for_test(TIMEOUT).await;
    let mut frames = Frames::connect(&served).await;
    // The connection has its whole window only once the server has announced it.
    while frames.about(0).await.kind != WINDOW_UPDATE {}
    let fields = |method, path| {
        [(":method", method), (":scheme", "http"), (":authority", "shop"), (":path", path)]
    };
    // These handlers never read their bodies, and keep their streams open.
    for stream in [1, 3, 5, 7, 9, 11] {
        let open = frame(HEADERS, END_HEADERS, stream, &block(&fields("POST", "/hold")));
        frames.send(&[open, frame(DATA, 0, stream, &[0; 35]).repeat(1000)].concat()).await;
    }
    frames.send(&head(13, &fields("GET", "/fields"))).await;
    assert_eq!(frames.about(13).await.kind, HEADERS);
}
