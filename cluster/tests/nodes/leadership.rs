//! Leadership transfer, balancing and graceful shutdown lose no commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use cluster::{Client, NodeId, ShardId, TransferError};
use protocol::Outcome;
use tokio::task::JoinSet;

use super::{Cluster, claim, until};

/// Continuously claims new keys through one node.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    decided: Arc<AtomicUsize>,
    tasks: JoinSet<()>,
}

impl Load {
    pub(crate) fn start(nodes: &[&Client]) -> Self {
        let (stop, decided) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let mut tasks = JoinSet::new();
        for (client, node) in nodes.iter().enumerate() {
            let (node, stop) = (Client::clone(node), Arc::clone(&stop));
            let all = Arc::clone(&decided);
            tasks.spawn(async move {
                let mut count = 0_usize;
                while !stop.load(Ordering::Relaxed) {
                    let begin = Instant::now();
                    let command = claim(&node, &format!("{client}-{count}"), "one");
                    // No retries: a leadership transfer must not fail any command.
                    let decided = node.submit(command, begin + super::TIMEOUT).await;
                    let outcome = decided.expect("every command is decided").outcome;
                    assert!(matches!(outcome, Outcome::Granted { .. }), "{outcome:?}");
                    count += 1;
                    all.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Self { stop, decided, tasks }
    }

    /// Waits until some more claims are decided.
    pub(crate) async fn goes_on(&self) {
        let before = self.decided.load(Ordering::Relaxed);
        until("claims are decided", || self.decided.load(Ordering::Relaxed) > before + 10).await;
    }

    /// Stops the load, and fails if a claim has failed.
    pub(crate) async fn stop(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("no claim fails");
        }
    }
}

fn leaders(node: &Client) -> Vec<Option<NodeId>> {
    node.status().shards.iter().map(|shard| shard.leader).collect()
}

#[tokio::test]
async fn a_leadership_moves_under_load_without_a_lost_command() {
    let cluster = Cluster::started(3, 2).await;
    let nodes: Vec<_> = (0..3).map(|node| cluster.node(node)).collect();
    let load = Load::start(&nodes);
    for round in 0..9 {
        let (to, via) = (NodeId(round % 3 + 1), nodes[(round as usize + 1) % 3]);
        // Any node forwards the request to the leader.
        match via.transfer(ShardId(0), to).await {
            Ok(()) => until("it leads", || leaders(via)[0] == Some(to)).await,
            Err(reason) => panic!("to node {to}: {reason}"),
        }
        load.goes_on().await;
    }
    load.stop().await;
}

#[tokio::test]
async fn leadership_transfers_only_to_eligible_voters() {
    let mut cluster = Cluster::started(3, 1).await;
    let node = cluster.node(0);
    let leader = leaders(node)[0].expect("a ready node knows the leader");
    assert_eq!(node.transfer(ShardId(7), leader).await, Err(TransferError::NoShard));
    assert_eq!(node.transfer(ShardId(0), NodeId(9)).await, Err(TransferError::NoReplica));
    assert_eq!(node.transfer(ShardId(0), leader).await, Ok(()));
    let (leader, gone) = (leader.0 as usize - 1, leader.0 as usize % 3);
    cluster.stop(gone).await;
    let node = cluster.node(leader);
    let decided = node.submit(claim(node, "behind", "one"), Instant::now() + super::TIMEOUT).await;
    assert!(decided.is_ok(), "{decided:?}");
    let to = NodeId(gone as u64 + 1);
    assert_eq!(node.transfer(ShardId(0), to).await, Err(TransferError::Behind));
    let decided = node.submit(claim(node, "after", "one"), Instant::now() + super::TIMEOUT).await;
    assert!(decided.is_ok(), "the leader goes on: {decided:?}");
}

#[tokio::test]
async fn leaderships_spread_by_themselves_and_return_to_a_node_that_was_away() {
    let mut cluster = Cluster::started(3, 6).await;
    let spread = |node: &Client| {
        let leaders = leaders(node);
        (1..=3).all(|id| leaders.iter().filter(|leader| **leader == Some(NodeId(id))).count() == 2)
    };
    until("leaderships are spread", || spread(cluster.node(0))).await;
    let load = Load::start(&[cluster.node(0), cluster.node(2)]);
    cluster.stop(1).await;
    cluster.start(1).await.unwrap();
    until("leaderships are spread again", || spread(cluster.node(0))).await;
    load.goes_on().await;
    load.stop().await;
}
