//! What the cluster is repairing or avoiding: missing replicas, and nodes that should not lead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Health;
use super::report::Report;
use crate::meta::{Placement, REPLICAS};
use crate::types::{NodeId, ShardId};

/// The state of self-healing, as one process sees it.
#[derive(Clone, Debug)]
pub struct HealingStatus {
    /// How long a node must be unreachable before its replicas are rebuilt elsewhere.
    pub dead_after: Duration,
    /// The nodes that were unreachable for that long and have not returned.
    pub dead: BTreeSet<NodeId>,
    /// The nodes that an operator keeps leaders off.
    pub drained: BTreeSet<NodeId>,
    /// The nodes that keep being paused, and therefore hand over their leaderships.
    pub slow: BTreeSet<NodeId>,
    /// The shards with a replica that is unreachable, stalled or still being built.
    pub under_replicated: Vec<ShardId>,
}

/// Why a node that can lead should not. Leaders move to a replica with a lesser reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Avoidance {
    Slow,
    Drained,
}

impl Health {
    pub(crate) fn healing(&self) -> HealingStatus {
        let state = self.router.meta_state();
        let healing = state.healing();
        HealingStatus {
            dead_after: healing.dead_after(),
            dead: healing.dead.clone(),
            drained: healing.drained.clone(),
            slow: slow(&self.reports()),
            under_replicated: self.under_replicated(),
        }
    }

    /// The nodes that should not lead.
    pub(crate) fn avoided(&self) -> BTreeMap<NodeId, Avoidance> {
        let (state, slow) = (self.router.meta_state(), slow(&self.reports()));
        let mut avoided = BTreeMap::from_iter(slow.into_iter().map(|node| (node, Avoidance::Slow)));
        avoided.extend(state.healing().drained.iter().map(|node| (*node, Avoidance::Drained)));
        avoided
    }

    /// The nodes that are connected to a peer that cannot connect to them. Such a node can keep a
    /// leadership, but that peer's commands never reach it.
    pub(crate) fn undialable(&self) -> BTreeSet<NodeId> {
        let reports = self.reports();
        let misses = |peer: &NodeId, node: &NodeId| {
            reports.get(peer).is_some_and(|it| it.was_received() && !it.connected.contains(node))
        };
        let nodes = reports.iter().filter(|(node, report)| {
            report.connected.iter().any(|peer| peer != *node && misses(peer, node))
        });
        nodes.map(|(node, _)| *node).collect()
    }

    /// The nodes that this one, or any that it hears from, is connected to.
    pub(crate) fn reachable(&self) -> BTreeSet<NodeId> {
        let reports = self.reports();
        let indirect = reports.values().flat_map(|report| report.connected.iter().copied());
        indirect.chain(self.connected()).collect()
    }

    pub(crate) fn under_replicated(&self) -> Vec<ShardId> {
        let meta = self.router.metadata();
        let placement = |id: ShardId| Some((id, meta.shards.get(usize::from(id.0))?));
        let (shards, connected) = (self.router.shard_ids().filter_map(placement), self.connected());
        under_replicated(shards, |id| self.router.leader(id), &connected, &self.reports())
    }

    fn connected(&self) -> Vec<NodeId> {
        let mut nodes = self.router.transport().connected();
        nodes.push(self.router.own());
        nodes
    }
}

/// The slow nodes, if they are a minority of those that respond. Otherwise commits would wait for
/// them anyway, and the others would be overloaded.
fn slow(reports: &BTreeMap<NodeId, Report>) -> BTreeSet<NodeId> {
    let slow = BTreeSet::from_iter(reports.iter().filter(|(_, it)| it.is_slow).map(|(id, _)| *id));
    let responding = reports.values().filter(|report| report.was_received()).count();
    if 2 * slow.len() < responding { slow } else { BTreeSet::new() }
}

fn under_replicated<'a>(
    shards: impl Iterator<Item = (ShardId, &'a Placement)>,
    leader: impl Fn(ShardId) -> Option<NodeId>,
    connected: &[NodeId],
    reports: &BTreeMap<NodeId, Report>,
) -> Vec<ShardId> {
    let healthy = BTreeSet::from_iter(reports.iter().flat_map(|(node, report)| {
        report.replicas.iter().filter(|it| it.fault.is_none()).map(move |it| (*node, it.shard))
    }));
    let is_short = |(id, placement): &(ShardId, &Placement)| {
        // A replica beyond a broken link still gets the log from a leader that reaches it.
        let leader = leader(*id).filter(|it| connected.contains(it));
        let leader_peers = leader.and_then(|it| reports.get(&it)).map(|it| &it.connected);
        // A node that sends no report may run an older release.
        let counts = |node: &&NodeId| {
            (connected.contains(node) || leader_peers.is_some_and(|it| it.contains(node)))
                && (healthy.contains(&(**node, id.0))
                    || !reports.get(node).is_some_and(Report::was_received))
        };
        // A shard with one replica is either complete or down.
        let wanted = placement.goal().len().min(REPLICAS);
        wanted > 1 && placement.replicas.iter().filter(counts).count() < wanted
    };
    shards.filter(is_short).map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::super::report::ReplicaReport;
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// The reports of three healthy nodes with one shard, after changing that of node 3.
    fn reports(change: fn(&mut Report)) -> BTreeMap<NodeId, Report> {
        let report = Report { replicas: vec![ReplicaReport::default()], ..Report::default() };
        let mut reports = BTreeMap::from(NODES.map(|node| (node, report.clone())));
        change(reports.get_mut(&NODES[2]).unwrap());
        reports
    }

    #[test]
    fn slow_nodes_are_avoided_only_while_they_are_a_minority() {
        let mut reports = reports(|it| it.is_slow = true);
        assert_eq!(slow(&reports), BTreeSet::from([NODES[2]]));
        reports.insert(NODES[1], Report::default());
        assert_eq!(slow(&reports), BTreeSet::new(), "node 2 is down");
        reports.insert(NODES[1], reports[&NODES[2]].clone());
        assert_eq!(slow(&reports), BTreeSet::new(), "node 2 is slow too");
    }

    #[test]
    fn only_replica_is_not_under_replicated_while_it_starts() {
        let placement = Placement { replicas: vec![NODES[2]], next: None };
        let reports = reports(|it| it.replicas[0].fault = Some("is behind".to_owned()));
        let shards = [(ShardId(0), &placement)].into_iter();
        assert!(under_replicated(shards, |_| None, &NODES, &reports).is_empty());
    }

    #[test]
    fn a_replica_counts_if_it_is_reachable_and_not_known_to_be_faulty() {
        let placement = Placement { replicas: NODES.to_vec(), next: None };
        let is_short = |connected: &[NodeId], change| {
            let shards = [(ShardId(0), &placement)].into_iter();
            !under_replicated(shards, |_| None, connected, &reports(change)).is_empty()
        };
        assert!(!is_short(&NODES, |_| {}));
        assert!(is_short(&NODES[..2], |_| {}));
        assert!(is_short(&NODES, |it| it.replicas[0].fault = Some("is behind".to_owned())));
        assert!(is_short(&NODES, |it| it.replicas[0].shard = 1), "it has not started the replica");
        assert!(!is_short(&NODES, |it| it.replicas.clear()), "it runs an older release");
    }

    #[test]
    fn replica_beyond_a_broken_link_counts_if_its_leader_reaches_it() {
        let placement = Placement { replicas: NODES.to_vec(), next: None };
        let reports = reports(|it| it.connected = NODES.to_vec());
        let is_short = |leader: NodeId, connected: &[NodeId]| {
            let shards = [(ShardId(0), &placement)].into_iter();
            !under_replicated(shards, |_| Some(leader), connected, &reports).is_empty()
        };
        assert!(!is_short(NODES[2], &[NODES[0], NODES[2]]));
        assert!(is_short(NODES[0], &[NODES[0], NODES[2]]), "the leader is at the link's end");
        assert!(is_short(NODES[2], &[NODES[0]]), "the leader's report is out of date");
    }
}
