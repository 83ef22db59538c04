//! Clients that keep a cluster busy during faults, and the check of what they were told.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::support::cluster::Cluster;
use crate::support::http::{HttpResponse, Order};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, until};

/// The first response to each completed key.
type Acknowledged = Arc<Mutex<BTreeMap<String, Bytes>>>;

/// Clients that send new keys and occasional retries until stopped.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    clients: JoinSet<()>,
    acknowledged: Acknowledged,
}

impl Load {
    pub(super) fn start(cluster: &Cluster, seed: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Acknowledged::default();
        let gateways: Vec<_> = (0..3).map(|index| cluster.gateway(index)).collect();
        let mut clients = JoinSet::new();
        for client in 0..8 {
            let (stop, acknowledged, gateways) =
                (stop.clone(), acknowledged.clone(), gateways.clone());
            let mut random = StdRng::seed_from_u64(seed + client);
            clients.spawn(async move {
                let mut mine: Vec<String> = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let key = match mine.choose(&mut random) {
                        Some(old) if random.random_bool(0.4) => old.clone(),
                        _ => fresh_key(),
                    };
                    let gateway = *gateways.choose(&mut random).unwrap();
                    // A broken connection or a 5xx is inconclusive, so the key is retried later.
                    if let Ok(response) = Order::new(&key).try_post(gateway).await {
                        observe(&acknowledged, &key, &response);
                    }
                    mine.push(key);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            });
        }
        Self { stop, clients, acknowledged }
    }

    /// Waits for `count` completed keys, since crashing an idle cluster proves nothing.
    pub(super) async fn completed(&self, count: usize) {
        until("enough keys have completed", || async {
            self.acknowledged.lock().unwrap().len() >= count
        })
        .await;
    }

    /// Waits until `count` more keys have completed.
    pub(super) async fn advanced_by(&self, count: usize) {
        let so_far = self.acknowledged.lock().unwrap().len();
        self.completed(so_far + count).await;
    }

    pub(super) async fn end(self) -> BTreeMap<String, Bytes> {
        self.stop.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        self.acknowledged.lock().unwrap().clone()
    }
}

/// Asserts that every response to a key equals the first.
fn observe(acknowledged: &Acknowledged, key: &str, response: &HttpResponse) {
    if response.status == 201 {
        let mut acknowledged = acknowledged.lock().unwrap();
        let first = acknowledged.entry(key.to_owned()).or_insert_with(|| response.body.clone());
        assert_eq!(*first, response.body, "{key} has two answers");
    } else {
        assert!(response.status.as_u16() >= 409, "{key}: {response:?}");
    }
}

/// Retries every acknowledged key on every node.
pub(super) async fn assert_nothing_lost(
    cluster: &Cluster,
    upstream: &Upstream,
    acknowledged: &BTreeMap<String, Bytes>,
) {
    for (index, (key, body)) in acknowledged.iter().enumerate() {
        let again = replayed(key, cluster, index).await;
        assert!(again.is_replay(), "{key} was acknowledged and is lost: {again:?}");
        assert_eq!(again.body, *body, "{key} has another answer");
    }
    let mut executions: BTreeMap<String, usize> = BTreeMap::new();
    for execution in upstream.ledger() {
        *executions.entry(execution.key).or_default() += 1;
    }
    for (key, count) in executions {
        assert_eq!(count, 1, "{key} ran {count} times");
    }
}

async fn replayed(key: &str, cluster: &Cluster, index: usize) -> HttpResponse {
    for _ in 0..100 {
        let again = Order::new(key).post(cluster.gateway(index)).await;
        if again.status != 503 {
            return again;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{key} is not answered");
}
