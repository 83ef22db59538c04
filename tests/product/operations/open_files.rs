//! Connections never use the file descriptors that storage needs.

use std::fs::File;
use std::process::Command;

use bytes::Bytes;
use futures_util::future::join_all;
use http::Request;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::TcpStream;

use crate::support::cluster::{Cluster, Setup};
use crate::support::policy::{api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// Starts one node with these open-file limits.
async fn start(soft: u32, hard: u32) -> (Cluster, Upstream) {
    // The test holds the other end of every connection.
    let (own_soft, own_hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, own_hard.min(10_240).max(own_soft), own_hard).unwrap();
    let upstream = Upstream::start().await;
    let mut cluster = Setup::single(policy(&["a"], ""), upstream.address).prepare();
    let script = format!("ulimit -Sn {soft} && ulimit -Hn {hard} && exec \"$0\" \"$@\"");
    let mut command = Command::new("sh");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_oncegate")]);
    command.args(["serve", "--config=1.toml", "--policy=policy.toml"]);
    command.stderr(File::create(cluster.folder.path().join("1.log")).unwrap());
    cluster.start_command(0, &mut command);
    (cluster, upstream)
}

/// A request that the upstream takes one second to serve.
fn slow_request(number: usize) -> Request<Empty<Bytes>> {
    Request::post("http://shop.test/orders?hold=1000")
        .header("host", "shop.test")
        .header("authorization", format!("Bearer {}", api_key("a")))
        .header("idempotency-key", format!("key-{number:032}"))
        .body(Empty::new())
        .unwrap()
}

/// Whether a request succeeded. A failure must be one that executed nothing and can be retried.
async fn succeeded(response: http::Response<hyper::body::Incoming>) -> bool {
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert!(status == 201 || body["retryable"] == true, "{status}: {body}");
    status == 201
}

async fn assert_unharmed(mut cluster: Cluster, upstream: &Upstream, requests: usize) {
    assert_eq!(upstream.ledger().len(), requests);
    cluster.ready().await;
    assert_eq!(cluster.stop(0).await, Some(0));
    assert!(!cluster.log(0).contains("Too many open files"));
}

#[test]
fn seven_hundred_keep_alive_clients_are_served_with_1024_open_files() {
    run(async {
        let (mut cluster, upstream) = start(1024, 1024).await;
        cluster.ready().await;
        let gateway = cluster.gateway(0);
        // No client closes its connection before all of them have been served.
        let connections = join_all((0..700).map(|number| async move {
            loop {
                let stream = TokioIo::new(TcpStream::connect(gateway).await.unwrap());
                let (mut sender, connection) = http1::handshake(stream).await.unwrap();
                tokio::spawn(connection);
                if succeeded(sender.send_request(slow_request(number)).await.unwrap()).await {
                    return sender;
                }
            }
        }));
        drop(connections.await);
        assert_unharmed(cluster, &upstream, 700).await;
    });
}

#[test]
fn http2_streams_share_a_bounded_number_of_upstream_connections() {
    run(async {
        let (mut cluster, upstream) = start(1024, 1024).await;
        cluster.ready().await;
        let mut senders = Vec::new();
        for _ in 0..12 {
            let stream = TokioIo::new(TcpStream::connect(cluster.gateway(0)).await.unwrap());
            let (sender, connection) =
                http2::handshake(TokioExecutor::new(), stream).await.unwrap();
            tokio::spawn(connection);
            senders.push(sender);
        }
        join_all((0..1200).map(|number| {
            let sender = &senders[number % senders.len()];
            until("the request succeeds", move || async move {
                succeeded(sender.clone().send_request(slow_request(number)).await.unwrap()).await
            })
        }))
        .await;
        assert_unharmed(cluster, &upstream, 1200).await;
    });
}

#[test]
fn a_low_soft_limit_is_raised() {
    run(async {
        let (mut cluster, _upstream) = start(64, 2048).await;
        cluster.ready().await;
        assert!(cluster.log(0).contains("\"open_files\":2048"), "{}", cluster.log(0));
    });
}

#[test]
fn a_hard_limit_that_is_too_low_is_refused_before_anything_is_written() {
    run(async {
        let (mut cluster, _upstream) = start(256, 256).await;
        cluster.ended(0).await;
        let log = cluster.log(0);
        assert!(log.contains("the open-file limit is 256") && log.contains("ulimit -n"), "{log}");
        assert!(!cluster.folder.path().join("data").exists());
    });
}
