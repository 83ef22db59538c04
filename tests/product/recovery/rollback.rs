//! Nodes that start from an older copy of their data directory. Nodes are indexed from 0.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use ::http::Method;
use bytes::Bytes;
use nix::sys::signal::{Signal, kill};
use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{self, HttpResponse, Order};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const ROLLED_BACK: &str = "data directory was rolled back";
const DIVERGED: &str = "diverged from node";

struct Scenario {
    cluster: Cluster,
    upstream: Upstream,
    completed: Vec<(String, Bytes)>,
}

impl Scenario {
    async fn start() -> Self {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::new(policy, upstream.address).start().await;
        Self { cluster, upstream, completed: Vec::new() }
    }

    fn dir(&self, node: usize) -> PathBuf {
        self.cluster.folder.path().join(format!("data/{}", node + 1))
    }

    fn copy(&self, node: usize) {
        let paths = [self.dir(node), self.dir(node).with_extension("copy")];
        assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    }

    async fn copy_stopped(&mut self, node: usize) {
        assert_eq!(self.cluster.stop(node).await, Some(0));
        self.copy(node);
        self.cluster.start(node, &[]);
        self.cluster.node_ready(node).await;
    }

    /// Freezes the process during the copy, which makes it atomic like a volume snapshot.
    fn copy_running(&self, node: usize) {
        kill(self.cluster.nodes[node].pid(), Signal::SIGSTOP).unwrap();
        self.copy(node);
        kill(self.cluster.nodes[node].pid(), Signal::SIGCONT).unwrap();
    }

    fn start_from_copy(&mut self, node: usize) {
        fs::remove_dir_all(self.dir(node)).unwrap();
        fs::rename(self.dir(node).with_extension("copy"), self.dir(node)).unwrap();
        self.cluster.start(node, &[]);
    }

    async fn post(&self, key: &str, node: usize) -> Bytes {
        loop {
            let response = Order::new(key).post(self.cluster.gateway(node)).await;
            if response.status != 503 {
                assert_eq!(response.status, 201, "{response:?}");
                return response.body;
            }
        }
    }

    async fn complete_keys(&mut self, node: usize) {
        self.cluster.node_ready(node).await;
        for _ in 0..20 {
            let key = fresh_key();
            let body = self.post(&key, node).await;
            self.completed.push((key, body));
        }
    }

    async fn get(&self, node: usize, path: &str) -> String {
        let response = http::send(self.cluster.api(node), Method::GET, path, &[], "").await;
        response.map(|response| response.text()).unwrap_or_default()
    }

    /// Waits for the readiness reason, the metric and the error log.
    async fn alarm(&self, node: usize, reason: &str) {
        let state = if reason == DIVERGED { "diverged" } else { "rolled_back" };
        let gauge = format!("oncegate_replicas_{state}");
        let raised = |line: &str| line.starts_with(&gauge) && !line.ends_with(" 0");
        let logged = |line: &str| line.contains("ERROR") && line.contains(reason);
        until(reason, || async {
            self.get(node, "/readyz").await.contains(reason)
                && self.get(node, "/metrics").await.lines().any(raised)
                && self.cluster.log(node).lines().any(logged)
        })
        .await;
    }

    async fn assert_unavailable(&self, nodes: &[usize]) {
        for response in self.retry_all(nodes).await {
            assert_eq!(response.status, 503, "{response:?}");
        }
    }

    /// Whether every retry is refused. The others must be replays.
    async fn is_unavailable(&self, nodes: &[usize]) -> bool {
        let mut responses = self.retry_all(nodes).await;
        responses.retain(|response| response.status != 503);
        assert!(responses.iter().all(HttpResponse::is_replay), "{responses:?}");
        responses.is_empty()
    }

    async fn retry_all(&self, nodes: &[usize]) -> Vec<HttpResponse> {
        let mut requests = JoinSet::new();
        for node in nodes {
            until("the node listens", || async { !self.get(*node, "/readyz").await.is_empty() })
                .await;
            for (key, _) in &self.completed {
                let (order, gateway) = (Order::new(key), self.cluster.gateway(*node));
                requests.spawn(async move { order.post(gateway).await });
            }
        }
        requests.join_all().await
    }

    async fn assert_replayed(&self, nodes: &[usize]) {
        for (key, body) in &self.completed {
            for node in nodes {
                assert_eq!(self.post(key, *node).await, *body);
            }
            assert_eq!(self.upstream.executions(key), 1);
        }
    }

    /// With node 2 down, completes keys on nodes 0 and 1, then starts the majority that lacks them.
    async fn lose_keys(&mut self) {
        self.complete_keys(0).await;
        self.cluster.kill(0);
        self.cluster.kill(1);
        self.start_from_copy(1);
        self.cluster.start(2, &[]);
    }

    /// Starts node 0, and checks that node 1 catches up and can then replace it in the quorum.
    async fn assert_rejoins(&mut self) {
        self.cluster.start(0, &[]);
        self.cluster.ready().await;
        self.assert_replayed(&[0, 1, 2]).await;
        self.cluster.kill(0);
        self.complete_keys(1).await;
        self.assert_replayed(&[1, 2]).await;
        assert!([0, 2].iter().all(|node| !self.cluster.log(*node).contains(ROLLED_BACK)));
    }
}

#[test]
fn a_copy_of_a_stopped_node_does_not_vote_until_it_has_caught_up() {
    run(async {
        let mut it = Scenario::start().await;
        it.copy_stopped(1).await;
        it.cluster.kill(2);
        it.lose_keys().await;
        it.assert_unavailable(&[1, 2]).await;
        it.alarm(1, ROLLED_BACK).await;
        it.cluster.kill(1);
        it.cluster.start(1, &[]);
        it.alarm(1, ROLLED_BACK).await;
        it.assert_unavailable(&[1, 2]).await;
        it.assert_rejoins().await;
    });
}

#[test]
fn a_snapshot_of_a_running_node_does_not_vote_or_replay_until_it_has_caught_up() {
    run(async {
        let mut it = Scenario::start().await;
        it.complete_keys(1).await;
        it.copy_running(1);
        assert_eq!(it.cluster.stop(2).await, Some(0));
        it.lose_keys().await;
        it.assert_unavailable(&[1, 2]).await;
        it.alarm(1, ROLLED_BACK).await;
        it.assert_rejoins().await;
    });
}

#[test]
fn a_follower_that_lost_entries_after_voting_catches_up_from_the_same_leader() {
    run(async {
        let mut it = Scenario::start().await;
        it.copy_stopped(1).await;
        it.complete_keys(0).await;
        // Each stop forces elections, in which node 1 votes with the longer log.
        for node in [2, 0] {
            assert_eq!(it.cluster.stop(node).await, Some(0));
            it.cluster.start(node, &[]);
            it.cluster.ready().await;
        }
        it.cluster.kill(1);
        it.start_from_copy(1);
        it.cluster.ready().await;
        it.cluster.kill(0);
        it.complete_keys(2).await;
        it.assert_replayed(&[1, 2]).await;
    });
}

#[test]
fn an_operator_recovers_from_a_rolled_back_majority() {
    run(async {
        let mut it = Scenario::start().await;
        it.copy_stopped(1).await;
        it.copy_stopped(2).await;
        it.cluster.kill(2);
        it.complete_keys(0).await;
        it.cluster.kill(1);
        for node in [1, 2] {
            it.start_from_copy(node);
            it.alarm(node, ROLLED_BACK).await;
        }
        it.assert_unavailable(&[1, 2]).await;
        let signal = it.dir(2).join("accept-rollback");
        fs::write(&signal, "").unwrap();
        it.cluster.ready().await;
        it.assert_replayed(&[0, 1, 2]).await;
        assert!(!signal.exists(), "the override applies once");
    });
}

/// A leader keeps reporting the entries that the copies have lost.
#[test]
fn accepted_rollback_holds_beside_a_witness_that_still_leads() {
    run(async {
        let mut it = Scenario::start().await;
        it.complete_keys(0).await;
        for node in [1, 2] {
            it.cluster.kill(node);
            it.copy(node);
        }
        [1, 2].into_iter().for_each(|node| it.cluster.start(node, &[]));
        it.cluster.ready().await;
        let transfer = format!("cluster transfer --shard 0 --to 1 --api {}", it.cluster.api(0));
        until("node 0 leads", async || it.cluster.cli(&transfer).await.is_ok()).await;
        it.complete_keys(0).await;

        [1, 2].into_iter().for_each(|node| it.cluster.kill(node));
        for node in [1, 2] {
            it.start_from_copy(node);
        }
        for node in [1, 2] {
            it.alarm(node, ROLLED_BACK).await;
        }

        fs::write(it.dir(1).join("accept-rollback"), "").unwrap();
        it.cluster.ready().await;
        it.assert_replayed(&[0, 1, 2]).await;
    });
}

#[test]
fn copy_with_unverified_grants_raises_an_alert_and_stops_nobody() {
    run(async {
        let mut it = Scenario::start().await;
        let status = format!("cluster status --api {}", it.cluster.api(1));
        // A node keeps its account only once the feature version allows that.
        it.cluster.logged(2, "cluster feature version is active").await;
        it.complete_keys(2).await;

        it.cluster.kill(1);
        it.cluster.kill(2);
        it.cluster.start(2, &[]);
        it.complete_keys(2).await;
        it.copy_running(2);
        it.cluster.start(1, &[]);
        it.complete_keys(1).await;

        // After a deploy, no checksum reaches back to the copy.
        for node in [0, 1] {
            assert_eq!(it.cluster.stop(node).await, Some(0));
            it.cluster.start(node, &[]);
            it.cluster.ready().await;
        }
        it.cluster.kill(2);
        it.start_from_copy(2);
        it.cluster.ready().await;
        it.assert_replayed(&[0, 1, 2]).await;

        let notice = format!("a copy of node 3 at {}", it.cluster.nodes[2].peer);
        let is_shown = async || it.cluster.cli(&status).await.unwrap().contains(&notice);
        until("the status names the copy", async || is_shown().await).await;
        it.cluster.logged(0, "oncegate records import").await;
        let gauge = r#"oncegate_unverified_copies{node="1",peer="3"} 1"#;
        until("the gauge is raised", async || it.get(0, "/metrics").await.contains(gauge)).await;

        for node in [0, 1] {
            fs::write(it.dir(node).join("accept-divergence"), "").unwrap();
        }
        until("the alert clears", async || !is_shown().await).await;
    });
}

#[test]
fn replicas_that_diverged_without_a_witness_stop_serving() {
    run(async {
        let mut it = Scenario::start().await;
        it.cluster.kill(2);
        it.copy_stopped(1).await;
        it.lose_keys().await;
        it.cluster.ready().await;
        for (key, _) in &it.completed {
            it.post(key, 1).await;
            assert_eq!(it.upstream.executions(key), 2, "no running node knows of the first");
        }
        it.cluster.start(0, &[]);
        it.alarm(0, DIVERGED).await;
        it.alarm(2, DIVERGED).await;
        // An alarm shows only that one replica has noticed. The other shards, and node 1, keep
        // replaying until node 0 has reached them too.
        until("every replica has noticed", || it.is_unavailable(&[0, 1, 2])).await;
        it.cluster.kill(0);
        it.cluster.start(0, &[]);
        it.alarm(0, DIVERGED).await;
        it.assert_unavailable(&[0, 1, 2]).await;
        // The operator keeps the history of nodes 1 and 2.
        it.cluster.kill(0);
        fs::write(it.dir(1).join("accept-rollback"), "").unwrap();
        for node in [1, 2] {
            fs::write(it.dir(node).join("accept-divergence"), "").unwrap();
        }
        it.completed.clear();
        it.complete_keys(1).await;
        it.assert_replayed(&[1, 2]).await;
    });
}
