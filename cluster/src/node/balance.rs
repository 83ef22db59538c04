//! Places shard leaders: in each home's preferred region, where writes cost least, and then evenly
//! over the nodes that cost about the same.
//!
//! A leader moves for cost as soon as that is clear (`cost_moves`). The other moves happen one at a
//! time and only while the cluster is stable. Every node computes the same next one and the current
//! leader performs it, so no coordination is needed.

mod cost_moves;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::cost_moves::{Choice, Wishes};
use super::Inner;
use super::background::{TRANSFER_LEADER, TRANSFERS};
use crate::clock;
use crate::links::{Costs, Matrix, Urgency};
use crate::meta::MetaState;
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

/// The cluster in one round of the balancer.
struct View {
    /// `leaders` and `choices` number the shards by their position in this list.
    shards: Vec<ShardId>,
    leaders: Vec<Option<NodeId>>,
    choices: Vec<Choice>,
    /// Where the meta group may be led, if this node leads it.
    meta_choice: Option<Choice>,
    /// The nodes that can lead.
    fit: Vec<NodeId>,
    /// Whether no replica is moving.
    is_stable: bool,
    /// Whether to even out the load. A node that is expected back soon would undo that.
    spreads: bool,
    /// See [`Matrix::is_overloaded`].
    is_overloaded: bool,
}

impl View {
    fn of(inner: &Inner) -> Self {
        let (router, health) = (&inner.router, inner.client.health());
        let (metadata, matrix) = (router.meta_state(), router.matrix());
        let shards = Vec::from_iter(router.shard_ids());
        let leaders = Vec::from_iter(shards.iter().map(|id| router.leader(*id)));

        let (mut fit, avoided, undialable) =
            (inner.fit_nodes(), health.avoided(), health.undialable());
        fit.retain(|node| !avoided.contains_key(node) && !undialable.contains(node));
        let choice = |id: ShardId, leader| {
            let replicas = match metadata.shards.get(usize::from(id.0)) {
                Some(placement) => &placement.replicas,
                None => &inner.meta_group.voters(),
            };
            choose(&metadata, &matrix, &fit, id, replicas, leader)
        };
        let choices = shards.iter().zip(&leaders).map(|(id, it)| choice(*id, *it)).collect();
        let own = Some(inner.config.id);
        let meta_choice = inner.meta_group.leads().then(|| choice(ShardId::META, own));

        let is_back = |node: &NodeId| fit.contains(node) && matrix.is_settled(*node);
        let stays_away =
            |node| avoided.contains_key(node) || metadata.healing().dead.contains(node);
        let spreads = metadata.nodes.keys().all(|node| is_back(node) || stays_away(node));
        let is_stable = metadata.version > 0 && metadata.shards.iter().all(|it| it.next.is_none());
        let is_overloaded = matrix.is_overloaded(inner.config.id);

        Self { shards, leaders, choices, meta_choice, fit, is_stable, spreads, is_overloaded }
    }

    /// The groups that `node` leads. No client waits for the meta group, so it only leaves a
    /// broken or slow link.
    fn led_by(&self, node: NodeId) -> impl Iterator<Item = (ShardId, &Choice)> {
        let shards = self.shards.iter().copied().zip(&self.choices).zip(&self.leaders);
        let shards = shards.filter(move |(_, leader)| **leader == Some(node)).map(|(led, _)| led);
        let meta = self.meta_choice.iter().filter(|it| it.urgency != Some(Urgency::Latency));

        shards.chain(meta.map(|choice| (ShardId::META, choice)))
    }
}

/// Where a group with these `replicas` may be led, among the `fit` nodes.
fn choose(
    metadata: &MetaState,
    matrix: &Matrix,
    fit: &[NodeId],
    id: ShardId,
    replicas: &[NodeId],
    leader: Option<NodeId>,
) -> Choice {
    let costs = Costs::of(matrix, replicas);
    let is_ready = |node: NodeId| costs.may_lead(node) && !matrix.is_catching_up(node);
    let able = fit.iter().copied().filter(|node| Some(*node) == leader || is_ready(*node));

    Choice::new(&costs, leader, metadata.leader_candidates(id.0, &Vec::from_iter(able)))
}

/// Runs the balancer.
pub(super) async fn run(inner: Arc<Inner>) {
    let (mut stable, mut wishes) = (StablePeriod::default(), Wishes::default());
    let mut round = interval(ROUND);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        round.tick().await;
        let view = View::of(&inner);

        // An election waits behind the queued data, so an overloaded leader moves only if it must.
        let may_move =
            |choice: &Choice| !view.is_overloaded || choice.urgency != Some(Urgency::Latency);
        let led = view.led_by(inner.config.id).filter(|(_, choice)| may_move(choice));
        let due = wishes.due(clock::now(), led, &view.leaders);
        if due.is_empty() {
            balance(&inner, &view, &mut stable).await;
        } else {
            let move_for_cost = |(id, to)| move_for_cost(&inner, id, to);
            stream::iter(due).for_each_concurrent(TRANSFERS, move_for_cost).await;
        }
    }
}

async fn move_for_cost(inner: &Inner, id: ShardId, to: NodeId) {
    if id == ShardId::META {
        // If this fails, the wish arises again.
        let _ = timeout(TRANSFER_LEADER, inner.meta_group.transfer_leader(to)).await;
    } else if let Some(shard) = inner.router.shard(id) {
        match shard.transfer_leadership(to).await {
            Ok(()) => tracing::info!(shard = id.0, to = to.0, "moved a leader to a better link"),
            Err(reason) => tracing::info!(shard = id.0, to = to.0, %reason, "leader move failed"),
        }
    }
}

/// Performs the next move, if the cluster is stable and the move is this node's.
async fn balance(inner: &Inner, view: &View, stable: &mut StablePeriod) {
    let View { shards, leaders, choices, fit, is_stable, spreads, .. } = view;
    let next = |leaders: &[Option<NodeId>]| next_move(fit, leaders, choices, *spreads);
    if !stable.lasts(clock::now(), fit, *is_stable && !view.is_overloaded, leaders, next) {
        return;
    }
    let next = next(leaders).filter(|_| leaders.iter().all(Option::is_some));
    let Some(next) = next.filter(|next| next.from == inner.config.id) else { return };

    let (shard, to) = (shards[usize::from(next.shard.0)].0, next.to.0);
    if !inner.router.is_fit_now(next.to).await {
        // The target may have started to shut down.
        *stable = StablePeriod::default();
        return;
    }
    match inner.router.transfer_leadership(ShardId(shard), next.to).await {
        Ok(()) => tracing::info!(shard, to, "rebalanced a shard leader"),
        // Back off for another stable period.
        Err(reason) => {
            tracing::info!(shard, to, %reason, "leader rebalancing failed");
            *stable = StablePeriod::default();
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

/// The next transfer. Leaders that may not keep their shard move first. Then, if `spreads`, leaders
/// move from busier nodes to less busy ones.
fn next_move(
    nodes: &[NodeId],
    leaders: &[Option<NodeId>],
    choices: &[Choice],
    spreads: bool,
) -> Option<Move> {
    let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
    for leader in leaders.iter().flatten() {
        *loads.entry(*leader).or_default() += 1;
    }
    let load = |node: NodeId| loads.get(&node).copied().unwrap_or(0);
    let shards = leaders.iter().zip(choices).zip(0..);
    let moves = shards.filter_map(|((leader, choice), shard)| {
        // An ineligible or avoided node transfers its own leaderships.
        let from = leader.filter(|leader| nodes.contains(leader))?;
        let to = choice.receivers.iter().copied().min_by_key(|node| (load(*node), *node))?;
        let strays = !choice.keepers.contains(&from);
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

    /// The next move in a network where all `candidates` of a shard cost the same.
    fn next_move(
        nodes: &[NodeId],
        leaders: &[Option<NodeId>],
        candidates: &[Vec<NodeId>],
        spreads: bool,
    ) -> Option<Move> {
        let choice = |nodes: &Vec<NodeId>| Choice {
            keepers: nodes.clone(),
            receivers: nodes.clone(),
            ..Choice::default()
        };
        super::next_move(nodes, leaders, &Vec::from_iter(candidates.iter().map(choice)), spreads)
    }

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
