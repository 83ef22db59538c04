//! Dead, drained and slow nodes.

use std::time::Duration;

use http::Method;
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};

use crate::replication::leadership::Load;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Three nodes, one in each region, with three shards.
async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let admins = admin("ops", "operator") + &admin("eye", "viewer");
    let cluster = Setup::new(policy(&["a"], &admins), upstream.address).start().await;
    until("the features are active", async || {
        status(&cluster).await["feature_version"]["waiting_for"] == json!([])
    })
    .await;
    (cluster, upstream)
}

/// The status according to node 2.
async fn status(cluster: &Cluster) -> Value {
    let headers = [("authorization", "Bearer eye")];
    send(cluster.api(1), Method::GET, "/v1/admin/cluster", &headers, "").await.unwrap().json()
}

/// Runs `oncegate cluster` against node 2. Retries while the metadata group has no leader.
async fn command(cluster: &Cluster, arguments: &str) -> Result<String, String> {
    loop {
        match cluster.cli(&format!("cluster {arguments} --api {}", cluster.api(1))).await {
            Err(error) if error.contains("shard-unavailable") => {}
            result => return result,
        }
    }
}

/// Waits until the status has `value` at a JSON pointer.
async fn expect(cluster: &Cluster, pointer: &str, value: Value) {
    let what = format!("{pointer} is {value}");
    until(&what, async || status(cluster).await.pointer(pointer) == Some(&value)).await;
}

async fn add_node(cluster: &mut Cluster, region: &str) -> usize {
    let index = cluster.add_slot();
    cluster.start(index, &[]);
    let (id, peer) = (index + 1, cluster.nodes[index].peer);
    let add = format!("add-node --id {id} --addr {peer} --region {region} --wait 60s");
    command(cluster, &add).await.unwrap();
    index
}

#[test]
fn dead_node_is_replaced_and_the_cluster_survives_another_failure() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let orders = Vec::from_iter((0..20).map(|_| Order::new(&fresh_key())));
        for order in &orders {
            assert_eq!(order.deliver(cluster.gateway(1)).await.status, 201);
        }
        let error = command(&cluster, "set-dead-after 1s").await.unwrap_err();
        assert!(error.contains("from 5 seconds to 365 days"), "{error}");
        command(&cluster, "set-dead-after 5s").await.unwrap();

        cluster.kill(0);
        expect(&cluster, "/healing/dead", json!([1])).await;
        expect(&cluster, "/healing/under_replicated", json!([0, 1, 2])).await;
        let table = command(&cluster, "status").await.unwrap();
        assert!(table.contains("unreachable, dead\n"), "{table}");
        assert!(table.contains("UNDER-REPLICATED: 3 shards\n"), "{table}");
        until("the gauge agrees", async || {
            let metrics = send(cluster.api(1), Method::GET, "/metrics", &[], "").await.unwrap();
            metrics.text().contains("oncegate_shards_under_replicated{node=\"2\"} 3")
        })
        .await;

        let fourth = add_node(&mut cluster, "eu-west").await;
        expect(&cluster, "/nodes/0/replicas", json!(0)).await;
        expect(&cluster, "/healing/under_replicated", json!([])).await;
        command(&cluster, "safe-to-stop --id 3 --wait 60s").await.unwrap();
        // Two of four members remain.
        cluster.kill(2);
        expect(&cluster, "/healing/dead", json!([1, 3])).await;
        assert_eq!(Order::new(&fresh_key()).deliver(cluster.gateway(fourth)).await.status, 201);

        cluster.start(0, &[]);
        cluster.start(2, &[]);
        expect(&cluster, "/healing/dead", json!([])).await;
        expect(&cluster, "/nodes/0/replicas", json!(1)).await;
        expect(&cluster, "/nodes/0/standing", json!("active")).await;
        cluster.ready().await;
        for order in &orders {
            assert!(order.deliver(cluster.gateway(0)).await.is_replay());
        }
        assert_eq!(upstream.ledger().len(), orders.len() + 1);
    });
}

#[test]
fn drained_node_leads_nothing_until_it_is_undrained() {
    run(async {
        let (mut cluster, _upstream) = start().await;
        let viewer = [("authorization", "Bearer eye"), ("content-type", "application/json")];
        let path = "/v1/admin/cluster/drain";
        let response = send(cluster.api(1), Method::POST, path, &viewer, r#"{"id":1}"#).await;
        assert_eq!(response.unwrap().status, 403);
        let error = command(&cluster, "drain --id 9").await.unwrap_err();
        assert!(error.contains("the cluster has no node 9"), "{error}");

        let load = Load::start(&cluster, 3);
        for id in [1, 3] {
            let said = command(&cluster, &format!("drain --id {id} --wait 60s")).await.unwrap();
            assert_eq!(said, format!("node {id} is drained and leads no shard\n"));
        }
        expect(&cluster, "/nodes/1/leads", json!(3)).await;
        load.goes_on().await;
        load.stop().await;
        let error = command(&cluster, "drain --id 2").await.unwrap_err();
        assert!(error.contains("no replica that may lead"), "{error}");
        let error = command(&cluster, "transfer --shard 0 --to 1").await.unwrap_err();
        assert!(error.contains("node 1 is drained"), "{error}");

        // Drained nodes take over when no other can.
        assert_eq!(cluster.stop(1).await, Some(0));
        assert_eq!(Order::new(&fresh_key()).deliver(cluster.gateway(0)).await.status, 201);
        cluster.start(1, &[]);
        cluster.node_ready(1).await;
        expect(&cluster, "/nodes/1/leads", json!(3)).await;

        command(&cluster, "undrain --id 1").await.unwrap();
        expect(&cluster, "/nodes/0/leads", json!(1)).await;
        assert_eq!(status(&cluster).await["healing"]["drained"], json!([3]));
    });
}

#[test]
fn node_that_keeps_being_paused_loses_its_leaderships() {
    run(async {
        let (cluster, _upstream) = start().await;
        let pid = cluster.nodes[0].pid();
        let pauses = async {
            loop {
                for (signal, millis) in [(Signal::SIGSTOP, 400), (Signal::SIGCONT, 100)] {
                    kill(pid, signal).unwrap();
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                }
            }
        };
        let handed_over = async {
            expect(&cluster, "/healing/slow", json!([1])).await;
            until("the other nodes lead every shard", async || {
                let nodes = &status(&cluster).await["nodes"];
                nodes[1]["leads"].as_u64().unwrap() + nodes[2]["leads"].as_u64().unwrap() == 3
            })
            .await;
            assert_eq!(Order::new(&fresh_key()).deliver(cluster.gateway(1)).await.status, 201);
        };
        tokio::select! {
            _ = pauses => {}
            () = handed_over => {}
        }
    });
}
