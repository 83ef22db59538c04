//! Staggers checkpoints, so that a majority of each shard has a quiet disk.
//!
//! Replicas apply the same log, so their checkpoints become due together. A shard's voters
//! therefore take turns, which they derive from cluster time without any message.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Inner;
use crate::types::NodeId;

/// The length of a turn. A checkpoint takes a small part of it.
const TURN_MS: u64 = 500;

pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        let now = inner.guard.time().as_millis();
        sleep(Duration::from_millis(TURN_MS - now % TURN_MS)).await;
        let (turn, mut due) = (now / TURN_MS + 1, Vec::from_iter(inner.router.groups()));
        let replicas = inner.router.shards().len();
        due.retain(|id| {
            inner.router.replica(*id).is_some_and(|replica| {
                starts(replica.checkpoints_due(replicas), inner.config.id, &replica.voters(), turn)
            })
        });
        // The shards of a node share its disk, so they also spread over the turn.
        let pause = Duration::from_millis(TURN_MS / (due.len() as u64 + 1));
        for id in due {
            if let Some(replica) = inner.router.replica(id) {
                replica.start_checkpoint().await;
            }
            sleep(pause).await;
        }
    }
}

/// Whether `node` starts a checkpoint. With two due, it no longer waits, which bounds its log.
fn starts(due: u64, node: NodeId, voters: &[NodeId], turn: u64) -> bool {
    let rank = voters.iter().position(|voter| *voter == node);
    let has_turn = rank.is_none_or(|rank| rank as u64 == turn % voters.len() as u64);
    due > 1 || (due == 1 && has_turn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_take_turns_unless_they_are_far_behind() {
        let (voters, learner) = ([2, 5, 8].map(NodeId), NodeId(9));
        let starting = |due, turn| voters.map(|node| starts(due, node, &voters, turn));
        let turns = [[true, false, false], [false, true, false], [false, false, true]];
        assert_eq!([30, 31, 32].map(|turn| starting(1, turn)), turns);
        assert_eq!((starting(0, 30), starting(2, 30)), ([false; 3], [true; 3]));
        assert!(starts(1, learner, &voters, 30) && starts(1, learner, &[], 31));
    }
}
