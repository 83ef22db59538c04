use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use http::Request;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;
use crate::gateway::upstream::{Protection, SendError, Source, Upstream};

const GUNICORN: &str = "HTTP/1.1 204 OK\r\nserver: gunicorn\r\nconnection: close\r\n\r\n";
const UVICORN: &str = "HTTP/1.1 204 OK\r\nserver: uvicorn\r\nconnection: close\r\n\r\n";

fn pay(upstream: &Upstream) -> JoinHandle<Result<(), SendError>> {
    post(upstream, "{}".to_owned())
}

fn post(upstream: &Upstream, body: String) -> JoinHandle<Result<(), SendError>> {
    let upstream = upstream.clone();
    tokio::spawn(async move {
        let request =
            Request::post("/").header("content-length", body.len()).body(body.into()).unwrap();
        let connection = upstream.connection().await.unwrap();
        connection.send(&upstream, request, Some(Duration::MAX)).await.map(drop)
    })
}

async fn read(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::with_capacity(1024);
    stream.read_buf(&mut bytes).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let received = read(&mut stream).await;
    (stream, received)
}

/// A replica that has sent these responses.
async fn replica(responses: &[&str]) -> (TcpListener, Upstream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let upstream = Upstream::new(&url, None, Arc::new(|| Duration::ZERO));
    for response in responses {
        let (payment, (mut stream, _)) = (pay(&upstream), accept(&listener).await);
        stream.write_all(response.as_bytes()).await.unwrap();
        payment.await.unwrap().unwrap();
    }
    (listener, upstream.with_source(Source::default(), Protection::Keyed))
}

async fn gunicorn() -> (TcpListener, Upstream) {
    let (listener, upstream) = replica(&[GUNICORN]).await;
    upstream.replicas[0].backlog.closed_empty();
    (listener, upstream)
}

/// Closes empty connections, as a worker does, and returns the first request.
async fn next_request(listener: &TcpListener) -> (TcpStream, String) {
    loop {
        let (stream, request) = accept(listener).await;
        if !request.is_empty() {
            return (stream, request);
        }
    }
}

/// A TCP proxy would turn the end of this process into the end of a body that was held back.
#[tokio::test]
async fn request_reaches_gunicorn_whole() {
    let (listener, upstream) = gunicorn().await;
    let _payment = pay(&upstream);
    let (_stream, request) = next_request(&listener).await;
    assert!(request.ends_with("{}"), "{request}");
}

/// HAProxy with `option nolinger` ends like this, and gunicorn then runs the request.
#[tokio::test]
async fn written_request_may_have_run_although_its_peer_resets_it_and_stops_listening() {
    let continued = format!("HTTP/1.1 100 Continue\r\n\r\n{GUNICORN}");
    let (listener, upstream) = replica(&[GUNICORN, &continued]).await;
    let payment = pay(&upstream);
    let (stream, _) = next_request(&listener).await;

    drop(listener);
    stream.set_zero_linger().unwrap();
    drop(stream);
    assert!(matches!(payment.await.unwrap(), Err(SendError::Lost(_))));
}

#[tokio::test]
async fn request_in_the_queue_of_a_draining_gunicorn_is_never_written() {
    let (listener, upstream) = gunicorn().await;
    let payment = post(&upstream, " ".repeat(9000));
    let (probe, received) = accept(&listener).await;
    assert_eq!(received, "");
    let (mut queued, _) = listener.accept().await.unwrap();

    drop(listener);
    probe.set_zero_linger().unwrap();
    drop(probe);
    assert_eq!(read(&mut queued).await, "");
    assert!(matches!(payment.await.unwrap(), Err(SendError::Unsent { .. })));
}

#[tokio::test]
async fn request_reaches_the_only_worker_whatever_a_proxy_does_to_its_probe() {
    for fate in ["closed", "reset", "overtaken"] {
        let (listener, upstream) = gunicorn().await;
        let _payment = pay(&upstream);
        let (probe, _) = accept(&listener).await;
        if fate == "reset" {
            probe.set_zero_linger().unwrap();
        }
        let _probe = (fate == "overtaken").then_some(probe);
        assert!(next_request(&listener).await.1.ends_with("{}"), "{fate}");
    }
}

#[tokio::test]
async fn wait_for_a_worker_outlasts_the_send_deadline_unless_the_gateway_pauses() {
    for (step_ms, is_sent) in [(500, true), (5000, false)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let now_ms = AtomicU64::new(0);
        let clock = move || Duration::from_millis(now_ms.fetch_add(step_ms, Ordering::Relaxed));
        let upstream = Upstream::new(&url, None, Arc::new(clock))
            .with_source(Source::default(), Protection::Keyed);
        upstream.replicas[0].backlog.known().server = Server::Gunicorn;

        let connection = upstream.connection().await.unwrap();
        tokio::spawn(async move { next_request(&listener).await.1 });
        let limit = Some(Duration::from_millis(1));
        let result = connection.send(&upstream, Request::new(Body::empty()), limit).await;
        assert_eq!(matches!(result, Err(SendError::Lost(_))), is_sent);
    }
}

#[tokio::test]
async fn abandoned_request_is_reset_instead_of_truncated() {
    let (listener, upstream) = gunicorn().await;
    let payment = pay(&upstream);
    let (mut stream, _) = next_request(&listener).await;
    payment.abort();
    assert_eq!(stream.read(&mut [0]).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn other_servers_get_no_probe() {
    for responses in [
        &[GUNICORN, "HTTP/1.1 204 OK\r\nconnection: close\r\n\r\n"][..],
        &[&GUNICORN.replace("gunicorn", "gunicorn/asgi")],
        &[&GUNICORN.replace("gunicorn", "gunicorn\r\nvia: 1.1 proxy")],
    ] {
        let (listener, upstream) = replica(responses).await;
        let (_payment, (_stream, request)) = (pay(&upstream), accept(&listener).await);
        assert!(request.ends_with("{}"), "{request}");
    }
}

#[tokio::test]
async fn request_waits_for_uvicorn_unless_empty_connections_never_close() {
    for closes in [true, false] {
        let (listener, upstream) = replica(&[UVICORN]).await;
        let (_payment, (mut first, _)) = (pay(&upstream), listener.accept().await.unwrap());
        let (second, received) = accept(&listener).await;
        assert_eq!(received, "");
        assert!(!matches!(first.try_read(&mut [0]), Ok(1)));
        let _second = (!closes).then_some(second);
        let mut request = read(&mut first).await;
        if request.is_empty() {
            request = accept(&listener).await.1;
        }
        assert!(request.ends_with("{}"));
    }
}

#[tokio::test]
async fn server_that_blocks_on_each_connection_can_replace_uvicorn() {
    let (listener, upstream) = replica(&[UVICORN]).await;
    upstream.replicas[0].backlog.known().closes_empty_connections = true;
    tokio::spawn(async move {
        loop {
            let (mut stream, request) = accept(&listener).await;
            if !request.is_empty() {
                stream.write_all(GUNICORN.as_bytes()).await.unwrap();
            }
        }
    });
    pay(&upstream).await.unwrap().unwrap();
    assert_eq!(upstream.replicas[0].backlog.server(), Server::Gunicorn);
}

#[tokio::test]
async fn request_queues_for_a_busy_uvicorn_but_not_for_a_draining_one() {
    let connects = async |is_draining: bool| {
        let (_listener, upstream) = replica(&[UVICORN]).await;
        let backlog = &upstream.replicas[0].backlog;
        backlog.known().closes_empty_connections = true;
        backlog.known().silent_since = Some(Instant::now());
        if is_draining {
            backlog.closed_idle();
        }
        upstream.within_lease(protocol::lease::LEASE_MIN).connection().await.is_ok()
    };
    assert_eq!(tokio::join!(connects(false), connects(true)), (true, false));
}
