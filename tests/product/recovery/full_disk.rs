//! A full disk blocks new claims but loses no data, and the cluster recovers when space is freed.

use std::net::SocketAddr;

use ::http::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{self, HttpResponse, Order, claims};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, random_text, run, until};

/// Below any node's free-space reserve.
const NEARLY_NOTHING: u64 = 1 << 20;

/// Above any node's free-space reserve.
const PLENTY: u64 = 1 << 40;

/// Enough keys to reach a shard led by each node.
const KEYS: usize = 12;

/// Leases that outlast the test, so that only disk space affects the results.
const LONG_LEASES: &str = "
[defaults]
lease = \"60s\"
answer_within = \"60s\"
max_execution = \"60s\"
";

async fn call(api: SocketAddr, path: &str, body: Value) -> HttpResponse {
    claims(api, "a", path, &body).await.unwrap()
}

fn claim(key: &str) -> Value {
    json!({ "operation": "charge", "key": key, "attempt": "one", "payload": { "amount": 1 } })
}

fn complete(key: &str, granted: &HttpResponse) -> Value {
    let granted = granted.json();
    json!({ "operation": "charge", "key": key, "fence": granted["fence"],
            "token": granted["token"], "json": { "charged": true } })
}

/// Sets the simulated free space and waits until every node has detected it.
async fn free_bytes(cluster: &Cluster, free: u64, noticed: &str) {
    for node in 0..cluster.nodes.len() {
        cluster.pretend_free_bytes(node, free);
    }
    for node in 0..cluster.nodes.len() {
        until(noticed, || async { cluster.log(node).contains(noticed) }).await;
    }
}

/// Waits until every node reports ready, or not ready because of a full disk.
async fn ready(cluster: &Cluster, wanted: bool) {
    for node in 0..cluster.nodes.len() {
        until("readiness follows the disks", || async {
            let said =
                http::send(cluster.api(node), Method::GET, "/readyz", &[], "").await.unwrap();
            match wanted {
                true => said.status == 200,
                false => said.status == 503 && said.text().contains("disk"),
            }
        })
        .await;
    }
}

fn assert_refused(response: &HttpResponse) {
    assert_eq!((response.status.as_u16(), response.code().as_str()), (503, "shard-unavailable"));
    assert!(response.header("retry-after").is_some(), "{response:?}");
    let problem = response.json();
    assert_eq!((&problem["executed"], &problem["retryable"]), (&json!("no"), &json!(true)));
    assert!(problem["detail"].as_str().unwrap().contains("disk is full"), "{problem}");
}

/// Sends the orders concurrently, round-robin across the nodes.
async fn post_all(cluster: &Cluster, orders: &[Order]) -> Vec<HttpResponse> {
    let mut posts = JoinSet::new();
    for (index, order) in orders.iter().cloned().enumerate() {
        let gateway = cluster.gateway(index);
        posts.spawn(async move { order.try_post(gateway).await.unwrap() });
    }
    posts.join_all().await
}

#[test]
fn a_full_disk_refuses_new_claims_and_nothing_else() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], LONG_LEASES), upstream.address).start().await;
        let fresh = || (0..KEYS).map(|_| Order::new(&fresh_key())).collect::<Vec<_>>();
        let old = fresh();
        for (index, order) in old.iter().enumerate() {
            assert_eq!(order.post(cluster.gateway(index)).await.status, 201);
        }
        let (completed, held) = (fresh_key(), fresh_key());
        let granted = call(cluster.api(0), "/v1/claims", claim(&completed)).await;
        let done = call(cluster.api(0), "/v1/claims/complete", complete(&completed, &granted));
        assert_eq!(done.await.status, 200);
        let granted = call(cluster.api(1), "/v1/claims", claim(&held)).await;
        assert_eq!(granted.status, 201, "{granted:?}");

        free_bytes(&cluster, NEARLY_NOTHING, "disk is nearly full").await;
        ready(&cluster, false).await;

        let new = fresh();
        for response in post_all(&cluster, &new).await {
            assert_refused(&response);
        }
        for node in 0..3 {
            assert_refused(&call(cluster.api(node), "/v1/claims", claim(&fresh_key())).await);
        }
        assert_eq!(upstream.ledger().len(), KEYS, "a refused request reached the upstream");

        for (index, order) in old.iter().enumerate() {
            let again = order.post(cluster.gateway(index + 1)).await;
            assert_eq!((again.status.as_u16(), again.is_replay()), (201, true), "{again:?}");
            let other = order.clone().body(r#"{"item":"pen"}"#);
            let reused = other.post(cluster.gateway(index + 2)).await;
            assert_eq!((reused.status.as_u16(), reused.code().as_str()), (422, "key-reused"));
        }
        let replay = call(cluster.api(2), "/v1/claims", claim(&completed)).await;
        assert_eq!((replay.status.as_u16(), &replay.json()["replayed"]), (200, &json!(true)));
        // An existing holder can retry its claim and complete it.
        let again = call(cluster.api(2), "/v1/claims", claim(&held)).await;
        assert_eq!(
            (again.status.as_u16(), &again.json()["fence"]),
            (201, &granted.json()["fence"])
        );
        let done = call(cluster.api(0), "/v1/claims/complete", complete(&held, &granted)).await;
        assert_eq!(done.status, 200, "{done:?}");

        free_bytes(&cluster, PLENTY, "accepting new claims").await;
        ready(&cluster, true).await;

        for (index, order) in new.iter().enumerate() {
            let response = order.post(cluster.gateway(index)).await;
            assert_eq!(
                (response.status.as_u16(), response.is_replay()),
                (201, false),
                "{response:?}"
            );
            assert_eq!(upstream.executions(&order.key), 1);
        }
    });
}

#[test]
fn a_node_with_a_full_disk_lets_others_lead() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], LONG_LEASES), upstream.address).start().await;
        cluster.pretend_free_bytes(0, NEARLY_NOTHING);
        until("the disk is full", || async { cluster.log(0).contains("disk is nearly full") })
            .await;
        until("every shard takes new claims", || async {
            let orders: Vec<_> = (0..KEYS).map(|_| Order::new(&fresh_key())).collect();
            let responses = post_all(&cluster, &orders).await;
            responses.iter().all(|response| response.status == 201)
        })
        .await;
        ready(&cluster, true).await;
    });
}

#[test]
fn a_leader_does_not_use_up_the_disk_reserves_of_a_majority() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], LONG_LEASES), upstream.address).start().await;
        let all_get = async |status: u16| {
            let orders: Vec<_> = (0..KEYS).map(|_| Order::new(&fresh_key())).collect();
            post_all(&cluster, &orders).await.iter().all(|response| response.status == status)
        };
        (0..2).for_each(|node| cluster.pretend_free_bytes(node, NEARLY_NOTHING));
        until("every shard refuses new claims", || all_get(503)).await;
        ready(&cluster, false).await;
        cluster.pretend_free_bytes(0, 1 << 40);
        until("every shard accepts new claims", || all_get(201)).await;
    });
}

#[test]
fn added_nodes_take_the_replicas_of_three_full_disks() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        let old = Order::new(&fresh_key());
        assert_eq!(old.deliver(cluster.gateway(0)).await.status, 201);
        free_bytes(&cluster, NEARLY_NOTHING, "disk is nearly full").await;
        ready(&cluster, false).await;

        let options = format!("--api {} --wait 1m", cluster.api(1));
        for region in ["eu-west", "us-east", "ap-south"] {
            let index = cluster.add_slot();
            cluster.start(index, &[]);
            let node = format!("--id {} --addr {}", index + 1, cluster.nodes[index].peer);
            cluster
                .cli(&format!("cluster add-node {node} --region {region} {options}"))
                .await
                .unwrap();
        }
        ready(&cluster, true).await;
        for _ in 0..KEYS {
            assert_eq!(Order::new(&fresh_key()).deliver(cluster.gateway(3)).await.status, 201);
        }
        cluster.cli(&format!("cluster remove-node --id 3 {options}")).await.unwrap();
        assert!(old.deliver(cluster.gateway(4)).await.is_replay());
    });
}

#[test]
fn a_full_node_gives_back_its_log_without_new_writes() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &format!("{LONG_LEASES}max_snapshot = \"1MiB\"\n"));
        let cluster = Setup::single(rules, upstream.address).with_16_shards().start().await;
        let files = || std::fs::read_dir(cluster.folder.path().join("data/1/wal")).unwrap().count();
        let result = json!(random_text(900_000));
        cluster.pretend_free_bytes(0, PLENTY);
        // Most shards stay below the size at which they make a checkpoint.
        while files() < 3 {
            let key = fresh_key();
            let mut body = complete(&key, &call(cluster.api(0), "/v1/claims", claim(&key)).await);
            body["json"] = result.clone();
            assert_eq!(call(cluster.api(0), "/v1/claims/complete", body).await.status, 200);
        }

        free_bytes(&cluster, NEARLY_NOTHING, "disk is nearly full").await;
        until("only the active segment and the next remain", async || files() == 2).await;
    });
}
