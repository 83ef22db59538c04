//! Damaged data directories: no key runs again, intact replicas keep serving, and others are
//! rebuilt.

use std::fs;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use http::Method;
use xxhash_rust::xxh3::xxh3_128;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const REBUILDING: &str = "rebuilding the replica from its peers";

/// A cluster with one shard, whose leadership is never rebalanced.
struct Scenario {
    cluster: Cluster,
    upstream: Upstream,
    orders: Vec<Order>,
}

impl Scenario {
    async fn start(nodes: usize) -> Self {
        let upstream = Upstream::start().await;
        let setup = Setup::new(policy(&["a"], &admin("ops", "operator")), upstream.address);
        let cluster = Setup { nodes, shards: Some(1), ..setup }.start().await;
        Self { cluster, upstream, orders: Vec::new() }
    }

    async fn complete(&mut self, node: usize, count: usize) {
        let orders: Vec<_> = (0..count).map(|_| Order::new(&fresh_key())).collect();
        for response in
            join_all(orders.iter().map(|it| it.deliver(self.cluster.gateway(node)))).await
        {
            assert_eq!(response.status, 201, "{response:?}");
        }
        self.orders.extend(orders);
    }

    async fn assert_replayed(&self, node: usize) {
        for order in &self.orders {
            let response = order.deliver(self.cluster.gateway(node)).await;
            assert!(response.is_replay(), "{response:?}");
        }
        assert_eq!(self.upstream.ledger().len(), self.orders.len());
    }

    fn tree(&self, node: usize) -> PathBuf {
        self.cluster.folder.path().join(format!("data/{}/records/shards/0-0", node + 1))
    }

    /// Leaves `node` stopped, with 20 keys in its older table and its log position in the newer.
    async fn write_two_tables(&mut self, node: usize) {
        self.write_table(node, 20).await;
        self.cluster.start(node, &[]);
        self.cluster.ready().await;
        self.write_table(node, 1).await;
    }

    /// Completes `count` keys and stops `node`, which then flushes them to a table.
    async fn write_table(&mut self, node: usize, count: usize) {
        self.complete(node, count).await;
        self.assert_replayed(node).await;
        // A replay proves nothing about the local replica, because a gateway can ask the leader.
        self.wait_for_equal_replicas().await;
        assert_eq!(self.cluster.stop(node).await, Some(0));
    }

    async fn wait_for_equal_replicas(&self) {
        until("the replicas are equal", async || {
            let nodes = 0..self.cluster.nodes.len();
            let digests = join_all(nodes.map(|node| self.digest(node))).await;
            digests.iter().all(|digest| digest.is_some() && *digest == digests[0])
        })
        .await;
    }

    async fn assert_start_refused(&mut self, node: usize, message: &str) {
        let known = self.cluster.log(node).len();
        self.cluster.start(node, &[]);
        self.cluster.ended(node).await;
        let log = self.cluster.log(node).split_off(known);
        assert!(log.contains(": damaged at byte ") && log.contains(message), "{log}");
    }

    /// Waits until `node`, and no other, is rebuilt, and then makes the shard depend on it.
    async fn assert_rebuilt(&mut self, node: usize) {
        until("it is emptied", async || self.cluster.log(node).contains(REBUILDING)).await;
        self.complete((node + 1) % 3, 1).await;
        self.wait_for_equal_replicas().await;
        self.cluster.ready().await;
        let rebuilt = (0..3).filter(|node| self.cluster.log(*node).contains(REBUILDING));
        assert_eq!(Vec::from_iter(rebuilt), [node]);
        self.cluster.kill((node + 1) % 3);
        self.complete(node, 5).await;
        self.assert_replayed(node).await;
    }

    async fn digest(&self, node: usize) -> Option<String> {
        let (path, headers) =
            ("/v1/admin/cluster/digest?shard=0", [("authorization", "Bearer ops")]);
        let response = send(self.cluster.api(node), Method::GET, path, &headers, "").await.ok()?;
        (response.status == 200).then(|| response.text())
    }

    async fn readiness(&self, node: usize) -> String {
        let response = send(self.cluster.api(node), Method::GET, "/readyz", &[], "").await;
        response.map(|response| response.text()).unwrap_or_default()
    }
}

/// Rewrites a tree's manifest to list only its newest table. Returns the manifest's path.
fn unlist_older_tables(tree: &Path) -> PathBuf {
    let number = |bytes: &[u8]| u64::from_le_bytes(*bytes.first_chunk().unwrap());
    let path = tree.join(format!("v{}", number(&fs::read(tree.join("current")).unwrap())));
    let mut manifest = fs::read(&path).unwrap();
    // The table of contents has a section's position and length before its name.
    let name = manifest.windows(8).rposition(|bytes| bytes == b"\x06\x00tables").unwrap();
    let section = number(&manifest[name - 16..]) as usize;
    // Seven levels; the first has runs of one table, of 37 bytes each.
    let levels = &mut manifest[section..];
    assert!(levels[0] == 7 && levels[1] >= 2, "{levels:?}");
    levels[1] = 1;
    levels[2 + 37..][..6].fill(0);
    fs::write(&path, manifest).unwrap();
    path
}

/// Hides damage to a manifest, to stand in for a fault that no checksum covers.
fn update_checksum(manifest: &Path) {
    let path = manifest.with_file_name("current");
    let mut current = fs::read(&path).unwrap();
    current[8..24].copy_from_slice(&xxh3_128(&fs::read(manifest).unwrap()).to_le_bytes());
    fs::write(path, current).unwrap();
}

#[test]
fn manifest_that_omits_a_table_is_refused_and_nothing_is_deleted() {
    run(async {
        let mut it = Scenario::start(1).await;
        it.write_two_tables(0).await;
        let files = fs::read_dir(it.tree(0)).unwrap().map(|entry| entry.unwrap().path());
        let intact: Vec<_> = files.filter_map(|path| Some((fs::read(&path).ok()?, path))).collect();
        let manifest = unlist_older_tables(&it.tree(0));
        it.assert_start_refused(0, manifest.to_str().unwrap()).await;

        intact.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
        it.cluster.start(0, &[]);
        it.cluster.ready().await;
        it.assert_replayed(0).await;
    });
}

#[test]
fn missing_shard_directory_is_rebuilt_from_the_log_or_refused() {
    run(async {
        let mut it = Scenario::start(1).await;
        it.write_two_tables(0).await;
        fs::remove_dir_all(it.tree(0)).unwrap();
        it.cluster.start(0, &[]);
        it.cluster.ready().await;
        it.assert_replayed(0).await;

        // Enough data for a checkpoint, after which the log is purged.
        it.upstream.on("/large", |_, _| {
            let body = crate::support::upstream::whole(crate::support::random_text(60_000));
            http::Response::builder().status(201).body(body).unwrap()
        });
        until("a checkpoint writes a table", async || {
            let order = Order::new(&fresh_key()).path("/large");
            assert_eq!(order.post(it.cluster.gateway(0)).await.status, 201);
            fs::read_dir(it.tree(0).join("blobs")).is_ok_and(|blobs| blobs.count() >= 2)
        })
        .await;
        assert_eq!(it.cluster.stop(0).await, Some(0));
        fs::remove_dir_all(it.tree(0)).unwrap();
        it.assert_start_refused(0, "its directory is missing").await;
    });
}

#[test]
fn damaged_files_are_rebuilt_once_the_other_replicas_have_a_majority() {
    run(async {
        let mut it = Scenario::start(3).await;
        it.write_two_tables(2).await;
        it.cluster.start(2, &[]);
        it.cluster.ready().await;
        // Node 2 misses these keys.
        assert_eq!(it.cluster.stop(1).await, Some(0));
        it.complete(0, 5).await;
        it.cluster.kill(0);
        it.cluster.kill(2);
        let manifest = unlist_older_tables(&it.tree(2));
        let damaged = fs::read(&manifest).unwrap();

        for node in [1, 2] {
            it.cluster.start(node, &[]);
        }
        until("it runs", async || !it.readiness(2).await.is_empty()).await;
        assert!(it.cluster.log(2).contains(manifest.to_str().unwrap()));
        let newest = it.orders.last().unwrap();
        assert_eq!(newest.try_post(it.cluster.gateway(1)).await.unwrap().status, 503);
        assert_eq!(fs::read(&manifest).unwrap(), damaged, "nothing is deleted");

        it.cluster.start(0, &[]);
        it.cluster.ready().await;
        it.assert_rebuilt(2).await;
    });
}

#[test]
fn follower_that_silently_lost_records_is_outvoted_and_rebuilt() {
    run(async {
        let mut it = Scenario::start(3).await;
        it.write_two_tables(2).await;
        update_checksum(&unlist_older_tables(&it.tree(2)));
        it.complete(0, 1).await;
        it.cluster.start(2, &[]);
        it.cluster.ready().await;
        // The damaged replica cannot replay this, and applies the logged claim as a new key.
        assert!(it.orders[0].post(it.cluster.gateway(2)).await.is_replay());
        it.assert_rebuilt(2).await;
    });
}

#[test]
fn lagging_replica_decides_between_an_intact_and_a_damaged_one() {
    run(async {
        let mut it = Scenario::start(3).await;
        it.write_two_tables(2).await;
        update_checksum(&unlist_older_tables(&it.tree(2)));
        // Node 1 has entries that the damaged node lacks, so only it can be elected.
        it.complete(0, 1).await;
        assert_eq!(it.cluster.stop(1).await, Some(0));
        it.cluster.start(2, &[]);
        it.cluster.ready().await;
        drop(it.orders[0].try_post(it.cluster.gateway(2)).await);
        for node in [0, 2] {
            until("both stop serving", async || it.readiness(node).await.contains("differ")).await;
        }
        it.cluster.kill(2);
        it.cluster.start(2, &[]);
        until("the alarm persists", async || it.readiness(2).await.contains("differ")).await;
        for response in join_all(it.orders.iter().map(|o| o.try_post(it.cluster.gateway(2)))).await
        {
            assert_eq!(response.unwrap().status, 503);
        }
        assert!(!it.cluster.log(2).contains(REBUILDING), "no majority has decided");
        it.cluster.start(1, &[]);
        it.assert_rebuilt(2).await;
    });
}
