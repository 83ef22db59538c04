//! Chooses replica placements and the next step towards them.
//!
//! Each step is a pure function of the metadata and the reachable nodes, so a new meta group leader
//! resumes without a stored plan.

mod founding;
mod spread;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use self::spread::{Host, Loads, Rule, choose};
use super::{Change, MemberState, MetaState, Placement, SetError, SetInfo, ShardSet, Survive};
use crate::types::NodeId;

/// The replication factor, given enough nodes. It tolerates one failure.
pub const REPLICAS: usize = 3;

/// The maximum number of meta group voters. Other nodes are learners.
const META_VOTERS: usize = 5;

/// The limit on concurrent shard moves, which compete with claim traffic.
const MOVES_MAX: usize = 2;

impl<'a> Rule<'a> {
    fn new(prefer: Option<&'a str>, survive: Survive) -> Self {
        survive.confinement(prefer).map_or(Self::Spread(prefer), Self::Confined)
    }

    fn of(set: &'a ShardSet) -> Self {
        Self::new(set.prefer.as_deref(), set.survive)
    }
}

impl MetaState {
    /// The nodes that can host replicas: those that have joined and are not leaving.
    fn hosts(&self) -> impl Iterator<Item = Host<'_>> {
        let joined = self.staying().filter(|(_, member)| member.instance.is_some());
        joined.map(|(id, member)| Host {
            id,
            region: &member.region,
            zone: self.zone(id),
            is_dead: self.healing().dead.contains(&id),
            is_drained: self.healing().drained.contains(&id),
        })
    }

    /// The hosts that have a replica of a group already, or could take one now.
    fn able_hosts(&self, kept: &[NodeId], reached: &BTreeSet<NodeId>) -> Vec<Host<'_>> {
        self.hosts().filter(|host| kept.contains(&host.id) || reached.contains(&host.id)).collect()
    }

    /// The replicas that each node has, or is to have, in the sets that `count`.
    fn loads(&self, count: impl Fn(&ShardSet) -> bool) -> Loads {
        let mut loads = Loads::default();
        for shard in self.sets.iter().filter(|set| count(set)).flat_map(|set| &set.shards) {
            loads.add(self.shards[usize::from(shard.0)].goal());
        }
        loads
    }

    fn rule(&self, shard: u16) -> Rule<'_> {
        self.set_of(shard).map_or(Rule::Spread(None), Rule::of)
    }

    /// The shards that may move: those that requests use.
    fn movable(&self) -> impl Iterator<Item = (u16, &Placement)> {
        let shards = self.sets.iter().filter(|set| set.is_serving()).flat_map(|set| &set.shards);
        shards.map(|shard| (shard.0, &self.shards[usize::from(shard.0)]))
    }

    /// The meta group's target voters and learners, given its current `voters`. A leaving or dead
    /// node stays until it has no replica left.
    pub(crate) fn meta_members(
        &self,
        voters: &[NodeId],
        reached: &BTreeSet<NodeId>,
    ) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let mut hosts = self.able_hosts(voters, reached);
        hosts.retain(|host| !self.is_replaced(host.id));
        let pick = |count| choose(&hosts, count, Rule::Spread(None), voters, &Loads::default());
        // Dropping voters is safe only while those that remain respond.
        let may_have_three =
            voters.len() <= REPLICAS || pick(REPLICAS).iter().all(|node| reached.contains(node));
        let count =
            if may_have_three && self.needs_three_voters() { REPLICAS } else { META_VOTERS };
        let chosen = pick(count);
        let staying = self.staying().filter(|(id, _)| !self.is_replaced(*id)).count();
        let missing = count.min(staying).saturating_sub(chosen.len());
        let leaves = |node: &&NodeId| {
            self.nodes.contains_key(node) && !self.has_left(**node) && !self.is_replaced(**node)
        };
        let leaving = voters.iter().filter(|node| !chosen.contains(node)).filter(leaves);
        let voters: BTreeSet<_> = chosen.iter().chain(leaving.take(missing)).copied().collect();
        let joined = self.nodes.iter().filter(|(_, member)| member.instance.is_some());
        let others = joined.map(|(id, _)| *id).filter(|id| !voters.contains(id));
        let learners = others.filter(|id| !self.has_left(*id)).collect();
        (voters, learners)
    }

    /// Whether the meta group survives the loss of any region with three voters but not with more,
    /// as with 3 + 1 + 1 nodes.
    fn needs_three_voters(&self) -> bool {
        let hosts = Vec::from_iter(self.hosts().filter(|host| !self.is_replaced(host.id)));
        let survives = |count| {
            let voters = choose(&hosts, count, Rule::Spread(None), &[], &Loads::default());
            voters.iter().all(|node| {
                let lost = voters.iter().filter(|it| self.region(**it) == self.region(*node));
                2 * lost.count() < voters.len()
            })
        };
        survives(REPLICAS) && !survives(META_VOTERS)
    }

    /// Whether a leaving node has no replica left.
    fn has_left(&self, node: NodeId) -> bool {
        let leaves = self.nodes.get(&node).is_some_and(|it| it.standing == MemberState::Leaving);
        leaves && !self.shards.iter().any(|shard| shard.has(node))
    }

    /// The leader candidates among `nodes`: replicas in the shard's preferred region if there are
    /// any, otherwise all replicas.
    pub(crate) fn leader_candidates(&self, shard: u16, nodes: &[NodeId]) -> Vec<NodeId> {
        let placement = self.shards.get(usize::from(shard));
        let able =
            |node: &NodeId| placement.is_none_or(|placement| placement.replicas.contains(node));
        let able: Vec<_> = nodes.iter().copied().filter(able).collect();
        let preferred = self.set_of(shard).and_then(|set| set.prefer.as_deref());
        let is_there = |node: &NodeId| preferred.is_some() && self.region(*node) == preferred;
        let there: Vec<_> = able.iter().copied().filter(is_there).collect();
        if there.is_empty() { able } else { there }
    }

    /// Chooses the replicas of each shard of new sets, given their shard counts. The sets that they
    /// replace will go, and so do not count as load.
    pub(crate) fn place_new<'a>(
        &self,
        sets: impl IntoIterator<Item = (&'a SetInfo, u16)>,
        reached: &BTreeSet<NodeId>,
    ) -> Result<Vec<Vec<Vec<NodeId>>>, SetError> {
        let (sets, hosts) = (Vec::from_iter(sets), self.able_hosts(&[], reached));
        let stays = |set: &ShardSet| sets.iter().all(|(new, _)| new.home != set.home);
        let mut loads = self.loads(|set| set.is_serving() && stays(set));
        let place = |(set, shards): &(&SetInfo, u16)| {
            self.check_zones(set, None).map_err(|error| SetError::Placement(error.to_string()))?;
            let rule = Rule::new(set.prefer.as_deref(), set.survive);
            let (needed, what) = match rule {
                Rule::Spread(_) => (REPLICAS.min(self.hosts().count()), "nodes".to_owned()),
                Rule::Confined(region) => (REPLICAS, format!("zones in region {region:?}")),
            };
            let place_shard = |_| {
                let chosen = choose(&hosts, REPLICAS, rule, &[], &loads);
                loads.add(&chosen);
                match chosen.len() {
                    found if found < needed => Err(SetError::Placement(format!(
                        "new shards need {needed} healthy {what}, and only {found} are"
                    ))),
                    _ => Ok(chosen),
                }
            };
            (0..*shards).map(place_shard).collect()
        };
        sets.iter().map(place).collect()
    }

    /// The next topology change, if one is due. Only the `fit` nodes receive replicas. Those whose
    /// disks are `full` still vote, and so count towards the majority that a move needs.
    pub(crate) fn next_step(
        &self,
        fit: &BTreeSet<NodeId>,
        full: &BTreeSet<NodeId>,
    ) -> Option<Change> {
        let reached = &(fit | full);
        if let Some(node) = self.nodes.keys().find(|node| self.has_left(**node)) {
            return Some(Change::Remove { node: *node });
        }
        let moving = self.shards.iter().filter(|placement| placement.next.is_some()).count();
        let loads = self.loads(ShardSet::is_serving);
        let due = self.movable().find_map(|(shard, placement)| {
            // A move to a node that must not have the shard is redirected at once; other moves wait
            // for a slot.
            let is_host = |node: &NodeId| self.hosts().any(|host| host.id == *node);
            let is_valid = |next: &Vec<_>| next.iter().all(is_host) && self.may_host(shard, next);
            let may_start = || {
                // A move without a majority would hold its slot until the dead nodes return.
                moving < MOVES_MAX
                    && (self.count_dead(&placement.replicas) == 0
                        || has_majority(&placement.replicas, reached))
            };
            let desired = || self.desired(shard, fit, &loads);
            let replicas = match &placement.next {
                None => may_start().then(desired)?,
                Some(next) if !is_valid(next) => desired(),
                Some(next) => (self.count_dead(next) > 0)
                    .then(desired)
                    .filter(|desired| self.is_overtaken(placement, desired))?,
            };
            // Keep a replica until its replacement is reachable, to preserve fault tolerance.
            let enough = match self.rule(shard) {
                Rule::Spread(_) => placement.replicas.len().min(self.staying().count()),
                Rule::Confined(_) => REPLICAS,
            };
            let moves = replicas.len() >= enough.min(REPLICAS)
                && !same(&replicas, placement.goal())
                && has_majority(&replicas, reached);
            moves.then_some(Change::Place { shard, replicas })
        });
        if due.is_some() || moving >= MOVES_MAX {
            return due;
        }
        self.share_with_joining(fit, full, &loads)
    }

    fn count_dead(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().filter(|node| self.healing().dead.contains(node)).count()
    }

    /// Whether a move waits for a dead node, or keeps one that `desired` does without.
    fn is_overtaken(&self, placement: &Placement, desired: &[NodeId]) -> bool {
        let mut newcomers = placement.goal().iter().filter(|it| !placement.replicas.contains(it));
        newcomers.any(|node| self.healing().dead.contains(node))
            || self.count_dead(desired) < self.count_dead(placement.goal())
    }

    /// The placement that the scheduler would choose now.
    pub(super) fn replicas_after(&self, shard: u16, reached: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.desired(shard, reached, &self.loads(ShardSet::is_serving))
    }

    fn desired(&self, shard: u16, reached: &BTreeSet<NodeId>, loads: &Loads) -> Vec<NodeId> {
        let kept = &self.shards[usize::from(shard)].replicas;
        choose(&self.able_hosts(kept, reached), REPLICAS, self.rule(shard), kept, loads)
    }

    /// Moves replicas to a joining node until it has its share, then marks it active. Beyond its
    /// share, it relieves the shards that refuse claims because too many of their disks are full.
    ///
    /// It takes the replicas of unreachable nodes first. Otherwise the healthy nodes would give up
    /// replicas, and copy them back once the lost node is removed.
    fn share_with_joining(
        &self,
        fit: &BTreeSet<NodeId>,
        full: &BTreeSet<NodeId>,
        loads: &Loads,
    ) -> Option<Change> {
        let reached = &(fit | full);
        let current = |shard: &u16| &self.shards[usize::from(*shard)].replicas;
        let relieves =
            |shard: &u16, from: &NodeId| full.contains(from) && !has_majority(current(shard), fit);
        let is_joining = |id: &NodeId| self.nodes[id].standing == MemberState::Joining;
        let joining = self.hosts().map(|host| host.id).filter(is_joining);
        joining.filter(|id| fit.contains(id)).find_map(|node| {
            // The lost node may return, so the new one takes no more than a healthy node has.
            let others = reached.iter().filter(|other| **other != node);
            let healthy_load = others.map(|other| loads.of(*other)).max().unwrap_or(0);
            let replaces_lost =
                |from: &NodeId| !reached.contains(from) && loads.of(node) < healthy_load;

            let candidates = self.movable().filter(|(_, it)| it.next.is_none() && !it.has(node));
            let swaps = candidates.flat_map(|(shard, placement)| {
                let from = placement.replicas.iter().copied();
                from.map(move |from| (shard, from, placement.replaced(from, node)))
            });
            let moves = swaps.filter(|(shard, from, replicas)| {
                let evens_load = loads.of(*from) >= loads.of(node) + 2;
                (evens_load || relieves(shard, from) || replaces_lost(from))
                    && has_majority(current(shard), reached)
                    && self.is_spread(*shard, replicas)
                    && has_majority(replicas, reached)
            });
            let best = moves.min_by_key(|(shard, from, replicas)| {
                let urgency = (
                    relieves(shard, from),
                    replaces_lost(from),
                    full.contains(from),
                    loads.of(*from),
                );
                (Reverse(urgency), loads.shared(node, replicas.iter().copied()), *shard)
            });
            if let Some((shard, _, replicas)) = best {
                return Some(Change::Place { shard, replicas });
            }
            let is_stable = self.shards.iter().all(|placement| placement.next.is_none());
            is_stable.then_some(Change::Stand { node, standing: MemberState::Active })
        })
    }

    /// Whether a placement meets the shard's replica count, region preference and spread.
    pub(super) fn is_spread(&self, shard: u16, replicas: &[NodeId]) -> bool {
        let hosts: Vec<_> = self.hosts().collect();
        same(&choose(&hosts, REPLICAS, self.rule(shard), replicas, &Loads::default()), replicas)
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
