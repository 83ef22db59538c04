//! The HAProxy configuration that the deployment guide shows.

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};

use http::Method;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::{request, without_tls};
use crate::support::http::{raw, send};
use crate::support::proxy::{Kind, Proxy};
use crate::support::{run, until};

/// Answers as a gateway that is cut off from its cluster. A read gets its own head as the body.
async fn answer(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
            return;
        }
    }

    let status = if head.contains("/readyz") { "503 Not Ready" } else { "200 OK" };
    let lines = if head.starts_with("GET /many ") { 120 } else { 1 };
    let fields = format!("{}content-length: {}\r\n", "link: a\r\n".repeat(lines), head.len());
    let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\n{fields}\r\n{head}");
    drop(stream.write_all(response.as_bytes()).await);
}

/// Stops accepting when `silence` resolves, but keeps the port open.
async fn serve(listener: TcpListener, silence: impl Future) {
    let accept = async {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream));
        }
    };
    tokio::select! {
        () = accept => {}
        _ = silence => pending().await,
    }
}

/// Starts HAProxy in front of three hosts, which serve everything on `port`.
async fn start(port: u16) -> Proxy {
    let text = include_str!("../../../../src/cli/cluster/init/haproxy.cfg");
    let configure = |own: SocketAddr| {
        let text = without_tls(text).replace("7201", "8080").replace("8080", &port.to_string());
        // The checks give up sooner.
        let text = text.replace("check 2s", "check 500ms").replace("inter 1s", "inter 200ms");
        vec![text.replace("127.0.0.1:8800", &own.to_string()).replace("$HOST", "127.0.0.")]
    };
    Kind::Haproxy.start(configure).await
}

#[test]
#[ignore = "needs HAProxy"]
fn guides_haproxy_passes_large_heads_and_serves_reads_while_two_hosts_are_silent() {
    run(async {
        let third = TcpListener::bind("127.0.0.3:0").await.unwrap();
        let port = third.local_addr().unwrap().port();
        tokio::spawn(serve(third, pending::<()>()));
        let mut voices = Vec::new();
        for host in [1, 2] {
            let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), port)).await.unwrap();
            let (voice, silence) = oneshot::channel::<()>();
            tokio::spawn(serve(listener, silence));
            voices.push(voice);
        }

        let proxy = start(port).await;
        drop(voices);
        for event in ["has no server available", "alive/node-1 is DOWN", "alive/node-2 is DOWN"] {
            until(event, async || proxy.log().contains(event)).await;
        }

        let token = format!("Bearer {}", "t".repeat(16_000));
        let long = send(proxy.address, Method::GET, "/", &[("authorization", &token)], "").await;
        assert_eq!(long.unwrap().status, 200);

        let many = b"GET /many HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        assert_eq!(raw(proxy.address, many).await.status, 200);

        let head = request(&proxy, &Method::GET, "/", &[("x-dry-run", "1")], "").await;
        assert!(head.text().contains("\r\nX-Dry-Run: 1\r\n"), "{head:?}");
        assert!(head.text().contains("\r\nAuthorization: "), "{head:?}");
    });
}
