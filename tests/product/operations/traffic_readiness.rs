//! `/readyz/traffic` fails only while another process would serve better.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use http::Method;
use serde_json::Value;

use crate::replication::leadership::cluster_command;
use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Node, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const TRAFFIC: &str = "/readyz/traffic";

/// Longer than it takes a process to notice that it is worse than another, and to withdraw.
const OBSERVATION: Duration = Duration::from_secs(7);

async fn start(configure: impl FnOnce(&mut Setup)) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let admins = admin("eye", "viewer") + &admin("ops", "operator");
    let mut setup = Setup::new(policy(&["a"], &admins), upstream.address);
    configure(&mut setup);
    (setup.start().await, upstream)
}

async fn responds(api: SocketAddr, path: &str, status: u16) -> bool {
    send(api, Method::GET, path, &[], "").await.is_ok_and(|response| response.status == status)
}

async fn assert_keep_traffic(apis: &[SocketAddr]) {
    let start = Instant::now();
    while start.elapsed() < OBSERVATION {
        for api in apis {
            let response = send(*api, Method::GET, TRAFFIC, &[], "").await.unwrap();
            assert_eq!(response.status, 200, "{api}: {}", response.text());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn shards(cluster: &Cluster) -> Vec<Value> {
    let (_, status, _) = cluster_command(cluster.api(0), "eye", "status --json").await;
    serde_json::from_str::<Value>(&status).unwrap()["shards"].as_array().unwrap().clone()
}

async fn is_leading(cluster: &Cluster, id: u64) -> bool {
    shards(cluster).await.iter().any(|shard| shard["leader"] == id)
}

#[test]
fn survivors_keep_traffic_when_one_node_and_then_the_majority_is_killed() {
    run(async {
        let (mut cluster, upstream) = start(|_| ()).await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        assert!(is_leading(&cluster, 1).await);
        cluster.kill(0);
        assert_keep_traffic(&[cluster.api(1), cluster.api(2), gateway.api]).await;
        cluster.kill(1);
        assert_keep_traffic(&[cluster.api(2), gateway.api]).await;
        assert!(responds(cluster.api(2), "/readyz", 503).await);
        assert!(responds(gateway.api, "/readyz", 503).await);
    });
}

#[test]
fn all_processes_keep_traffic_when_some_shards_are_lost() {
    run(async {
        let (mut cluster, upstream) = start(|setup| setup.nodes = 5).await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        until("the surplus replicas are dropped", async || {
            let replicas = |shard: &Value| shard["replicas"].as_array().unwrap().len();
            shards(&cluster).await.iter().all(|shard| replicas(shard) == 3)
        })
        .await;
        cluster.kill(3);
        cluster.kill(4);
        let apis = [cluster.api(0), cluster.api(1), cluster.api(2), gateway.api];
        assert_keep_traffic(&apis).await;
        for api in apis {
            assert!(responds(api, "/readyz", 503).await, "{api} has lost no shard");
        }
    });
}

#[test]
fn partitioned_region_withdraws_and_returns() {
    run(async {
        let (cluster, upstream) = start(|setup| setup.links = true).await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        cluster.links().cut(0);
        assert_keep_traffic(&[cluster.api(1), cluster.api(2)]).await;
        for api in [cluster.api(0), gateway.api] {
            until("the process withdraws", || responds(api, TRAFFIC, 503)).await;
        }
        cluster.links().heal(0);
        for api in [cluster.api(0), gateway.api] {
            until("the process returns", || responds(api, TRAFFIC, 200)).await;
        }
    });
}

#[test]
fn gateways_without_the_encryption_key_withdraw_only_for_one_that_has_it() {
    run(async {
        let upstream = Upstream::start().await;
        let mut setup = Setup::single(policy(&["a"], &admin("ops", "operator")), upstream.address);
        setup.upstream = None;
        let mut cluster = setup.prepare();
        let encryption = "[encryption]\nkey_file = \"keys\"\n";
        let folder = cluster.folder.path().to_owned();
        fs::write(folder.join("keys"), "ab".repeat(32)).unwrap();
        let node = fs::read_to_string(folder.join("1.toml")).unwrap();
        fs::write(folder.join("1.toml"), node + encryption).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        let first = Gateway::start(&cluster, &upstream, "first").await;
        let second = Gateway::start(&cluster, &upstream, "second").await;

        let id = cluster.cli("key-ids keys").await.unwrap();
        let required = format!("[encryption]\nrequired_key = \"{}\"\n", id.trim());
        let next = policy(&["a"], &(admin("ops", "operator") + &required));
        let applied = cluster.apply(0, &next, false).await;
        assert_eq!(applied.status, 200, "{}", applied.text());
        assert_keep_traffic(&[first.api, second.api]).await;
        assert!(responds(first.api, "/readyz", 503).await);

        let third = Gateway::start_with(&cluster, &upstream, "third", encryption).await;
        until("the first gateway withdraws", || responds(first.api, TRAFFIC, 503)).await;
        let response = send(first.api, Method::GET, TRAFFIC, &[], "").await.unwrap();
        assert!(response.text().contains(id.trim()), "{}", response.text());
        assert!(responds(third.api, TRAFFIC, 200).await);
    });
}

#[test]
fn leader_whose_record_reads_hang_gives_up_leadership_and_withdraws() {
    run(async {
        let (mut cluster, upstream) = start(|_| ()).await;
        let orders: Vec<_> = (0..64).map(|_| Order::new(&fresh_key())).collect();
        for order in &orders {
            assert_eq!(order.post(cluster.gateway(2)).await.status, 201);
        }
        // The restart leaves the node's records on disk only.
        assert_eq!(cluster.stop(2).await, Some(0));
        cluster.start(2, &[]);
        cluster.ready().await;
        until("node 3 leads a shard", || is_leading(&cluster, 3)).await;

        let hang = cluster.hang_reads(2);
        // Replays through the node itself go to the log, and block its shards as they are applied.
        let replays = orders.iter().map(|order| order.deliver(cluster.gateway(2)));
        for response in futures_util::future::join_all(replays).await {
            assert!(response.is_replay(), "{response:?}");
        }
        until("node 3 leads no shard", async || !is_leading(&cluster, 3).await).await;
        until("node 3 withdraws", || responds(cluster.api(2), TRAFFIC, 503)).await;
        let reason = send(cluster.api(2), Method::GET, TRAFFIC, &[], "").await.unwrap().text();
        assert!(reason.contains("node 3 has not finished a record read"), "{reason}");
        for _ in 0..32 {
            assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(0)).await.status, 201);
        }
        drop(hang);
        cluster.ready().await;
        assert!(responds(cluster.api(2), TRAFFIC, 200).await);
        assert_eq!(upstream.ledger().len(), orders.len() + 32);
    });
}

#[test]
fn dev_is_ready_only_when_its_gateway_serves() {
    run(async {
        let (folder, ports) = (tempfile::tempdir().unwrap(), Node::reserve());
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.args(["dev", "--nodes", "1", "--data-dir"]).arg(folder.path());
        command.args([format!("--listen={}", ports.gateway), format!("--api={}", ports.api)]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        let dev = Gateway { listen: ports.gateway, api: ports.api, process };
        while !dev.responses("/readyz", 200).await && !dev.responses(TRAFFIC, 200).await {}
        // The policy is saved just before the gateway starts.
        assert!(folder.path().join("policy-at-last-start.toml").exists());
        let headers = [("idempotency-key", "k")];
        let response = send(dev.listen, Method::POST, "/orders", &headers, "{}").await.unwrap();
        assert_eq!(response.code(), "unauthenticated", "{}", response.text());
    });
}
