//! Checks `/readyz` against what a process really does.
//!
//! A process that reports ready must make progress: its replicas catch up and it serves new keys.
//! Detecting a stall takes time, so a ready report without progress is a violation only after a
//! grace period. Violations go into the history, where [`crate::checker::damage`] finds them.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::history::{EventKind, Recorder};

/// Total time for which a process may report ready without making progress.
const GRACE: Duration = Duration::from_secs(15);

/// Uninterrupted time after which a not-ready report is taken as final.
const STABLE: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Readiness samples of a process that has made no progress so far.
#[derive(Default)]
struct Stall {
    ready_total: Duration,
    unready_streak: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Reported,
    Unreported,
}

impl Stall {
    /// Adds a sample that covers `interval`. Returns `None` while more samples are needed.
    fn sample(&mut self, ready: bool, interval: Duration) -> Option<Verdict> {
        if ready {
            self.ready_total += interval;
            self.unready_streak = Duration::ZERO;
            (self.ready_total > GRACE).then_some(Verdict::Unreported)
        } else {
            self.unready_streak += interval;
            (self.unready_streak >= STABLE).then_some(Verdict::Reported)
        }
    }
}

/// Polls `progress` until it succeeds or the node's readiness can be judged. Returns whether it
/// succeeded. Its error describes the missing progress.
pub(crate) async fn check(
    cluster: &Cluster,
    recorder: &Recorder,
    node: u8,
    progress: impl AsyncFn() -> Result<(), String>,
) -> bool {
    let mut stall = Stall::default();
    loop {
        let start = Instant::now();
        let Err(symptom) = progress().await else { return true };
        tokio::time::sleep(POLL_INTERVAL).await;
        let event = match stall.sample(cluster.is_ready(node).await, start.elapsed()) {
            None => continue,
            Some(Verdict::Reported) => {
                EventKind::Note(format!("node {node} is not ready: {symptom}"))
            }
            Some(Verdict::Unreported) => EventKind::Undetected(format!(
                "node {node} reported ready for {GRACE:?}, but {symptom}"
            )),
        };
        recorder.record(0, 0, event);
        return false;
    }
}

/// Checks that every ready node applies the entries that any replica has applied by now. Returns
/// the nodes that stay behind, ready or not.
pub(crate) async fn check_replication(cluster: &Cluster, recorder: &Recorder) -> Vec<u8> {
    let mut lagging = Vec::new();
    for shard in cluster.shard_ids().await {
        let mut replicas = cluster.replicas(shard).await;
        replicas.retain(|node| cluster.nodes().contains(node) && !lagging.contains(node));
        let mut target = 0;
        for node in &replicas {
            target = target.max(cluster.digest(*node, shard).await.map_or(0, |it| it.index));
        }
        for node in replicas {
            let caught_up = async || match cluster.digest(node, shard).await.map(|it| it.index) {
                Ok(index) if index >= target => Ok(()),
                // The replica may have moved or been dropped since the placement was read.
                _ if !cluster.replicas(shard).await.contains(&node) => Ok(()),
                Ok(index) => Err(format!("shard {shard} is stuck at index {index} of {target}")),
                Err(error) => Err(format!("shard {shard} cannot be read: {error}")),
            };
            if !check(cluster, recorder, node, caught_up).await {
                lagging.push(node);
            }
        }
    }
    lagging
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict for one sample per second.
    fn verdict(ready: impl Fn(u64) -> bool) -> Option<Verdict> {
        let mut stall = Stall::default();
        (0..100).find_map(|second| stall.sample(ready(second), Duration::from_secs(1)))
    }

    #[test]
    fn accepts_a_stall_reported_within_the_grace_period() {
        assert_eq!(verdict(|_| false), Some(Verdict::Reported));
        assert_eq!(verdict(|second| second < GRACE.as_secs()), Some(Verdict::Reported));
    }

    #[test]
    fn rejects_a_stalled_node_that_stays_ready_turns_ready_or_flaps() {
        assert_eq!(verdict(|_| true), Some(Verdict::Unreported));
        assert_eq!(verdict(|second| second > 2), Some(Verdict::Unreported));
        assert_eq!(verdict(|second| second % 3 == 0), Some(Verdict::Unreported));
    }
}
