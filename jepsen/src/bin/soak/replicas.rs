//! Checks of a node's state: serving, ready, caught up and identical to its peers.

use std::time::Duration;

use futures_util::future::try_join_all;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::Result;
use crate::connection::{API_KEY, Connection, get};
use crate::dataset::key;
use crate::nodes::Node;

/// A node that takes longer than this to start, catch up or converge has failed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Status {
    shards: Vec<ShardStatus>,
}

#[derive(Deserialize)]
struct ShardStatus {
    applied_index: u64,
}

#[derive(Debug, Deserialize)]
struct ShardDigest {
    applied_index: u64,
    digest: String,
}

/// Waits for `/readyz`, puts the node in rotation and returns the time taken.
pub(crate) async fn ready(node: &Node) -> Result<Duration> {
    let started = Instant::now();
    let problem = format!("node {} is not ready", node.id);
    retry(&problem, async || get(node.api, "/readyz", PROBE_TIMEOUT).await).await?;
    node.in_rotation.set(true);
    Ok(started.elapsed())
}

/// Waits until the node answers a lookup of the first key and returns the time taken.
pub(crate) async fn serving(node: &Node) -> Result<Duration> {
    let started = Instant::now();
    let route = format!("GET /v1/claims?operation=soak&key={}", key(0));
    let mut connection = Connection::new(node.api, API_KEY, PROBE_TIMEOUT);
    retry(&format!("node {} does not serve", node.id), async || {
        match connection.send(&route, &[]).await? {
            // The key may still be in flight. Lost keys are found by the replays that follow.
            200 | 404 => Ok(()),
            status => Err(format!("{status} {}", connection.excerpt()).into()),
        }
    })
    .await?;
    Ok(started.elapsed())
}

/// Waits until the node has applied, in every shard, what its peers had a second earlier.
pub(crate) async fn caught_up(node: &Node, peers: &[Node]) -> Result {
    retry(&format!("node {} has not caught up", node.id), async || {
        let peers = try_join_all(peers.iter().map(applied_indexes)).await?;
        sleep(Duration::from_secs(1)).await;
        let own = applied_indexes(node).await?;
        if peers.iter().any(|peer| own.iter().zip(peer).any(|(own, peer)| own < peer)) {
            return Err(format!("it has applied {own:?}, its peers {peers:?}").into());
        }
        Ok(())
    })
    .await
}

/// Requires the replicas of each shard to reach one log index and have the same digest there.
pub(crate) async fn converged(nodes: &[Node]) -> Result {
    for shard in 0..nodes.len() {
        let digests = retry(&format!("shard {shard} has not converged"), async || {
            let digests = try_join_all(nodes.iter().map(|node| digest(node, shard))).await?;
            if digests.iter().any(|other| other.applied_index != digests[0].applied_index) {
                return Err(format!("{digests:?}").into());
            }
            Ok(digests)
        })
        .await?;
        if digests.iter().any(|other| other.digest != digests[0].digest) {
            return Err(format!("the replicas of shard {shard} diverged: {digests:?}").into());
        }
    }
    Ok(())
}

/// The number of records that the node reports, tombstones included.
pub(crate) async fn record_count(node: &Node) -> Option<u64> {
    let metrics = get(node.api, "/metrics", Duration::from_secs(1)).await.ok()?;
    let series = metrics.lines().filter(|line| line.starts_with("oncegate_records{"));
    let counts = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    counts.map(|count| count as u64).reduce(|sum, count| sum + count)
}

async fn applied_indexes(node: &Node) -> Result<Vec<u64>> {
    let status = get(node.api, "/v1/admin/cluster", PROBE_TIMEOUT).await?;
    let Status { shards } = serde_json::from_str(&status)?;
    if shards.is_empty() {
        return Err(format!("node {} lists no shards", node.id).into());
    }
    Ok(shards.iter().map(|shard| shard.applied_index).collect())
}

async fn digest(node: &Node, shard: usize) -> Result<ShardDigest> {
    let path = format!("/v1/admin/cluster/digest?shard={shard}");
    Ok(serde_json::from_str(&get(node.api, &path, RECOVERY_TIMEOUT).await?)?)
}

async fn retry<T>(problem: &str, mut probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match probe().await {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > RECOVERY_TIMEOUT => {
                return Err(format!("{problem} after {RECOVERY_TIMEOUT:?}: {error}").into());
            }
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}
