//! Recovery from survivors that lack some shards, or hold outdated replicas of them.

use std::path::Path;
use std::process::Output;
use std::time::SystemTime;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{fine, oncegate, refused};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{policy, run, until};

/// Runs `oncegate cluster <arguments> <dir> --json` with the process file of a node.
async fn command(arguments: &[&str], dir: &Path, cluster: &Cluster, node: usize) -> Output {
    let config = cluster.folder.path().join(format!("{}.toml", node + 1));
    let rest = [dir.to_str().unwrap(), "--config", config.to_str().unwrap(), "--json"];
    oncegate(&[&["cluster"], arguments, &rest].concat()).await
}

async fn admin(arguments: &[&str], cluster: &Cluster, node: usize) -> Output {
    let api = cluster.api(node).to_string();
    oncegate(&[&["cluster"], arguments, &["--api", &api]].concat()).await
}

/// A cluster with enough shards that the loss of some nodes loses only some of them.
async fn start(nodes: usize, upstream: &Upstream) -> Cluster {
    let policy = policy::policy(&["a"], &policy::admin("ops", "operator"));
    Setup { nodes, ..Setup::new(policy, upstream.address) }.with_16_shards().start().await
}

async fn status(cluster: &Cluster, node: usize) -> Value {
    fine(&admin(&["status", "--json"], cluster, node).await)
}

async fn end_quarantine(cluster: &Cluster) -> String {
    let output = admin(&["end-quarantine", "--force", "--reason", "test"], cluster, 0).await;
    fine(&output);
    String::from_utf8(output.stdout).unwrap()
}

async fn complete_order(cluster: &Cluster, order: &Order) {
    let is_created = || async { order.post(cluster.gateway(0)).await.status == 201 };
    until("the order completes", is_created).await;
}

/// Completes 100 fixed keys, which between them reach every shard.
async fn complete_orders(cluster: &Cluster, prefix: &str) -> Vec<Order> {
    let orders: Vec<_> = (0..100).map(|n| Order::new(&format!("{prefix}-{n:020}"))).collect();
    for batch in orders.chunks(10) {
        join_all(batch.iter().map(|order| complete_order(cluster, order))).await;
    }
    orders
}

async fn assert_replayed(orders: &[Order], cluster: &Cluster, upstream: &Upstream) {
    for order in orders {
        let response = order.post(cluster.gateway(0)).await;
        assert!(response.is_replay(), "{}", response.text());
        assert_eq!(upstream.executions(&order.key), 1);
    }
}

fn array(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn time(value: &Value) -> SystemTime {
    humantime::parse_rfc3339(value.as_str().expect("a time")).unwrap()
}

/// Waits until every node runs exactly the replicas placed on it, three for each shard.
async fn wait_for_placement(cluster: &Cluster) {
    for node in 0..cluster.nodes.len() {
        until("replicas are placed", || async {
            array(&status(cluster, node).await["shards"]).iter().all(|shard| {
                let replicas = array(&shard["replicas"]);
                replicas.len() == 3 && replicas.contains(&json!(node + 1)) == shard["term"].is_u64()
            })
        })
        .await;
    }
}

/// The two of five nodes that together lack the most shards, and those shards.
fn worst_survivors(status: &Value) -> ([usize; 2], Vec<Value>) {
    let pairs = (0..5).flat_map(|a| (0..a).map(move |b| [a, b]));
    let lacking = pairs.map(|pair: [usize; 2]| {
        let shards = array(&status["shards"]).iter().filter(|shard| {
            pair.iter().all(|node| !array(&shard["replicas"]).contains(&json!(node + 1)))
        });
        (pair, shards.map(|shard| shard["id"].clone()).collect::<Vec<_>>())
    });
    lacking.max_by_key(|(_, shards)| shards.len()).unwrap()
}

fn assert_refused_as_missing(output: &Output, missing: &[Value]) {
    let names: Vec<_> = missing.iter().map(Value::to_string).collect();
    refused(output, &format!("missing shards: {} (", names.join(", ")));
    refused(output, "--fill-from");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(array(&report["missing_shards"]), missing);
    assert_eq!(report.get("known_until"), Some(&Value::Null));
}

#[test]
fn missing_shards_are_refused_until_filled_from_a_backup_or_accepted() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = start(5, &upstream).await;
        wait_for_placement(&lost).await;
        let orders = complete_orders(&lost, "order").await;
        let [backup, recovered] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (source, dir) = (backup.path().to_str().unwrap(), recovered.path());
        fine(&command(&["backup"], backup.path(), &lost, 0).await);
        let ([first, second], missing) = worst_survivors(&status(&lost, 0).await);
        assert!(!missing.is_empty());
        (0..5).for_each(|node| lost.kill(node));

        refused(&command(&["recover"], dir, &lost, first).await, "missing shards");
        assert_refused_as_missing(&command(&["recover"], dir, &lost, second).await, &missing);
        fine(&command(&["recover", "--allow-missing-shards"], dir, &lost, second).await);

        // Neither that flag nor a checked fill carries over to later commands.
        let new = start(1, &upstream).await;
        fine(&command(&["restore", "--check", "--fill-from", source], dir, &new, 0).await);
        assert_refused_as_missing(&command(&["restore", "--check"], dir, &new, 0).await, &missing);
        assert_refused_as_missing(&command(&["restore"], dir, &new, 0).await, &missing);
        assert!(status(&new, 0).await["quarantine"].is_null(), "a refusal changes nothing");

        let lossy = start(1, &upstream).await;
        let report = fine(&command(&["restore", "--allow-missing-shards"], dir, &lossy, 0).await);
        assert_eq!(array(&report["missing_shards"]), missing);
        assert!((1..100).contains(&report["records"].as_u64().unwrap()), "{report}");
        assert!(end_quarantine(&lossy).await.contains("keys of any age may be absent"));

        let report = fine(&command(&["restore", "--fill-from", source], dir, &new, 0).await);
        assert!(missing.iter().all(|shard| array(&report["filled_shards"]).contains(shard)));
        let known_until = report["known_until"].as_str().unwrap();
        assert_eq!(status(&new, 0).await["quarantine"]["known_until"], known_until);
        assert!(end_quarantine(&new).await.contains(known_until));
        assert_replayed(&orders, &new, &upstream).await;
    });
}

#[test]
#[allow(clippy::disallowed_methods, reason = "compares reported times with the wall clock")]
fn a_stale_survivor_reports_its_last_write_and_yields_to_a_newer_backup() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = start(3, &upstream).await;
        let started = SystemTime::now();
        let mut orders = complete_orders(&lost, "early").await;
        lost.stop(2).await;
        let stopped = SystemTime::now();
        orders.extend(complete_orders(&lost, "late").await);
        let [backup, recovered] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (source, dir) = (backup.path().to_str().unwrap(), recovered.path());
        fine(&command(&["backup"], backup.path(), &lost, 0).await);
        (0..2).for_each(|node| lost.kill(node));

        let report = fine(&command(&["recover"], dir, &lost, 2).await);
        assert_eq!(array(&report["coverage"]).len(), 16);
        for shard in array(&report["coverage"]) {
            assert!((started..=stopped).contains(&time(&shard["known_until"])), "{shard}");
        }
        let itself = ["recover", "--fill-from", dir.to_str().unwrap()];
        refused(&command(&itself, dir, &lost, 2).await, "a directory other than");
        let report = fine(&command(&["recover", "--fill-from", source], dir, &lost, 2).await);
        assert!(time(&report["known_until"]) > stopped, "{report}");

        drop(backup);
        let new = start(1, &upstream).await;
        fine(&command(&["restore"], dir, &new, 0).await);
        assert_replayed(&orders, &new, &upstream).await;
    });
}
