use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;
use crate::gateway::upstream::{SendError, Upstream};

const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";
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
    (listener, upstream)
}

async fn gunicorn() -> (TcpListener, Upstream) {
    replica(&[GUNICORN, &[CONTINUE, GUNICORN].concat()]).await
}

/// A TCP proxy would turn the end of this process into the end of a body that was held back.
#[tokio::test]
async fn request_reaches_a_busy_gunicorn_whole() {
    let (listener, upstream) = gunicorn().await;
    let _payment = pay(&upstream);
    let (_stream, request) = accept(&listener).await;
    assert!(request.contains("expect: 100-continue") && request.ends_with("{}"), "{request}");
}

#[tokio::test]
async fn request_is_unsent_only_with_every_part_of_the_proof() {
    for missing in ["nothing", "confirmation", "silence", "reset", "refusal", "size"] {
        let (listener, upstream) = match missing {
            "confirmation" => replica(&[GUNICORN, GUNICORN]).await,
            _ => gunicorn().await,
        };
        let payment = post(&upstream, " ".repeat(if missing == "size" { 9000 } else { 2 }));
        let (mut stream, _) = accept(&listener).await;
        if missing == "silence" {
            stream.write_all(CONTINUE.as_bytes()).await.unwrap();
        }
        if missing != "reset" {
            stream.set_zero_linger().unwrap();
        }
        let _listener = (missing == "refusal").then_some(listener);
        drop(stream);
        let is_unsent = matches!(payment.await.unwrap(), Err(SendError::Unsent { .. }));
        assert_eq!(is_unsent, missing == "nothing", "{missing}");
    }
}

#[tokio::test]
async fn abandoned_request_is_reset_instead_of_truncated() {
    let (listener, upstream) = gunicorn().await;
    let (payment, (mut stream, _)) = (pay(&upstream), accept(&listener).await);
    payment.abort();
    assert_eq!(stream.read(&mut [0]).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn other_servers_get_the_unchanged_request() {
    let rejection = GUNICORN.replace("204 OK", "417 No\r\ncontent-length: 0");
    for responses in [
        &[GUNICORN, "HTTP/1.1 204 OK\r\nconnection: close\r\n\r\n"][..],
        &[&GUNICORN.replace("gunicorn", "gunicorn/asgi")],
        &[&GUNICORN.replace("gunicorn", "gunicorn\r\nvia: 1.1 proxy")],
        &[GUNICORN, &rejection, GUNICORN],
    ] {
        let (listener, upstream) = replica(responses).await;
        let (_payment, (_stream, request)) = (pay(&upstream), accept(&listener).await);
        assert!(request.ends_with("{}") && !request.contains("expect"), "{request}");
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
    upstream.replicas[0].backlog.known().is_confirmed = true;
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
        backlog.known().is_confirmed = true;
        backlog.known().silent_since = Some(Instant::now());
        if is_draining {
            backlog.closed_idle();
        }
        upstream.within_lease(protocol::lease::LEASE_MIN).connection().await.is_ok()
    };
    assert_eq!(tokio::join!(connects(false), connects(true)), (true, false));
}
