use std::io::Read;
use std::net::{Shutdown, SocketAddr, TcpListener};

use axum::body::Body;
use http::Request;
use tokio::net::TcpSocket;

use super::*;
use crate::config::process::upstream::UpstreamTimeouts;
use crate::gateway::tests::stub::{Step, Stub};
use crate::gateway::upstream::SendError;

const OK: &str = "HTTP/1.1 204 No Content\r\n\r\n";

fn upstream(replicas: &[SocketAddr], connections: usize) -> Upstream {
    let urls = replicas.iter().map(|it| format!("http://{it}/v1").parse().unwrap()).collect();
    let timeouts = UpstreamTimeouts { idle: Duration::from_secs(3600), ..Default::default() };
    let pool = Arc::new(Pool::new(timeouts, connections, 0, Arc::new(|| Duration::ZERO)));
    Upstream::start("", &UpstreamSettings { urls, ..Default::default() }, &pool)
}

fn request() -> Request<Body> {
    Request::post("/orders").body(Body::empty()).unwrap()
}

async fn exchange(upstream: &Upstream) -> Result<(), SendError> {
    upstream.connection().await.unwrap().send(upstream, request(), None).await.map(drop)
}

#[tokio::test]
async fn replicas_take_turns_even_at_the_connection_limit() {
    let stubs = [Stub::responding(OK).await, Stub::responding(OK).await];
    let not_listening = TcpSocket::new_v4().unwrap();
    not_listening.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let replicas = [not_listening.local_addr().unwrap(), stubs[0].address, stubs[1].address];
    let upstream = upstream(&replicas, 1);
    for _ in 0..6 {
        exchange(&upstream).await.unwrap();
    }
    assert_eq!(stubs.map(|stub| stub.seen().len()), [3, 3]);
    assert!(!upstream.replicas[0].health.is_healthy());
}

#[tokio::test]
async fn a_busy_replica_gets_fewer_requests() {
    let stubs = [Stub::responding(OK).await, Stub::responding(OK).await];
    let upstream = upstream(&[stubs[0].address, stubs[1].address], 8);
    let _busy = upstream.connection().await.unwrap();
    for _ in 0..4 {
        exchange(&upstream).await.unwrap();
    }
    assert_eq!(stubs.map(|stub| stub.seen().len()), [0, 4]);
}

#[tokio::test]
async fn a_sent_request_never_fails_over() {
    let stubs = [Stub::always(vec![Step::Reset]).await, Stub::responding(OK).await];
    let upstream = upstream(&[stubs[0].address, stubs[1].address], 8);
    assert!(matches!(exchange(&upstream).await, Err(SendError::Lost(_))));
    assert_eq!(stubs.map(|stub| stub.seen().len()), [1, 0]);
    assert!(!upstream.replicas[0].health.is_healthy());
}

#[tokio::test]
async fn a_close_that_the_runtime_has_not_noticed_leaves_the_request_unsent() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let upstream = upstream(&[listener.local_addr().unwrap()], 8);
    let connection = upstream.connection().await.unwrap();
    // These calls block, so the runtime does not poll its sockets in between.
    let (mut server, _) = listener.accept().unwrap();
    server.shutdown(Shutdown::Write).unwrap();
    let sent = connection.send(&upstream, request(), None).await;
    let Err(SendError::Unsent { request: Some(request), .. }) = sent else {
        panic!("the request was not returned");
    };
    assert_eq!(request.uri(), "/orders", "without this replica's prefix");
    let received = tokio::task::spawn_blocking(move || server.read(&mut [0]).unwrap());
    assert_eq!(received.await.unwrap(), 0);
}

#[tokio::test]
async fn a_connection_is_closed_before_the_servers_advertised_timeout() {
    let stub = Stub::responding("HTTP/1.1 204 OK\r\nkeep-alive: max=9, timeout=1\r\n\r\n").await;
    let upstream = upstream(&[stub.address], 8);
    exchange(&upstream).await.unwrap();
    stub.closed(1).await;
    assert_eq!(upstream.idle(), 0);
}

#[tokio::test]
async fn a_replica_that_drops_connection_attempts_is_bypassed() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (silent, _listener) = (socket.local_addr().unwrap(), socket.listen(1).unwrap());
    // The kernel ignores further attempts once the accept queue is full.
    let connect = || std::net::TcpStream::connect_timeout(&silent, Duration::from_millis(500)).ok();
    let _queued: Vec<_> = std::iter::from_fn(connect).take(16).collect();
    let stub = Stub::responding(OK).await;
    let upstream = upstream(&[silent, stub.address], 8);
    exchange(&upstream).await.unwrap();
    assert_eq!(stub.seen().len(), 1);
    assert!(!upstream.replicas[0].health.is_healthy());
}

#[tokio::test]
async fn replica_is_frozen_only_while_its_checks_time_out_and_another_is_healthy() {
    let stubs = [Stub::responding(OK).await, Stub::responding(OK).await];
    let upstream = upstream(&[stubs[0].address, stubs[1].address], 8);
    let connection = upstream.connection().await.unwrap();
    tokio::time::pause();
    connection.replica.health.checked(false, &"failed");
    for (times_out, can_move) in [(false, true), (true, false), (true, true)] {
        connection.replica.health.note_silence(times_out.then(Instant::now));
        upstream.replicas[1].health.checked(can_move, &"checked");
        let frozen = tokio::time::timeout(2 * FROZEN_AFTER, upstream.frozen(&connection));
        assert_eq!(frozen.await.is_ok(), times_out && can_move);
    }
}
