//! Clients that read slowly, or fall silent. The timeouts are scaled down.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, parse};
use crate::support::policy::{api_key, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run};

const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// `GET http://a/` in HPACK.
const GET: &[u8] = b"\x82\x86\x84\x01\x01a";

/// Far below the 240 s that a ping takes to fail.
const CLOSED_WITHIN: Duration = Duration::from_secs(30);

async fn start(upstream: &Upstream, rules: &str, settings: &str) -> Cluster {
    let setup = Setup::single(policy(&["a"], rules), upstream.address);
    Setup { gateway: settings.to_owned(), ..setup }.start().await
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Sends `frames` over HTTP/2, and then nothing more.
async fn send_frames(cluster: &Cluster, frames: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.gateway(0)).await.unwrap();
    let preface = &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..];
    stream.write_all(&[preface, &frame(SETTINGS, 0, 0, &[]), frames].concat()).await.unwrap();
    stream
}

async fn closed(mut stream: TcpStream) {
    drop(stream.read_to_end(&mut Vec::new()).await);
}

#[test]
fn silent_http2_clients_lose_their_connections() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&upstream, "", "client_idle_timeout = '1s'").await;
        let served = send_frames(&cluster, &frame(HEADERS, END_STREAM | END_HEADERS, 1, GET)).await;
        let unfinished = send_frames(&cluster, &frame(HEADERS, END_STREAM, 1, GET)).await;
        for stream in [served, unfinished] {
            timeout(CLOSED_WITHIN, closed(stream)).await.expect("the gateway closes it");
        }
    });
}

#[test]
fn unfinished_http2_heads_get_an_eighth_of_the_memory_limit() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&upstream, "", "[memory]\nlimit = '128MiB'").await;

        // Each field is `x`, with a value of 100 bytes.
        let fields = [&b"\x00\x01x\x64"[..], &[b'y'; 100]].concat().repeat(150);
        let head = [frame(HEADERS, END_STREAM, 1, GET), frame(CONTINUATION, 0, 1, &fields)];
        let mut connections = FuturesUnordered::new();
        for _ in 0..40 {
            connections.push(closed(send_frames(&cluster, &head.concat()).await));
        }

        // The other 32 last until the header timeout.
        let refused = timeout(CLOSED_WITHIN, connections.by_ref().take(8).count()).await;
        refused.expect("the gateway closes the excess");
        cluster.logged(0, "header blocks are unfinished").await;
        assert!(timeout(Duration::from_millis(100), connections.next()).await.is_err());
        assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(0)).await.status, 201);
    });
}

/// The client reads 1.4 times as fast as it must, as at 3 kB/s under the default timeout.
#[cfg(target_os = "linux")]
#[test]
fn reader_just_above_the_slowest_rate_gets_a_whole_keyed_response() {
    const BYTES: usize = 1_500_000;
    run(async {
        let upstream = Upstream::start().await;
        upstream.on("/orders", |_, _| http::Response::new(whole(vec![b'x'; BYTES])));
        let rules = "[defaults]\nmax_snapshot = '1MiB'";
        let cluster = start(&upstream, rules, "client_send_timeout = '1s'").await;

        let mut stream = TcpStream::connect(cluster.gateway(0)).await.unwrap();
        let credential = format!("Authorization: Bearer {}", api_key("a"));
        let fields = format!("Host: a\r\nConnection: close\r\nIdempotency-Key: k\r\n{credential}");
        let request = format!("POST /orders HTTP/1.1\r\n{fields}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();

        let mut received = vec![0; 40 * 9_000];
        for part in received.chunks_mut(9_000) {
            stream.read_exact(part).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        stream.read_to_end(&mut received).await.unwrap();
        assert_eq!(parse(&received).body.len(), BYTES);
    });
}
