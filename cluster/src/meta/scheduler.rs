//! Chooses replica placements and the next step towards them.
//!
//! Each step is a pure function of the metadata and the reachable nodes, so a new meta group leader
//! resumes without a stored plan.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Member, MemberState, Meta, MetaState, Placement, SetError, SetInfo};
use crate::types::NodeId;

/// The replication factor, given enough nodes. It tolerates one failure.
pub const REPLICAS: usize = 3;

/// The maximum number of meta group voters. Other nodes are learners.
const META_VOTERS: usize = 5;

/// The limit on concurrent shard moves, which compete with claim traffic.
const MOVES_MAX: usize = 2;

/// How many replicas each node has, or is to have.
type Loads = BTreeMap<NodeId, usize>;

impl Meta {
    /// The nodes that can host replicas: those that have joined and are not leaving.
    fn hosts(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.staying().filter(|(_, member)| member.instance.is_some())
    }

    fn loads(&self) -> Loads {
        let mut loads = Loads::new();
        for node in self.shards.iter().flat_map(Placement::goal) {
            *loads.entry(*node).or_default() += 1;
        }
        loads
    }

    /// Chooses `count` hosts. In order of priority: distinct regions, the `prefer` region, members
    /// of `kept`, and lowest load.
    fn chosen(
        hosts: &[(NodeId, &str)],
        count: usize,
        prefer: Option<&str>,
        kept: &[NodeId],
        loads: &Loads,
    ) -> Vec<NodeId> {
        let (mut chosen, mut regions) = (Vec::new(), BTreeSet::new());
        while chosen.len() < count.min(hosts.len()) {
            let free = hosts.iter().filter(|(node, _)| !chosen.contains(node));
            let best = free.min_by_key(|(node, region)| {
                let doubled = regions.contains(region);
                let load = loads.get(node).copied().unwrap_or(0);
                (doubled, prefer != Some(*region), !kept.contains(node), load, *node)
            });
            let (node, region) = *best.expect("there are as many hosts as are chosen");
            chosen.push(node);
            regions.insert(region);
        }
        chosen.sort_unstable();
        chosen
    }

    /// The target placements of a new cluster.
    pub(super) fn first_placements(&self) -> Vec<Vec<NodeId>> {
        let hosts: Vec<_> = self.hosts().map(|(id, member)| (id, &*member.region)).collect();
        let mut loads = Loads::new();
        let place = |shard: usize| {
            let prefer = self.preferred_region(shard as u16);
            let chosen = Self::chosen(&hosts, REPLICAS, prefer, &[], &loads);
            chosen.iter().for_each(|node| *loads.entry(*node).or_default() += 1);
            chosen
        };
        (0..self.shards.len()).map(place).collect()
    }

    /// The meta group's target voters and learners, given its current `voters`. A leaving node
    /// stays until it is drained.
    pub(crate) fn meta_members(
        &self,
        voters: &[NodeId],
        reached: &BTreeSet<NodeId>,
    ) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let hosts = self.able_hosts(voters, reached);
        let chosen = Self::chosen(&hosts, META_VOTERS, None, voters, &Loads::new());
        let missing = META_VOTERS.min(self.staying().count()).saturating_sub(chosen.len());
        let leaves = |node: &&NodeId| self.nodes.contains_key(node) && !self.is_rid(**node);
        let leaving = voters.iter().filter(|node| !chosen.contains(node)).filter(leaves);
        let voters: BTreeSet<_> = chosen.iter().chain(leaving.take(missing)).copied().collect();
        let follows = |(id, member): (&NodeId, &Member)| {
            let stays = member.instance.is_some() && !self.is_rid(*id);
            (stays && !voters.contains(id)).then_some(*id)
        };
        let learners = self.nodes.iter().filter_map(follows).collect();
        (voters, learners)
    }

    /// Whether a leaving node is drained.
    fn is_rid(&self, node: NodeId) -> bool {
        let leaves = self.nodes.get(&node).is_some_and(|it| it.standing == MemberState::Leaving);
        leaves && !self.shards.iter().any(|shard| shard.has(node))
    }

    fn are_hosts(&self, nodes: &[NodeId]) -> bool {
        nodes.iter().all(|node| self.hosts().any(|(host, _)| host == *node))
    }

    /// The placement that the scheduler would choose now.
    pub(super) fn replicas_after(&self, shard: u16, reached: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let kept = &self.shards[usize::from(shard)].replicas;
        self.desired(self.preferred_region(shard), kept, reached, &self.loads())
    }

    fn desired(
        &self,
        prefer: Option<&str>,
        kept: &[NodeId],
        reached: &BTreeSet<NodeId>,
        loads: &Loads,
    ) -> Vec<NodeId> {
        let hosts = self.able_hosts(kept, reached);
        Self::chosen(&hosts, REPLICAS, prefer, kept, loads)
    }

    /// The hosts that have a replica of a group already, or could take one now.
    fn able_hosts(&self, kept: &[NodeId], reached: &BTreeSet<NodeId>) -> Vec<(NodeId, &str)> {
        let able = |id: &NodeId| kept.contains(id) || reached.contains(id);
        let hosts = self.hosts().filter(|(id, _)| able(id));
        hosts.map(|(id, member)| (id, &*member.region)).collect()
    }

    /// Whether a placement meets the replica count, region preference and region spread.
    pub(super) fn is_spread(&self, prefer: Option<&str>, replicas: &[NodeId]) -> bool {
        let hosts: Vec<_> = self.hosts().map(|(id, member)| (id, &*member.region)).collect();
        let best = Self::chosen(&hosts, REPLICAS, prefer, replicas, &Loads::new());
        same(&best, replicas)
    }
}

impl MetaState {
    /// The preferred region for a shard's leader, if any.
    fn preferred_region(&self, shard: u16) -> Option<&str> {
        self.set_of(shard)?.prefer.as_deref()
    }

    /// The shards that may move: those that requests use.
    fn movable(&self) -> impl Iterator<Item = (u16, &Placement)> {
        let is_serving = |shard: u16| self.set_of(shard).is_some_and(|set| set.is_serving());
        (0..).zip(&self.shards).filter(move |(shard, _)| is_serving(*shard))
    }

    /// The leader candidates among `nodes`: replicas in the shard's preferred region if there are
    /// any, otherwise all replicas.
    pub(crate) fn heirs(&self, shard: u16, nodes: &[NodeId]) -> Vec<NodeId> {
        let placement = self.shards.get(usize::from(shard));
        let able =
            |node: &NodeId| placement.is_none_or(|placement| placement.replicas.contains(node));
        let able: Vec<_> = nodes.iter().copied().filter(able).collect();
        let preferred = self.preferred_region(shard);
        let is_there = |node: &NodeId| preferred.is_some() && self.region(*node) == preferred;
        let there: Vec<_> = able.iter().copied().filter(is_there).collect();
        if there.is_empty() { able } else { there }
    }

    /// Chooses the replicas of each shard of new sets, given their shard counts.
    pub(crate) fn place_new<'a>(
        &self,
        sets: impl IntoIterator<Item = (&'a SetInfo, u16)>,
        reached: &BTreeSet<NodeId>,
    ) -> Result<Vec<Vec<Vec<NodeId>>>, SetError> {
        let (mut loads, mut placed) = (Loads::new(), Vec::new());
        let needed = REPLICAS.min(self.hosts().count());
        for (set, shards) in sets {
            let mut placements = Vec::new();
            for _ in 0..shards {
                let chosen = self.desired(set.prefer.as_deref(), &[], reached, &loads);
                if chosen.len() < needed {
                    let reason = format!(
                        "new shards need {needed} healthy nodes, and only {} are",
                        chosen.len()
                    );
                    return Err(SetError::Placement(reason));
                }
                chosen.iter().for_each(|node| *loads.entry(*node).or_default() += 1);
                placements.push(chosen);
            }
            placed.push(placements);
        }
        Ok(placed)
    }

    /// The next topology change, if one is due. Only nodes in `reached` receive replicas.
    pub(crate) fn next_step(&self, reached: &BTreeSet<NodeId>) -> Option<Change> {
        if let Some(node) = self.nodes.keys().find(|node| self.is_rid(**node)) {
            return Some(Change::Remove { node: *node });
        }
        let moving = self.shards.iter().filter(|placement| placement.next.is_some()).count();
        let loads = self.loads();
        let due = self.movable().find_map(|(shard, placement)| {
            // A move to a leaving node is redirected at once; other moves wait for a slot.
            let lost = placement.next.as_ref().is_some_and(|next| !self.are_hosts(next));
            if !lost && (placement.next.is_some() || moving >= MOVES_MAX) {
                return None;
            }
            let replicas =
                self.desired(self.preferred_region(shard), &placement.replicas, reached, &loads);
            // Keep a leaving replica until its replacement is reachable, to preserve fault
            // tolerance.
            let enough = placement.replicas.len().min(REPLICAS).min(self.staying().count());
            let moves = replicas.len() >= enough
                && !same(&replicas, placement.goal())
                && has_majority(&replicas, reached);
            moves.then_some(Change::Place { shard, replicas })
        });
        if due.is_some() || moving >= MOVES_MAX {
            return due;
        }
        self.share_with_joining(reached, &loads)
    }

    /// Moves replicas to a joining node until it has its share, then marks it active.
    fn share_with_joining(&self, reached: &BTreeSet<NodeId>, loads: &Loads) -> Option<Change> {
        let load = |node: NodeId| loads.get(&node).copied().unwrap_or(0);
        let joining = self.hosts().filter(|(_, member)| member.standing == MemberState::Joining);
        joining.filter(|(id, _)| reached.contains(id)).find_map(|(node, _)| {
            let still = self.movable().filter(|(_, shard)| shard.next.is_none());
            let swaps = still.flat_map(|(shard, placement)| {
                let from = placement.replicas.iter().copied();
                from.map(move |from| (shard, from, placement.replaced(from, node)))
            });
            let moves = swaps.filter(|(shard, from, replicas)| {
                let placement = &self.shards[usize::from(*shard)];
                !placement.has(node)
                    && load(*from) >= load(node) + 2
                    && self.is_spread(self.preferred_region(*shard), replicas)
                    && has_majority(replicas, reached)
            });
            let heaviest = moves.max_by_key(|(shard, from, _)| (load(*from), u16::MAX - shard));
            if let Some((shard, _, replicas)) = heaviest {
                return Some(Change::Place { shard, replicas });
            }
            let is_stable = self.shards.iter().all(|placement| placement.next.is_none());
            is_stable.then_some(Change::Stand { node, standing: MemberState::Active })
        })
    }
}

/// Whether both name the same nodes.
fn same(one: &[NodeId], other: &[NodeId]) -> bool {
    one.len() == other.len() && one.iter().all(|node| other.contains(node))
}

/// Whether a majority of the replicas is reachable.
pub(super) fn has_majority(replicas: &[NodeId], reached: &BTreeSet<NodeId>) -> bool {
    replicas.iter().filter(|node| reached.contains(node)).count() > replicas.len() / 2
}

#[cfg(test)]
mod tests;
