//! `/readyz` and `cluster safe-to-stop` reflect the progress of replicas and storage.

use std::fs;
use std::net::SocketAddr;

use http::Method;
use nix::sys::signal::{Signal, kill};
use serde_json::Value;

use crate::replication::leadership::cluster_command;
use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Node, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let mut setup = Setup::new(policy(&["a"], &admin("eye", "viewer")), upstream.address);
    setup.gateway = "finish_within = \"60s\"\n".to_owned();
    (setup.with_16_shards().start().await, upstream)
}

async fn until_unready(api: SocketAddr, reason: &str) {
    until(&format!("/readyz reports \"{reason}\""), async || {
        let response = send(api, Method::GET, "/readyz", &[], "").await;
        response.is_ok_and(|response| response.status == 503 && response.text().contains(reason))
    })
    .await;
}

/// Runs the check on the first node and asserts its exit status and a part of its output.
async fn assert_check(cluster: &Cluster, flags: &str, status: i32, expected: &str) -> String {
    let command = format!("safe-to-stop {flags}");
    let (code, stdout, stderr) = cluster_command(cluster.api(0), "eye", command.trim()).await;
    let output = stdout + &stderr;
    assert!(code == Some(status) && output.contains(expected), "{code:?}: {output}");
    output
}

#[test]
fn a_node_restarted_on_another_peer_address_is_not_ready() {
    run(async {
        let (mut cluster, _upstream) = start().await;
        assert_eq!(cluster.stop(2).await, Some(0));
        let file = cluster.folder.path().join("3.toml");
        let original = fs::read_to_string(&file).unwrap();
        let (old, new) = (cluster.nodes[2].peer.to_string(), Node::reserve().peer.to_string());
        fs::write(&file, original.replace(&old, &new)).unwrap();
        cluster.start(2, &[]);
        until("the node names its address", async || {
            let response = send(cluster.api(2), Method::GET, "/readyz", &[], "").await;
            response.is_ok_and(|response| {
                assert_eq!(response.status, 503);
                response.text().contains("peer_listen") && response.text().contains(&old)
            })
        })
        .await;
        assert_check(&cluster, "", 1, "node 3 is unreachable").await;
        until_unready(cluster.api(2), "peer_listen").await;

        cluster.kill(2);
        fs::write(&file, original).unwrap();
        cluster.start(2, &[]);
        cluster.ready().await;
    });
}

#[test]
fn a_node_whose_log_hangs_is_not_ready_and_the_others_take_over() {
    run(async {
        let (mut cluster, _upstream) = start().await;
        let hang = cluster.hang_log(2);
        Order::new(&fresh_key()).post(cluster.gateway(0)).await;
        until_unready(cluster.api(2), "node 3 has not flushed its write-ahead log").await;
        assert_check(&cluster, "", 1, "node 3 has not flushed").await;
        assert_check(&cluster, "--id 3 --wait 60s", 0, "node 3 is safe to stop").await;
        until("node 3 leads no shard", async || {
            let (_, status, _) = cluster_command(cluster.api(0), "eye", "status --json").await;
            let status: Value = serde_json::from_str(&status).unwrap();
            status["shards"].as_array().unwrap().iter().all(|shard| shard["leader"] != 3)
        })
        .await;
        cluster.node_ready(0).await;
        drop(hang);
        cluster.ready().await;
    });
}

#[test]
fn a_gateway_is_not_ready_while_a_leader_cannot_commit() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], ""), upstream.address).start().await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        let hang = cluster.hang_log(0);
        assert_eq!(Order::new(&fresh_key()).try_post(gateway.listen).await.unwrap().status, 503);
        until_unready(gateway.api, "its leader, node 1, cannot commit").await;
        drop(hang);
        until("the gateway is ready", || gateway.responses("/readyz", 200)).await;
    });
}

#[test]
fn safe_to_stop_names_the_groups_that_would_lose_their_quorum() {
    run(async {
        let (mut cluster, _upstream) = start().await;
        assert_check(&cluster, "--wait 60s", 0, "node 1 is safe to stop").await;
        assert_check(&cluster, "--id 9 --wait 1h", 1, "node 9 is not a cluster member").await;
        let path = "/v1/admin/cluster/safe-to-stop";
        assert_eq!(send(cluster.api(0), Method::GET, path, &[], "").await.unwrap().status, 401);

        cluster.kill(2);
        let output = assert_check(&cluster, "--id 2 --json", 1, "node 3 is unreachable").await;
        let result: Value = serde_json::from_str(&output).unwrap();
        assert_eq!(result["safe"], false);
        assert_eq!(result["at_risk"][15]["shard"], 15);
        assert_eq!(result["at_risk"][16]["group"], "metadata");
        assert_check(&cluster, "--wait 1s", 1, "metadata group").await;
        assert_check(&cluster, "--id 3 --wait 60s", 0, "node 3 is safe to stop").await;

        cluster.start(2, &[]);
        assert_check(&cluster, "--id 2 --wait 60s", 0, "node 2 is safe to stop").await;
        cluster.kill(0);
        assert_check(&cluster, "--id 2", 1, "oncegate: ").await;
    });
}

#[test]
fn safe_to_stop_does_not_count_a_node_that_is_draining() {
    run(async {
        let (cluster, upstream) = start().await;
        let (key, gateway) = (fresh_key(), cluster.gateway(2));
        let slow = Order::new(&key).path("/orders?hold=50000");
        tokio::spawn(async move { slow.try_post(gateway).await });
        until("the request runs", async || upstream.executions(&key) == 1).await;
        kill(cluster.nodes[2].pid(), Signal::SIGTERM).unwrap();
        let probe = || send(cluster.api(2), Method::GET, "/healthz", &[], "");
        until("the node drains", async || probe().await.is_err()).await;
        assert_check(&cluster, "", 1, "node 3 is shutting down").await;
    });
}

#[test]
fn every_process_stays_ready_while_leaders_move() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::new(policy, upstream.address).start().await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;

        let probe = async |api| {
            loop {
                let response = send(api, Method::GET, "/readyz", &[], "").await.unwrap();
                if response.status != 200 {
                    return response.text();
                }
            }
        };
        let apis = [cluster.api(0), cluster.api(1), cluster.api(2), gateway.api];
        let probes = futures_util::future::select_all(apis.map(|api| Box::pin(probe(api))));
        let moves = async {
            for to in [1, 2, 3].repeat(3) {
                let command = format!("cluster transfer --shard 0 --to {to} --api {}", apis[0]);
                until("the leader has moved", async || cluster.cli(&command).await.is_ok()).await;
            }
        };

        tokio::select! {
            (reason, process, _) = probes => panic!("process {process} is not ready: {reason}"),
            () = moves => {}
        }
    });
}
