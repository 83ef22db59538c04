//! Three nodes of feature version 7 were stopped, and start with this binary. Their logs are not
//! purged, and node 3 has missed half of the records.
//!
//! `scripts/release/cluster-fixture.sh` writes the archive.

use ::cluster::features::{OLDEST, SUPPORTED};
use ::http::Method;
use serde_json::Value;

use super::{admin_get, replay, unpack_into};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{self, Order};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const EXCHANGES: usize = 60;

async fn start(nodes: &[usize], upstream: &Upstream) -> Cluster {
    let setup = Setup::new(String::new(), upstream.address);
    let mut cluster = unpack_into("e1cb474d-cluster", setup);
    for node in nodes {
        cluster.start_under(None, *node, &[]);
    }
    cluster.ready().await;
    cluster
}

async fn active_version(cluster: &Cluster) -> Value {
    admin_get(cluster, "/v1/admin/cluster").await["feature_version"]["active"].clone()
}

async fn digest(cluster: &Cluster, node: usize, shard: u16) -> Value {
    let path = format!("/v1/admin/cluster/digest?shard={shard}");
    let headers = [("authorization", "Bearer ops")];
    http::send(cluster.api(node), Method::GET, &path, &headers, "").await.unwrap().json()
}

async fn assert_replicas_agree(cluster: &Cluster) {
    for shard in 0..3 {
        until("the replicas are at one position", async || {
            let first = digest(cluster, 0, shard).await;
            assert!(first["digest"].is_string(), "{first}");
            for node in [1, 2] {
                let other = digest(cluster, node, shard).await;
                if other["applied_index"] != first["applied_index"] {
                    return false;
                }
                assert_eq!(other["digest"], first["digest"], "shard {shard}, node {node}");
            }
            true
        })
        .await;
    }
}

#[test]
fn replica_that_was_behind_applies_old_entries_as_its_peers_did() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&[0, 1, 2], &upstream).await;
        assert_replicas_agree(&cluster).await;
        assert_eq!(replay(&cluster, |_| true).await, EXCHANGES);

        until("the newest version is active", async || active_version(&cluster).await == SUPPORTED)
            .await;
        assert_eq!(replay(&cluster, |_| true).await, EXCHANGES);
        assert_replicas_agree(&cluster).await;
        assert!(upstream.ledger().is_empty());
    });
}

#[test]
fn majority_serves_without_waiting_for_a_dead_node() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(&[0, 2], &upstream).await;
        assert_eq!(active_version(&cluster).await, OLDEST);
        assert_eq!(replay(&cluster, |_| true).await, EXCHANGES);
        let order = Order::new(&fresh_key());
        assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);

        cluster.start_under(None, 1, &[]);
        cluster.ready().await;
        assert!(order.deliver(cluster.gateway(1)).await.is_replay());
        assert_eq!(replay(&cluster, |_| true).await, EXCHANGES);
        assert_replicas_agree(&cluster).await;
        assert_eq!(upstream.ledger().len(), 1, "only the new key is executed");
    });
}

#[test]
fn minority_serves_nothing_below_the_window() {
    run(async {
        let upstream = Upstream::start().await;
        let setup = Setup::new(String::new(), upstream.address);
        let mut cluster = unpack_into("e1cb474d-cluster", setup);
        cluster.start_under(None, 0, &[]);
        until("the node names the version", async || {
            let ready = http::send(cluster.api(0), Method::GET, "/readyz", &[], "").await;
            ready.is_ok_and(|ready| ready.text().contains("has feature version 7"))
        })
        .await;
        assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(0)).await.status, 503);
        assert!(upstream.ledger().is_empty());
    });
}
