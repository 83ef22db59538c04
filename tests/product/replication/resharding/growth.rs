//! A cluster grows from one node and one shard to five nodes, two homes and twelve shards.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{
    SHORT_RETENTION, add_node, apply, command, start, status, stored_shards, wait_for_sets,
    with_homes,
};
use crate::support::cluster::Cluster;
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const RETENTION: Duration = Duration::from_secs(8);

/// The number of its latest keys that a client retries.
const RECENT: usize = 30;

/// What the clients share.
#[derive(Default)]
struct Traffic {
    gateways: watch::Sender<Vec<SocketAddr>>,
    is_done: AtomicBool,
    /// The number of responses that were executions, and replays.
    executed: AtomicUsize,
    replayed: AtomicUsize,
}

impl Traffic {
    fn gateway(&self) -> SocketAddr {
        let gateways = self.gateways.borrow();
        gateways[rand::random_range(0..gateways.len())]
    }

    /// Alternates between a new key and a retry, on random gateways. No request may fail.
    async fn run_client(self: Arc<Self>, tenant: &str) {
        let mut recent = VecDeque::new();
        while !self.is_done.load(Ordering::Relaxed) {
            let (order, sent) = (Order::new(&fresh_key()).tenant(tenant), Instant::now());
            let first = order.try_post(self.gateway()).await.unwrap();
            assert_eq!((first.status.as_u16(), first.is_replay()), (201, false), "{first:?}");
            self.executed.fetch_add(1, Ordering::Relaxed);
            recent.push_front((order, sent, first.body));
            recent.truncate(RECENT);

            let index = rand::random_range(0..recent.len());
            let (order, sent, body) = &recent[index];
            let retry = order.try_post(self.gateway()).await.unwrap();
            assert_eq!(retry.status, 201, "{retry:?}");
            if retry.is_replay() {
                assert_eq!(retry.body, body);
                self.replayed.fetch_add(1, Ordering::Relaxed);
            } else {
                // On a slow machine, a key may expire. Allow for the clocks' skew.
                let age = sent.elapsed();
                assert!(age + Duration::from_secs(1) > RETENTION, "{order:?} ran after {age:?}");
                self.executed.fetch_add(1, Ordering::Relaxed);
                recent.remove(index);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits for more replays. A client that has failed fails the test.
    async fn continues(&self, clients: &mut JoinSet<()>) {
        let target = self.replayed.load(Ordering::Relaxed) + 30;
        let replays = async || self.replayed.load(Ordering::Relaxed) >= target;
        tokio::select! {
            () = until("keys are replayed", replays) => {}
            ended = clients.join_next() => panic!("a client has ended: {ended:?}"),
        }
    }
}

/// Whether a node's disk holds records only of shards that are placed on it.
async fn stores_only_its_shards(cluster: &Cluster, node: usize) -> bool {
    let status = status(cluster, node).await;
    let is_local = |it: &&Value| it["replicas"].as_array().unwrap().contains(&json!(node + 1));
    let shards = status["shards"].as_array().unwrap().iter().filter(is_local);
    let placed = BTreeSet::from_iter(shards.map(|shard| shard["id"].as_u64().unwrap()));
    stored_shards(cluster, node).is_subset(&placed)
}

#[test]
fn cluster_grows_under_load_and_drops_its_old_shards() {
    run(async {
        let upstream = Upstream::start().await;
        let defaults = format!("[defaults]\nretention = '{RETENTION:?}'\n{SHORT_RETENTION}");
        let mut cluster = start(1, &with_homes(&[], &defaults), &upstream).await;
        let traffic = Arc::<Traffic>::default();
        traffic.gateways.send_replace(vec![cluster.gateway(0)]);
        let mut clients =
            JoinSet::from_iter(["a", "b", "c"].map(|it| traffic.clone().run_client(it)));
        traffic.continues(&mut clients).await;
        until("the first shard is on disk", async || stored_shards(&cluster, 0).contains(&0)).await;

        let homes = [("eu", 2, "eu-west", "a"), ("us", 4, "us-east", "b")];
        for region in ["us-east", "ap-south", "eu-west", "us-east"] {
            let node = add_node(&mut cluster, region, 1).await;
            traffic.gateways.send_modify(|gateways| gateways.push(cluster.gateway(node)));
            traffic.continues(&mut clients).await;
            match cluster.nodes.len() {
                2 => {
                    until("status asks for a shard per node", async || {
                        status(&cluster, 0).await["shard_sets"][0]["recommended_shards"] == 2
                    })
                    .await;
                    command(&cluster, "reshard --shards 4").await;
                }
                3 => apply(&cluster, &with_homes(&homes[..1], &defaults)).await,
                4 => apply(&cluster, &with_homes(&homes, &defaults)).await,
                _ => command(&cluster, "reshard --shards 4 --home eu").await,
            }
            traffic.continues(&mut clients).await;
        }

        for node in 0..5 {
            wait_for_sets(&cluster, node, &["active - 4", "active eu 4", "active us 4"]).await;
            let mut status = status(&cluster, node).await;
            assert!(!status.to_string().contains("recommended_shards"), "{status}");
            let shards = status["shards"].take();
            assert!(shards.as_array().unwrap().len() == 12 && shards[0]["id"] != 0, "{shards}");
            until("the old shards are deleted", || stores_only_its_shards(&cluster, node)).await;
        }
        traffic.continues(&mut clients).await;
        traffic.is_done.store(true, Ordering::Relaxed);
        clients.join_all().await;
        assert_eq!(upstream.ledger().len(), traffic.executed.load(Ordering::Relaxed));
    });
}
