use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use http::{Request, Uri};
use http_body_util::BodyExt;
use tokio::net::TcpListener;
use tokio::runtime;
use tokio::time::timeout;

use super::*;
use crate::config::process::upstream::UpstreamSettings;
use crate::gateway::tests::stub::{Step, Stub, TIMEOUT};
use crate::gateway::upstream::{SendError, Upstream};
use crate::net::resolver::Host;
use crate::net::resolver::tests::{point_at, scripted};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

fn uri(address: std::net::SocketAddr) -> Uri {
    format!("http://{address}").parse().unwrap()
}

/// An upstream whose boot clock is fixed at zero.
fn upstream(stub: &Stub) -> Upstream {
    Upstream::new(&uri(stub.address), None, Arc::new(|| Duration::ZERO))
}

fn post(body: &str) -> Request<Body> {
    Request::post("/orders").header("host", "shop").body(Body::from(body.to_owned())).unwrap()
}

async fn exchange(upstream: &Upstream) -> Result<String, SendError> {
    let connection = upstream.connection().await.unwrap();
    let response = connection.send(upstream, post("{}"), None).await?;
    let body = response.into_body().collect().await.map_err(SendError::Lost)?;
    Ok(String::from_utf8(body.to_bytes().to_vec()).unwrap())
}

#[tokio::test]
async fn a_connection_serves_one_request_after_another() {
    let stub = Stub::responding(OK).await;
    let upstream = upstream(&stub);
    for _ in 0..3 {
        assert_eq!(exchange(&upstream).await.unwrap(), "ok");
        assert_eq!(upstream.idle(), 1);
    }
    assert_eq!((stub.connections(), stub.seen().len()), (1, 3));
}

#[tokio::test]
async fn connection_of_the_same_runtime_is_preferred_only_while_it_is_fresh() {
    let stub = Stub::responding(OK).await;
    let upstream = upstream(&stub);
    let other = runtime::Builder::new_current_thread().build().unwrap();
    let own = Handle::current().id();
    let foreign = other.handle().id();
    other.shutdown_background();
    let mut pair = [upstream.connection().await.unwrap(), upstream.connection().await.unwrap()];
    let replica = Arc::clone(&pair[0].replica);

    tokio::time::pause();
    for (pause, expected) in [(Duration::ZERO, [own, foreign]), (LOCAL_IDLE_MAX, [foreign, own])] {
        for (connection, runtime) in pair.into_iter().zip([own, foreign]) {
            tokio::time::advance(pause).await;
            let connection = Connection { runtime, keep_alive: TIMEOUT, ..*connection };
            upstream.pool.check_in(Box::new(connection));
        }
        pair = [(); 2].map(|()| upstream.pool.take_idle(&replica, Version::HTTP_11).unwrap());
        assert_eq!(pair.each_ref().map(|connection| connection.runtime), expected);
    }
}

#[tokio::test]
async fn partly_read_response_closes_its_connection() {
    let stub = Stub::responding("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nab").await;
    let upstream = upstream(&stub);
    let connection = upstream.connection().await.unwrap();
    let response = connection.send(&upstream, post("{}"), None).await.unwrap();
    drop(response);
    assert_eq!(upstream.idle(), 0);
    stub.closed(1).await;
}

#[tokio::test]
async fn a_refused_connection_is_unreachable() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let upstream = Upstream::new(&uri(address), None, Arc::new(|| Duration::ZERO));
    assert!(matches!(upstream.connection().await, Err(ConnectError::Connect(_))));
}

#[tokio::test]
async fn an_unknown_name_is_unreachable() {
    // A label of more than 63 bytes cannot be encoded, so the resolver fails without a query.
    let name = format!("http://{}.invalid:1", "a".repeat(64)).parse().unwrap();
    let upstream = Upstream::new(&name, None, Arc::new(|| Duration::ZERO));
    assert!(upstream.connection().await.is_err());
}

/// The upstream closes after reading the request, which must not be resent.
#[tokio::test]
async fn no_resend_on_dead_keepalive() {
    let responded = vec![Step::Write(OK.into())];
    let stub = Stub::scripted([responded.clone(), vec![Step::Close], responded]).await;
    let upstream = upstream(&stub);
    exchange(&upstream).await.unwrap();
    assert!(matches!(exchange(&upstream).await, Err(SendError::LostOnReuse(..))));
    assert_eq!(stub.seen().len(), 2, "the second request came once");
    assert_eq!(stub.connections(), 1);
}

#[tokio::test]
async fn a_pooled_connection_that_the_upstream_closed_is_not_used() {
    let stub = Stub::always(vec![Step::Write(OK.into()), Step::Close]).await;
    let upstream = upstream(&stub);
    for _ in 0..3 {
        assert_eq!(exchange(&upstream).await.unwrap(), "ok");
        stub.closed(stub.connections()).await;
    }
    assert_eq!((stub.connections(), stub.seen().len()), (3, 3));
}

/// If a checked-out connection closes before any write, the request is reported as unsent.
#[tokio::test]
async fn a_dead_connection_that_took_no_byte_proves_that_nothing_was_sent() {
    let go = Arc::new(tokio::sync::Notify::new());
    let script = vec![Step::Write(OK.into()), Step::Wait(go.clone()), Step::Close];
    let stub = Stub::always(script).await;
    let upstream = upstream(&stub);
    exchange(&upstream).await.unwrap();
    let connection = upstream.connection().await.unwrap();
    assert!(connection.pooled);
    go.notify_one();
    let died = async {
        while !connection.sender.is_closed() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, died).await.unwrap();
    match connection.send(&upstream, post("{}"), None).await {
        Err(SendError::Unsent { request: Some(_), pooled: true, .. }) => {}
        other => panic!("{:?}", other.map(|response| response.status())),
    }
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn a_permission_that_has_lapsed_sends_nothing() {
    let stub = Stub::responding(OK).await;
    let now_ms = Arc::new(AtomicU64::new(0));
    let clock = now_ms.clone();
    let upstream = Upstream::new(
        &uri(stub.address),
        None,
        Arc::new(move || Duration::from_millis(clock.load(Ordering::Relaxed))),
    );
    let connection = upstream.connection().await.unwrap();
    now_ms.store(250, Ordering::Relaxed);
    let sent = connection.send(&upstream, post("{}"), Some(Duration::from_millis(250))).await;
    match sent {
        Err(SendError::Unsent { pooled: false, .. }) => {}
        other => panic!("{:?}", other.map(|response| response.status())),
    }
    stub.closed(1).await;
    assert!(stub.seen().is_empty());
}

#[tokio::test]
async fn idle_connections_are_closed_when_they_become_old() {
    let stub = Stub::responding(OK).await;
    let upstream = upstream(&stub);
    exchange(&upstream).await.unwrap();
    stub.closed(1).await;
    assert_eq!(upstream.idle(), 0);
    exchange(&upstream).await.unwrap();
    assert_eq!(stub.connections(), 2);
}

#[tokio::test]
async fn trailers_are_dropped() {
    let response = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n\
        2\r\nok\r\n0\r\nx-sum: 1\r\n\r\n";
    let stub = Stub::responding(response).await;
    let upstream = upstream(&stub);
    let connection = upstream.connection().await.unwrap();
    let response = connection.send(&upstream, post("{}"), None).await.unwrap();
    let collected = response.into_body().collect().await.unwrap();
    assert!(collected.trailers().is_none());
    assert_eq!(collected.to_bytes(), "ok");
    assert_eq!(upstream.idle(), 1);
}

#[tokio::test]
async fn a_head_without_end_is_cut_off() {
    let mut endless = b"HTTP/1.1 200 OK\r\n".to_vec();
    endless.extend(format!("x: {}\r\n", "a".repeat(1000)).repeat(200).into_bytes());
    let stub = Stub::always(vec![Step::Write(endless)]).await;
    assert!(matches!(exchange(&upstream(&stub)).await, Err(SendError::Lost(_))));
}

#[tokio::test]
async fn endless_interim_responses_are_cut_off_but_a_long_body_is_not() {
    let hints = "HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n";
    let stub = Stub::responding(&hints.repeat(60_000)).await;
    assert!(matches!(exchange(&upstream(&stub)).await, Err(SendError::Lost(_))));
    stub.closed(1).await;
    let body = "x".repeat(3 << 20);
    let response =
        format!("{hints}HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let stub = Stub::responding(&response).await;
    assert_eq!(exchange(&upstream(&stub)).await.unwrap().len(), body.len());
}

#[test]
fn an_upstream_has_a_host_and_a_port() {
    for (text, host, port) in [
        ("http://127.0.0.1:9999", "127.0.0.1", 9999),
        ("http://api.internal", "api.internal", 80),
        ("http://[::1]:8080/", "::1", 8080),
    ] {
        let upstream = Upstream::new(&text.parse().unwrap(), None, Arc::new(|| Duration::ZERO));
        let replica = &upstream.replicas[0];
        assert_eq!((replica.host.name.as_str(), replica.host.port), (host, port), "{text}");
    }
}

#[tokio::test]
async fn connection_is_not_reused_after_an_unhandled_exception() {
    for (head, idle) in [("500 No", 0), ("503 No\r\nserver: uvicorn", 0), ("503 No", 1)] {
        let stub =
            Stub::always(vec![Step::Write(OK.replace("200 OK", head).as_str().into())]).await;
        let upstream = upstream(&stub);
        exchange(&upstream).await.unwrap();
        assert_eq!(upstream.idle(), idle, "{head}");
    }
}

#[tokio::test]
async fn traffic_follows_a_moved_name_and_outlasts_a_failed_lookup() {
    let old = Stub::responding(OK).await;
    let new = Stub::responding(OK).await;
    // As under steady traffic, no connection is ever idle for long enough to close.
    let timeouts = UpstreamTimeouts { idle: Duration::from_secs(3600), ..Default::default() };
    let pool = Arc::new(Pool::new(timeouts, 8, 0, Arc::new(|| Duration::ZERO)));
    let settings = UpstreamSettings::single(&"http://api.test".parse().unwrap(), None);
    let mut replica = Replica::new("", 0, &settings);
    replica.host = Host::with_lookup("api.test", 80, scripted);
    let mut upstream = Upstream::start("", &settings, &pool);
    upstream.replicas = Arc::new([Arc::new(replica)]);

    point_at(Some(old.address));
    for _ in 0..2 {
        exchange(&upstream).await.unwrap();
    }
    for address in [Some(new.address), None] {
        point_at(address);
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(45)).await;
        tokio::time::resume();
        assert_eq!(exchange(&upstream).await.unwrap(), "ok");
    }
    assert_eq!((old.connections(), old.seen().len()), (1, 2));
    assert_eq!((new.connections(), new.seen().len()), (2, 2));
}

#[tokio::test]
async fn reuse_stops_after_several_early_closes_and_resumes_with_a_second_response() {
    let close = Arc::new(tokio::sync::Notify::new());
    let closing = vec![Step::Write(OK.into()), Step::Wait(close.clone()), Step::Close];
    let scripts = vec![closing; 5].into_iter().chain([vec![Step::Write(OK.into())]]);
    let stub = Stub::scripted(scripts).await;
    let upstream = upstream(&stub);
    let closes = Arc::clone(&upstream.replicas[0].early_closes);
    for closed in 1..=5 {
        exchange(&upstream).await.unwrap();
        assert_eq!(upstream.idle() > 0, closed <= 3, "{closed}");
        close.notify_one();
        stub.closed(closed).await;
        while closed == 3 && closes.allow_reuse() {
            tokio::task::yield_now().await;
        }
        upstream.pool.close_idle(&upstream.replicas[0]);
    }

    exchange(&upstream).await.unwrap();
    stub.closed(6).await;
    assert!(stub.seen()[6].head.starts_with("OPTIONS / "));
    for _ in 0..3 {
        exchange(&upstream).await.unwrap();
    }
    assert_eq!((stub.connections(), stub.seen().len()), (7, 10));
}

#[tokio::test]
async fn announced_closes_and_those_after_a_second_response_keep_reuse() {
    let announced = OK.replace("content-length", "connection: close\r\ncontent-length");
    let [open, last] = [vec![Step::Write(OK.into())], vec![Step::Write(OK.into()), Step::Close]];
    for scripts in [vec![vec![Step::Write(announced.into()), Step::Close]], vec![open, last]] {
        let stub = Stub::scripted(scripts.iter().cycle().take(20).cloned()).await;
        let upstream = upstream(&stub);
        for closed in 1..=6 {
            for _ in &scripts {
                exchange(&upstream).await.unwrap();
            }
            stub.closed(closed).await;
            assert!(upstream.replicas[0].early_closes.allow_reuse());
        }
        assert_eq!(stub.connections(), 6);
    }
}

#[tokio::test]
async fn only_a_lost_write_counts_against_the_server() {
    for (method, is_healthy) in [("GET", true), ("HEAD", true), ("POST", false)] {
        let stub = Stub::scripted([vec![Step::Write(OK.into())], vec![Step::Close]]).await;
        let upstream = upstream(&stub);
        exchange(&upstream).await.unwrap();
        let request = Request::builder().method(method).body(Body::empty()).unwrap();
        let sent = upstream.connection().await.unwrap().send(&upstream, request, None).await;
        assert!(matches!(sent, Err(SendError::LostOnReuse(..))), "{method}");
        assert_eq!(upstream.replicas[0].health.is_healthy(), is_healthy, "{method}");
    }
}

#[tokio::test]
async fn server_that_closed_a_reused_connection_is_up_unless_it_has_crashed() {
    let stub = Stub::scripted([vec![Step::Write(OK.into())], vec![Step::Close]]).await;
    let upstream = upstream(&stub);
    exchange(&upstream).await.unwrap();
    let Err(SendError::LostOnReuse(_, server)) = exchange(&upstream).await else { panic!() };
    assert!(server.is_still_up().await);
    assert_eq!(stub.seen().len(), 2);
    drop(stub);
    assert!(!server.is_still_up().await);
}
