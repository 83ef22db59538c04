//! A node whose stderr is a pipe that nobody reads.

use std::io::{self, PipeReader};
use std::process::Command;
use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::total;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

const DROPPED: &str = "oncegate_log_lines_dropped_total";

/// The access lines of this many requests fill a pipe.
const BURST: usize = 500;

#[test]
fn unread_log_drops_and_counts_access_lines_while_the_node_serves() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, pipe) = start(&upstream, &[]).await;
        let mut sent = 0;
        while total(&cluster, DROPPED).await == 0.0 {
            assert!(sent < 40 * BURST, "the buffer has no bound");
            burst(&cluster).await;
            sent += BURST;
        }
        let dropped_of_bursts = total(&cluster, DROPPED).await as usize;

        assert_eq!(Order::new(&fresh_key()).deliver(cluster.gateway(0)).await.status, 201);
        let changed = policy(&["a", "b"], &admin("ops", "operator"));
        assert_eq!(cluster.apply(0, &changed, false).await.status, 200);
        let token = [("authorization", "Bearer ops")];
        let audit = send(cluster.api(0), Method::GET, "/v1/admin/audit", &token, "").await.unwrap();
        assert!(audit.text().contains(r#""by":"ops""#), "{}", audit.text());
        let dropped = total(&cluster, DROPPED).await as u64;

        // The reader returns as the node stops, and gets every line that was not counted.
        let reader = std::thread::spawn(|| io::read_to_string(pipe).unwrap());
        assert_eq!(cluster.stop(0).await, Some(0));
        let log = reader.join().unwrap();
        assert_eq!(log.matches("/burst").count() + dropped_of_bursts, sent);
        assert!(log.contains("policy update requested"));
        let gap = log.lines().find(|line| line.contains("log lines were dropped")).unwrap();
        assert_eq!(serde_json::from_str::<Value>(gap).unwrap()["count"], dropped);
    });
}

#[test]
fn failed_node_exits_and_leaves_its_last_message_in_a_full_pipe() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, pipe) = start(&upstream, &["--failpoint=defect-in-consensus:200"]).await;
        burst(&cluster).await;

        let gateway = cluster.gateway(0);
        while Order::new(&fresh_key()).try_post(gateway).await.is_ok() {}
        assert_eq!(cluster.ended(0).await.code(), Some(1));

        let log = io::read_to_string(pipe).unwrap();
        let fatal = log.lines().rfind(|line| line.starts_with("oncegate: "));
        assert!(fatal.is_some_and(|line| line.contains("internal error")), "{fatal:?}");
    });
}

async fn start(upstream: &Upstream, more: &[&str]) -> (Cluster, PipeReader) {
    let policy = policy(&["a"], &admin("ops", "operator"));
    let mut cluster = Setup::single(policy, upstream.address).prepare();
    let (reader, writer) = io::pipe().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(["serve", "--config=1.toml", "--policy=policy.toml", "--access-log"]);
    cluster.start_command(0, command.args(more).stderr(writer));
    cluster.ready().await;
    (cluster, reader)
}

/// Sends [`BURST`] requests with long paths on one connection, and waits for their responses.
async fn burst(cluster: &Cluster) {
    let head = format!("GET /burst/{} HTTP/1.1\r\nhost: test\r\n", "x".repeat(240));
    let requests = format!("{head}\r\n").repeat(BURST - 1) + &head + "connection: close\r\n\r\n";
    let mut stream = TcpStream::connect(cluster.api(0)).await.unwrap();
    let (mut input, mut output) = stream.split();

    let mut responses = String::new();
    let exchange = async {
        tokio::try_join!(
            output.write_all(requests.as_bytes()),
            input.read_to_string(&mut responses)
        )
    };
    timeout(Duration::from_secs(60), exchange).await.expect("the node hangs").unwrap();
    assert_eq!(responses.matches("HTTP/1.1 ").count(), BURST);
}
