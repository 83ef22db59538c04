//! The default quota binds only while some replica is short of storage, and stops `money` last.

use serde_json::Value;

use crate::access::passthrough_auth::passthrough;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Free space that puts an almost empty store below both marks, between them, and above both.
const AMPLE: u64 = 100 << 30;
const SHORT: u64 = 220 << 20;
const CRITICAL: u64 = 140 << 20;

const PAYMENTS: &str = "
[[operation]]
match = 'POST /pay/{id}'
money = true
[[operation]]
name = 'refund'
match = 'POST /refund'
scope = 'account'
money = true
";

/// Tenant `a` is listed. Every other caller belongs to `app`, whose default quota is one key.
fn shop() -> String {
    policy(&["a"], &(passthrough("stable") + PAYMENTS))
}

async fn start(setup: Setup) -> Cluster {
    let mut cluster = setup.prepare();
    for node in 0..cluster.nodes.len() {
        cluster.start(node, &["--failpoint", "tiny-default-quota"]);
    }
    cluster.ready().await;
    cluster
}

async fn status(cluster: &Cluster, node: usize, flags: &str) -> String {
    cluster.cli(&format!("cluster status{flags} --api {}", cluster.api(node))).await.unwrap()
}

async fn storage(cluster: &Cluster, node: usize) -> Value {
    serde_json::from_str::<Value>(&status(cluster, node, " --json").await).unwrap()["storage"]
        .take()
}

/// Gives the third node `free` bytes, and waits until every node knows its `state`.
async fn leave(cluster: &Cluster, free: u64, state: &str) {
    cluster.pretend_free_bytes(2, free);
    for node in 0..3 {
        until(state, async || storage(cluster, node).await["nodes"][2]["state"] == state).await;
    }
}

/// Sends enough new keys to reach most shards.
async fn assert_status(cluster: &Cluster, caller: &str, path: &str, expected: u16) {
    for _ in 0..6 {
        let order = Order::new(&fresh_key()).tenant(caller).path(path);
        let response = order.post(cluster.gateway(0)).await;
        assert_eq!(response.status, expected, "{caller} {path}: {response:?}");
    }
}

#[test]
fn one_short_replica_stops_other_operations_first_and_money_last() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(Setup::new(shop(), upstream.address)).await;
        leave(&cluster, AMPLE, "ok").await;
        let first = Order::new(&fresh_key()).tenant("alice");
        first.post(cluster.gateway(0)).await;
        assert_status(&cluster, "alice", "/orders", 201).await;
        assert_eq!(storage(&cluster, 0).await["state"], "ok");

        leave(&cluster, CRITICAL, "critical").await;
        assert_status(&cluster, "alice", "/pay/1", 429).await;
        assert_status(&cluster, "a", "/orders", 201).await;
        assert!(first.post(cluster.gateway(0)).await.is_replay());
        cluster.logged(2, "storage is almost used up").await;

        leave(&cluster, AMPLE, "ok").await;
        assert_status(&cluster, "alice", "/orders", 201).await;

        leave(&cluster, SHORT, "short").await;
        assert_status(&cluster, "alice", "/orders", 429).await;
        assert_status(&cluster, "alice", "/pay/1", 201).await;
        assert_status(&cluster, "alice", "/refund", 201).await;
        let table = status(&cluster, 0, "").await;
        assert!(table.contains("short of storage"), "{table}");
        assert!(table.contains("REFUSED: tenant app gets them only for"), "{table}");

        // Silence changes nothing.
        cluster.stop(2).await;
        cluster.ready().await;
        assert_status(&cluster, "alice", "/orders", 429).await;
        assert_status(&cluster, "alice", "/pay/1", 201).await;
    });
}

#[test]
fn a_written_quota_binds_on_an_empty_disk_and_is_reported() {
    run(async {
        let upstream = Upstream::start().await;
        // It has the same values as the default.
        let policy = shop() + "[[tenant]]\nname = 'app'\nquota = { keys = 1, bytes = '10GiB' }\n";
        let cluster = start(Setup::single(policy, upstream.address)).await;
        Order::new(&fresh_key()).tenant("alice").post(cluster.gateway(0)).await;
        assert_status(&cluster, "alice", "/pay/1", 429).await;

        cluster.logged(0, "a tenant's quota refuses new keys").await;
        until("all are counted", async || storage(&cluster, 0).await["recent_refusals"] == 6).await;
        let storage = storage(&cluster, 0).await;
        assert_eq!(storage["state"], "refusing");
        assert_eq!(storage["tenants"][0]["tenant"], "app");
        assert_eq!(storage["tenants"][0]["state"], "refused");
    });
}
