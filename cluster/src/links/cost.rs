//! What a write costs in each region, for each possible leader of a shard.
//!
//! Every region counts the same. Traffic is not weighed, because a load balancer drains a region
//! that is badly served, which would keep it so.

use std::collections::BTreeMap;

use super::{LeaderReason, Link, Matrix, millis};
use crate::timings::SLOW_LINK;
use crate::types::NodeId;

/// A leader moves only for this saving.
const WORTH_A_MOVE: Saving = Saving { percent: 20, ms: 10 };

/// A replica gets no shard if another saves this much. The gap to [`WORTH_A_MOVE`] keeps nodes
/// whose measurements differ from passing a shard back and forth.
const NOTICEABLE: Saving = Saving { percent: 10, ms: 5 };

/// The least that some region must save. All regions together must save a quarter of the
/// percentage, so that noise cannot trade one region for another.
#[derive(Clone, Copy)]
struct Saving {
    percent: u64,
    ms: u64,
}

/// Why a leader should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// Some nodes cannot reach it.
    BrokenLink,
    /// Its majority is so distant that its heartbeats time out.
    SlowLink,
    /// Writes would be faster.
    Latency,
}

/// The costs of the replicas of one shard that reach a majority.
pub(crate) struct Costs(BTreeMap<NodeId, Cost>);

/// The cost of one leader.
struct Cost {
    /// The running nodes that cannot reach it, or avoid their lossy link to it.
    broken: usize,
    /// Those, and the ones that have reached it again only for a short time.
    unproven: usize,
    /// Whether it reaches a majority without the links that have only just recovered.
    has_proven_majority: bool,
    is_slow: bool,
    /// The duration of a write at each running node, in milliseconds.
    writes_ms: Vec<u64>,
    /// The sum over all regions of their average write, in microseconds.
    total_us: u64,
}

impl Costs {
    pub(crate) fn of(matrix: &Matrix, replicas: &[NodeId]) -> Self {
        let cost = |leader: &NodeId| Some((*leader, Cost::of(matrix, replicas, *leader)?));
        Self(replicas.iter().filter_map(cost).collect())
    }

    /// Whether `node` has reached a majority of the replicas for long enough to get the shard.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|cost| cost.has_proven_majority)
    }

    /// The `candidates` that cost about as little as any of them.
    pub(crate) fn cheapest(&self, candidates: &[NodeId]) -> Vec<NodeId> {
        let costs = || candidates.iter().filter_map(|node| Some((*node, self.0.get(node)?)));
        let is_beaten = |cost: &Cost| costs().any(|(_, it)| it.beats(cost, NOTICEABLE).is_some());

        costs().filter(|(_, cost)| !is_beaten(cost)).map(|(node, _)| node).collect()
    }

    /// Whether `to` may get the shard from `from` without bringing it closer to recent trouble.
    pub(crate) fn is_as_reliable(&self, to: NodeId, from: NodeId) -> bool {
        let (Some(to), Some(from)) = (self.0.get(&to), self.0.get(&from)) else { return false };
        to.broken < from.broken || to.unproven <= from.unproven
    }

    /// Why the shard should move from `from` to `to`, if it should.
    pub(crate) fn improvement(&self, to: NodeId, from: NodeId) -> Option<Urgency> {
        self.0.get(&to)?.beats(self.0.get(&from)?, WORTH_A_MOVE)
    }

    /// How `leader` compares with the other replicas.
    pub(crate) fn reason(&self, leader: NodeId) -> LeaderReason {
        let Some(own) = self.0.get(&leader) else { return LeaderReason::Temporary };
        if self.0.values().any(|other| other.beats(own, WORTH_A_MOVE).is_some()) {
            return LeaderReason::Temporary;
        }

        let advantages = Vec::from_iter(self.0.values().filter_map(|it| own.beats(it, NOTICEABLE)));
        if advantages.contains(&Urgency::BrokenLink) {
            LeaderReason::BrokenLink
        } else if advantages.is_empty() {
            LeaderReason::Balanced
        } else {
            LeaderReason::Nearest
        }
    }
}

impl Cost {
    /// `None` if `leader` reaches no majority.
    fn of(matrix: &Matrix, replicas: &[NodeId], leader: NodeId) -> Option<Self> {
        let to_majority = |round_trip: fn(Link) -> Option<u32>| {
            let links = replicas.iter().map(|replica| matrix.link(leader, *replica));
            let mut round_trips = Vec::from_iter(links.filter_map(round_trip));
            round_trips.sort_unstable();
            round_trips.get(replicas.len() / 2).copied()
        };
        let commit_ms = u64::from(to_majority(expected_ms)?);

        let write_ms = |node| write_ms(matrix, replicas, leader, commit_ms, node);
        let writes_ms = Vec::from_iter(matrix.running().map(write_ms));
        let share = |(node, ms): (NodeId, &u64)| ms * 1000 / matrix.region_size(node) as u64;
        let links = || matrix.running().map(|node| matrix.link(leader, node));
        let is_cut_off = |node: &NodeId| {
            matrix.link(leader, *node).round_trip_ms.is_none() || matrix.is_avoided(leader, *node)
        };

        Some(Self {
            broken: matrix.running().filter(is_cut_off).count(),
            unproven: links().filter(|link| link.assumed_ms.is_none()).count(),
            has_proven_majority: to_majority(|link| link.assumed_ms).is_some(),
            is_slow: commit_ms >= u64::from(millis(SLOW_LINK)),
            total_us: matrix.running().zip(&writes_ms).map(share).sum(),
            writes_ms,
        })
    }

    /// Whether this leader is better than `other`. A broken link outweighs any latency.
    fn beats(&self, other: &Self, saving: Saving) -> Option<Urgency> {
        if self.broken != other.broken {
            return (self.broken < other.broken).then_some(Urgency::BrokenLink);
        }

        let saves = |(own, theirs): (&u64, &u64)| {
            let saved = theirs.saturating_sub(*own);
            saved >= saving.ms && saved * 100 >= theirs * saving.percent
        };
        let saved_us = other.total_us.saturating_sub(self.total_us);
        let lowers_total = saved_us * 100 * 4 >= other.total_us * saving.percent;
        let helps_a_region = self.writes_ms.iter().zip(&other.writes_ms).any(saves);

        let urgency = if other.is_slow { Urgency::SlowLink } else { Urgency::Latency };
        (lowers_total && helps_a_region).then_some(urgency)
    }
}

/// The round trip to plan with; `None` only while the link is broken.
fn expected_ms(link: Link) -> Option<u32> {
    link.assumed_ms.or(link.round_trip_ms)
}

/// The duration of a write that begins at `node`, by its fastest path. Zero if it has none, which
/// counts as a broken link instead.
fn write_ms(
    matrix: &Matrix,
    replicas: &[NodeId],
    leader: NodeId,
    commit_ms: u64,
    node: NodeId,
) -> u64 {
    let round_trip = |one, other| expected_ms(matrix.link(one, other)).map(u64::from);
    let through = |replica: &NodeId| {
        // A follower and its leader are a majority of three, so the follower answers by itself.
        let waits_ms = if *replica == leader || replicas.len() > 3 { commit_ms } else { 0 };
        Some(round_trip(node, *replica)? + round_trip(*replica, leader)? + waits_ms)
    };

    replicas.iter().filter_map(through).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const A: NodeId = NODES[0];
    const B: NodeId = NODES[1];
    const C: NodeId = NODES[2];

    fn working(ms: u32) -> Link {
        Link { round_trip_ms: Some(ms), assumed_ms: Some(ms) }
    }

    /// Three regions with the links A-B, A-C and B-C.
    fn costs(links: [Link; 3]) -> Costs {
        let regions = NODES.map(|node| (node, node.to_string())).into();
        let link = |one: NodeId, other: NodeId| links[(one.0 + other.0).clamp(3, 5) as usize - 3];
        Costs::of(&Matrix::from_fn(regions, link), &NODES)
    }

    #[test]
    fn the_region_opposite_the_longest_link_leads() {
        for (round_trips, best) in [([80, 120, 200], A), ([600, 120, 200], C), ([80, 600, 200], B)]
        {
            let costs = costs(round_trips.map(working));
            assert_eq!(costs.cheapest(&NODES), [best]);
            assert_eq!(costs.reason(best), LeaderReason::Nearest);
            for other in NODES.into_iter().filter(|node| *node != best) {
                assert_eq!(costs.improvement(best, other), Some(Urgency::Latency));
                assert_eq!(costs.reason(other), LeaderReason::Temporary);
            }
        }
    }

    #[test]
    fn small_differences_move_nothing() {
        for round_trips in [[0, 1, 4], [80, 80, 80], [80, 84, 88]] {
            let costs = costs(round_trips.map(working));
            assert_eq!(costs.cheapest(&NODES), NODES);
            assert_eq!(costs.reason(C), LeaderReason::Balanced);
        }
    }

    #[test]
    fn a_broken_link_outweighs_any_latency() {
        let costs = costs([Link::default(), working(500), working(500)]);
        assert_eq!(costs.cheapest(&NODES), [C]);
        assert_eq!(costs.improvement(C, A), Some(Urgency::BrokenLink));
        assert_eq!(costs.reason(C), LeaderReason::BrokenLink);
        assert!(costs.may_lead(A), "it still reaches a majority, so a home may prefer it");
    }

    #[test]
    fn a_leader_whose_heartbeats_time_out_moves_urgently() {
        assert_eq!(costs([600, 600, 200].map(working)).improvement(B, A), Some(Urgency::SlowLink));
    }

    #[test]
    fn a_link_on_probation_attracts_no_leader() {
        let recovered = |ms| Link { round_trip_ms: Some(ms), assumed_ms: None };
        let one_link = costs([recovered(80), working(120), working(200)]);
        assert!(!one_link.is_as_reliable(A, C) && one_link.is_as_reliable(A, B));

        let one_region = costs([recovered(80), recovered(120), working(200)]);
        assert!(!one_region.may_lead(A) && one_region.is_as_reliable(C, B));
    }

    #[test]
    fn nodes_whose_measurements_differ_do_not_pass_a_shard_back_and_forth() {
        let round_trips = || (20..=300).step_by(20);
        let networks = round_trips().flat_map(|ab| {
            round_trips().flat_map(move |ac| round_trips().map(move |bc| [ab, ac, bc]))
        });
        for network in networks {
            let seen =
                |error: [u32; 3]| costs([0, 1, 2].map(|i| working(network[i] * error[i] / 100)));
            let views = [[102, 98, 100], [98, 100, 102], [100, 102, 98]].map(seen);
            for (sender, receiver) in views.iter().zip(views.iter().cycle().skip(1)) {
                for to in sender.cheapest(&NODES) {
                    let moves_on = NODES.iter().any(|it| receiver.improvement(*it, to).is_some());
                    assert!(!moves_on, "{network:?}: node {to} would pass its shard on");
                }
            }
        }
    }
}
