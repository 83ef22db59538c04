//! The shutdown of a cluster's only node, whose clients have no other gateway.

use std::future::ready;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::Host;
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// Longer than a test may take.
const LONG_WAIT: &str = "--set gateway.finish_within=15m";

#[test]
fn node_serves_new_requests_until_the_earlier_ones_have_finished() {
    run(async {
        let upstream = Upstream::start().await;
        let host = Host::new(&upstream);
        let mut node = host.deploy(LONG_WAIT).await;
        let slow = Order::new("slow").path("/orders?gated");
        let (response, ()) = tokio::join!(slow.post(node.gateway), async {
            until("the slow request runs", || ready(upstream.executions("slow") == 1)).await;
            node.terminate();
            node.logs("shutting down").await;
            assert_eq!(Order::new("new").post(node.gateway).await.status, 201);
            upstream.release();
        });
        assert_eq!(response.status, 201);
        assert!(node.succeeded().await);
    });
}

#[test]
fn unprotected_streams_do_not_get_the_long_wait() {
    run(async {
        let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = Host::new(&Upstream::start().await);
        let options = format!("{LONG_WAIT} --upstream http://{}", api.local_addr().unwrap());
        let mut node = host.deploy(&options).await;
        let open = async |media_type: &str| {
            let mut client = TcpStream::connect(node.gateway).await.unwrap();
            client.write_all(b"GET / HTTP/1.1\r\nhost: shop\r\n\r\n").await.unwrap();
            let (mut server, _) = api.accept().await.unwrap();
            server.read_u8().await.unwrap();
            let start = format!("HTTP/1.1 200 OK\r\ncontent-type: {media_type}\r\n\r\n:\n\n");
            server.write_all(start.as_bytes()).await.unwrap();
            client.read_u8().await.unwrap();
            (client, server)
        };
        let (mut events, _source) = open("text/event-stream").await;
        let _download = open("text/plain").await;

        node.terminate();
        let mut rest = String::new();
        events.read_to_string(&mut rest).await.unwrap();
        assert!(rest.ends_with("0\r\n\r\n"), "an event stream ends normally: {rest}");
        assert!(TcpStream::connect(node.gateway).await.is_ok(), "the port stays open");
        assert!(node.succeeded().await);
    });
}

#[test]
fn unprotected_requests_that_have_an_end_get_the_long_wait() {
    run(async {
        let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = Host::new(&Upstream::start().await);
        let address = api.local_addr().unwrap();
        let options = format!("--set gateway.finish_within=60s --upstream http://{address}");
        let mut node = host.deploy(&options).await;
        let open = async |start: &str| {
            let mut client = TcpStream::connect(node.gateway).await.unwrap();
            let request = b"POST /reports HTTP/1.1\r\nhost: shop\r\ncontent-length: 0\r\n\r\n";
            client.write_all(request).await.unwrap();
            let (mut server, _) = api.accept().await.unwrap();
            server.read_u8().await.unwrap();
            server.write_all(start.as_bytes()).await.unwrap();
            (client, server)
        };
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n";
        let slow = open("").await;
        let download = open(&format!("{head}do")).await;

        node.terminate();
        node.logs("shutting down").await;
        // Both outlast the wait for streams, and the download also outlasts the other request.
        let rests = [(slow, 9, format!("{head}done")), (download, 2, "ne".to_owned())];
        for ((mut client, mut server), seconds, rest) in rests {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            server.write_all(rest.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            while !response.ends_with(b"done") {
                response.push(client.read_u8().await.unwrap());
            }
        }
        assert!(node.succeeded().await);
    });
}
