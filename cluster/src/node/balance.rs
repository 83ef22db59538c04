//! Balances shard leaders, one at a time and only while the cluster is stable: first into each
//! home's preferred region, then evenly over the nodes.
//!
//! Every node computes the same next move and the current leader performs it, so no coordination is
//! needed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};

use super::Inner;
use crate::clock;
use crate::types::{NodeId, ShardId};

/// The minimum interval between moves.
const ROUND: Duration = Duration::from_millis(250);

/// How long the cluster must be stable first, so that a flapping node receives no leaders.
const STABLE_FOR: Duration = Duration::from_secs(5);

/// The start of the current stable period, and the last observed nodes and leaders.
#[derive(Default)]
struct StablePeriod {
    since: Option<Instant>,
    nodes: Vec<NodeId>,
    leaders: Vec<Option<NodeId>>,
}

impl StablePeriod {
    /// Whether, for long enough, the eligible nodes were unchanged, no replica was moving, and
    /// leaders moved only as `next` predicts. A manual transfer or failover restarts the period.
    fn lasts(
        &mut self,
        now: Instant,
        fit: &[NodeId],
        is_stable: bool,
        leaders: &[Option<NodeId>],
        next: impl Fn(&[Option<NodeId>]) -> Option<Move>,
    ) -> bool {
        let in_order = is_stable && self.nodes == fit && leads_to(&self.leaders, leaders, next);
        if !in_order {
            self.since = None;
            self.nodes = fit.to_vec();
        }
        if !in_order || leaders.iter().all(Option::is_some) {
            self.leaders = leaders.to_vec();
        }
        now.saturating_duration_since(*self.since.get_or_insert(now)) >= STABLE_FOR
    }
}

/// Whether the balancer's own moves explain the transition. The last may be in progress.
fn leads_to(
    from: &[Option<NodeId>],
    to: &[Option<NodeId>],
    next: impl Fn(&[Option<NodeId>]) -> Option<Move>,
) -> bool {
    let mut state = from.to_vec();
    // Each shard moves once, or twice if a node has returned.
    for _ in 0..=2 * from.len() {
        if state == to {
            return true;
        }
        let Some(Move { shard, to: candidate, .. }) = next(&state) else { return false };
        let moved = usize::from(shard.0);
        state[moved] = None;
        if state == to {
            return true;
        }
        state[moved] = Some(candidate);
    }
    false
}

/// Runs the balancer.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut stable = StablePeriod::default();
    let mut round = interval(ROUND);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        round.tick().await;
        // The functions below number the shards by their position in this list.
        let shards: Vec<_> = inner.router.shard_ids().collect();
        let leaders: Vec<_> = shards.iter().map(|id| inner.router.leader(*id)).collect();
        let (mut fit, avoided) = (inner.fit_nodes(), inner.client.health().avoided());
        let undialable = inner.client.health().undialable();
        fit.retain(|node| !avoided.contains_key(node) && !undialable.contains(node));
        let metadata = inner.router.meta_state();
        let is_stable =
            metadata.version > 0 && metadata.shards.iter().all(|shard| shard.next.is_none());
        // Even out the load only when no node is expected back soon, which would undo it.
        let spreads = metadata.nodes.keys().all(|node| {
            fit.contains(node)
                || avoided.contains_key(node)
                || metadata.healing().dead.contains(node)
        });
        let candidates: Vec<_> =
            shards.iter().map(|shard| metadata.leader_candidates(shard.0, &fit)).collect();
        let next = |leaders: &[Option<NodeId>]| next_move(&fit, leaders, &candidates, spreads);
        if !stable.lasts(clock::now(), &fit, is_stable, &leaders, next) {
            continue;
        }
        let Some(next) = next(&leaders).filter(|_| leaders.iter().all(Option::is_some)) else {
            continue;
        };
        if next.from != inner.config.id {
            continue;
        }
        let (shard, to) = (shards[usize::from(next.shard.0)].0, next.to.0);
        if !inner.router.is_fit_now(next.to).await {
            // The target may have started to shut down.
            stable = StablePeriod::default();
            continue;
        }
        match inner.router.transfer_leadership(ShardId(shard), next.to).await {
            Ok(()) => tracing::info!(shard, to, "rebalanced a shard leader"),
            // Back off for another stable period.
            Err(reason) => {
                tracing::info!(shard, to, %reason, "leader rebalancing failed");
                stable = StablePeriod::default();
            }
        }
    }
}

/// A leadership that should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Move {
    shard: ShardId,
    from: NodeId,
    to: NodeId,
}

/// The next transfer. Leaders that are not among their shard's `candidates` move first. Then, if
/// `spreads`, leaders move from busier candidates to less busy ones.
fn next_move(
    nodes: &[NodeId],
    leaders: &[Option<NodeId>],
    candidates: &[Vec<NodeId>],
    spreads: bool,
) -> Option<Move> {
    let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
    for leader in leaders.iter().flatten() {
        *loads.entry(*leader).or_default() += 1;
    }
    let load = |node: NodeId| loads.get(&node).copied().unwrap_or(0);
    let shards = leaders.iter().zip(candidates).zip(0..);
    let moves = shards.filter_map(|((leader, candidates), shard)| {
        // An ineligible or avoided node transfers its own leaderships.
        let from = leader.filter(|leader| nodes.contains(leader))?;
        let to =
            candidates.iter().copied().min_by_key(|candidate| (load(*candidate), *candidate))?;
        let strays = !candidates.contains(&from);
        let evens = spreads && load(from) >= load(to) + 2;
        (strays || evens).then_some((strays, Move { shard: ShardId(shard), from, to }))
    });
    // Ties go to the last shard, so the founding node, which starts with all leaders, keeps the
    // first shards.
    let next = moves.min_by_key(|(strays, Move { shard, from, to })| {
        (!strays, Reverse(load(*from)), *from, load(*to), *to, Reverse(shard.0))
    });
    next.map(|(_, next)| next)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// The leaders after balancing. Panics if it does not converge.
    fn is_stable(
        mut leaders: Vec<Option<NodeId>>,
        nodes: &[NodeId],
        candidates: &[Vec<NodeId>],
    ) -> Vec<Option<NodeId>> {
        for _ in 0..=2 * leaders.len() {
            let Some(next) = next_move(nodes, &leaders, candidates, true) else {
                return leaders;
            };
            let moved = &mut leaders[usize::from(next.shard.0)];
            assert_eq!(moved.replace(next.to), Some(next.from));
        }
        panic!("leaderships keep moving: {leaders:?}");
    }

    fn count(leaders: &[Option<NodeId>], node: NodeId) -> usize {
        leaders.iter().filter(|leader| **leader == Some(node)).count()
    }

    #[test]
    fn leaderships_end_up_spread_and_then_stay() {
        for shards in [1, 2, 3, 16, 48] {
            for nodes in [&NODES[..1], &NODES[..2], &NODES] {
                for first in nodes {
                    let candidates = vec![nodes.to_vec(); shards];
                    let leaders = is_stable(vec![Some(*first); shards], nodes, &candidates);
                    let counts = nodes.iter().map(|node| count(&leaders, *node));
                    let (least, most) =
                        counts.fold((usize::MAX, 0), |(l, m), count| (l.min(count), m.max(count)));
                    assert!(most - least <= 1, "{shards} shards: {leaders:?}");
                }
            }
        }
    }

    #[test]
    fn home_leaderships_move_to_its_region_and_the_rest_rebalance() {
        let [one, two, three] = NODES;
        // Six shards prefer the second node's region; six have no home.
        let candidates = [vec![vec![two]; 6], vec![NODES.to_vec(); 6]].concat();
        for first in NODES {
            let leaders = is_stable(vec![Some(first); 12], &NODES, &candidates);
            assert!(leaders[..6].iter().all(|leader| *leader == Some(two)), "{leaders:?}");
            assert_eq!([one, two, three].map(|node| count(&leaders, node)), [3, 6, 3]);
        }
    }

    #[test]
    fn leaderships_return_to_their_region_also_while_another_node_is_away() {
        let [one, two, _] = NODES;
        let candidates = vec![vec![two], vec![one, two], vec![one, two]];
        let strayed = [Some(one); 3];
        let next = next_move(&NODES[..2], &strayed, &candidates, false);
        assert_eq!(next, Some(Move { shard: ShardId(0), from: one, to: two }));
        let home = [Some(two), Some(one), Some(one)];
        assert_eq!(next_move(&NODES[..2], &home, &candidates, false), None, "nothing is spread");
    }

    #[test]
    fn unhealthy_node_neither_gains_nor_loses_leaderships() {
        let (fit, candidates) = (&NODES[..2], vec![NODES[..2].to_vec(); 6]);
        assert_eq!(next_move(fit, &[Some(NODES[2]); 6], &candidates, true), None);
        let leaders = is_stable(vec![Some(NODES[0]); 6], fit, &candidates);
        assert_eq!(count(&leaders, NODES[2]), 0);
    }

    #[test]
    fn a_leadership_goes_where_the_shard_has_a_replica() {
        let [one, two, three] = NODES;
        let mut candidates = vec![vec![one, two]; 4];
        let all = [Some(one); 4];
        let next = next_move(&NODES, &all, &candidates, true);
        assert_eq!(next, Some(Move { shard: ShardId(3), from: one, to: two }));
        candidates[1] = vec![one, three];
        let leaders = [one, one, two, two].map(Some);
        let next = next_move(&NODES, &leaders, &candidates, true);
        assert_eq!(next, Some(Move { shard: ShardId(1), from: one, to: three }));
    }

    #[test]
    fn balancing_waits_for_a_stable_period() {
        let (mut stable, begin) = (StablePeriod::default(), Instant::now());
        let [one, two, three] = NODES;
        let candidates = vec![NODES.to_vec(); 3];
        let mut lasts = |ms: u64, fit: &[NodeId], leaders: [Option<NodeId>; 3]| {
            let next = |leaders: &[Option<NodeId>]| next_move(fit, leaders, &candidates, true);
            stable.lasts(begin + Duration::from_millis(ms), fit, true, &leaders, next)
        };
        let first = [Some(one); 3];
        assert!(!lasts(0, &NODES, first));
        assert!(!lasts(4999, &NODES, first));
        assert!(lasts(5000, &NODES, first));
        // The balancer's own moves do not restart the period, even while in progress.
        assert!(lasts(5001, &NODES, [Some(one), Some(one), None]));
        assert!(lasts(5002, &NODES, [Some(one), Some(one), Some(two)]));
        assert!(lasts(5003, &NODES, [Some(one), Some(three), Some(two)]));
        // A manual transfer restarts the period.
        let moved = [Some(one), Some(one), Some(two)];
        assert!(!lasts(6000, &NODES, moved));
        assert!(!lasts(10_999, &NODES, moved));
        assert!(lasts(11_000, &NODES, moved));
        assert!(!lasts(11_001, &NODES[..2], moved), "a node is not fit");
        assert!(!lasts(11_002, &NODES, moved), "it is back just now");
        assert!(!lasts(15_000, &NODES, [None, Some(one), Some(two)]), "a leader was lost");
        assert!(!lasts(16_000, &NODES, moved));
        assert!(!lasts(20_999, &NODES, moved));
        assert!(lasts(21_000, &NODES, moved));
    }
}
