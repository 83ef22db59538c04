//! WebSocket tunnels to FastAPI under uvicorn.

use std::net::SocketAddr;
use std::process::Command;

use http::Method;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::policy::policy;
use crate::support::{run, tools, until};

/// Returns the connection and the response head.
async fn handshake(address: SocketAddr, path: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: shop.test\r\nauthorization: Bearer key-of-a\r\n\
         connection: keep-alive, Upgrade\r\nupgrade: WebSocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    (stream, head)
}

pub(crate) async fn open(address: SocketAddr) -> TcpStream {
    let (stream, head) = handshake(address, "/echo").await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    stream
}

/// The first byte and the payload of the next short frame that is not a ping.
async fn frame(stream: &mut TcpStream) -> (u8, Vec<u8>) {
    loop {
        let [kind, length] = stream.read_u16().await.unwrap().to_be_bytes();
        let mut payload = vec![0; length.into()];
        stream.read_exact(&mut payload).await.unwrap();
        if kind != 0x89 {
            return (kind, payload);
        }
    }
}

pub(crate) async fn assert_echoes(stream: &mut TcpStream) {
    stream.write_all(b"\x81\x84\0\0\0\0<a>\n").await.unwrap();
    assert_eq!(frame(stream).await, (0x81, b"<a>\n".to_vec()));
}

#[test]
#[ignore = "needs FastAPI"]
fn websockets_are_tunnelled_and_closed_at_shutdown() {
    run(async {
        let app = App::fastapi().await;
        for mode in ["enforce", "shadow"] {
            let policy = policy(&["a"], &format!("[defaults]\nmode = '{mode}'"));
            let mut cluster = Setup::single(policy, app.address).start().await;
            let gateway = cluster.gateway(0);
            let mut client = Command::new(tools::python("fastapi"));
            client.arg(tools::app("fastapi").join("echo_client.py"));
            assert!(client.arg(format!("ws://{gateway}/echo")).status().unwrap().success());
            assert!(handshake(gateway, "/missing").await.1.starts_with("HTTP/1.1 403"));
            let mut stream = open(gateway).await;
            assert_echoes(&mut stream).await;
            assert_eq!(cluster.stop(0).await, Some(0));
            assert_eq!(frame(&mut stream).await, (0x88, 1001_u16.to_be_bytes().to_vec()));
            assert!(!cluster.log(0).contains("shutdown aborted"));
        }
    });
}

#[test]
#[ignore = "needs FastAPI"]
fn websockets_leave_connections_for_requests() {
    run(async {
        let app = App::fastapi().await;
        let mut cluster = Setup::single(policy(&["a"], ""), app.address).prepare();
        let mut command = Command::new("sh");
        command.args(["-c", "ulimit -n 640 && exec \"$0\" \"$@\" 2>1.log"]);
        command.args([
            env!("CARGO_BIN_EXE_oncegate"),
            "serve",
            "--config=1.toml",
            "--policy=policy.toml",
        ]);
        cluster.start_command(0, &mut command);
        cluster.ready().await;
        let gateway = cluster.gateway(0);
        let mut tunnels = vec![open(gateway).await];
        let refusal = loop {
            match handshake(gateway, "/echo").await {
                (stream, head) if head.starts_with("HTTP/1.1 101") => tunnels.push(stream),
                (_, head) => break head,
            }
        };
        assert!(
            refusal.starts_with("HTTP/1.1 503") && refusal.contains("retry-after"),
            "{refusal}"
        );
        assert_eq!(send(gateway, Method::GET, "/executions", &[], "").await.unwrap().status, 200);
        assert_echoes(&mut tunnels.pop().unwrap()).await;
        let is_accepted =
            || async { handshake(gateway, "/echo").await.1.starts_with("HTTP/1.1 101") };
        until("the closed tunnel frees its slot", is_accepted).await;
    });
}
