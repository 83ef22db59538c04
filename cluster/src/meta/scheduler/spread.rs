//! Chooses the nodes of one Raft group.

use std::collections::BTreeMap;

use crate::types::NodeId;

/// A node that can host a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Host<'a> {
    pub(super) id: NodeId,
    pub(super) region: &'a str,
    pub(super) zone: Option<&'a str>,
    pub(super) is_dead: bool,
    pub(super) is_drained: bool,
}

impl Host<'_> {
    fn shares_zone(&self, other: &Self) -> bool {
        self.region == other.region && self.zone.is_some() && self.zone == other.zone
    }
}

/// Where the replicas of a group belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule<'a> {
    /// Over regions and then zones, with one replica at least in this region.
    Spread(Option<&'a str>),
    /// In this region only, each in a zone of its own.
    Confined(&'a str),
}

/// How many groups each node hosts, and how many each pair of nodes has in common.
#[derive(Clone, Debug, Default)]
pub(super) struct Loads(BTreeMap<(NodeId, NodeId), usize>);

impl Loads {
    pub(super) fn add(&mut self, group: &[NodeId]) {
        for (one, other) in group.iter().flat_map(|one| group.iter().map(move |it| (*one, *it))) {
            *self.0.entry((one, other)).or_default() += 1;
        }
    }

    pub(super) fn of(&self, node: NodeId) -> usize {
        self.shared(node, [node])
    }

    /// How many groups `node` has in common with `others`, summed over them.
    pub(super) fn shared(&self, node: NodeId, others: impl IntoIterator<Item = NodeId>) -> usize {
        others.into_iter().filter_map(|other| self.0.get(&(node, other))).sum()
    }
}

/// Chooses `count` hosts, or as many as `rule` allows. In order of priority: different regions,
/// different zones, live nodes, the preferred region, members of `kept`, nodes that are not
/// drained, the lowest load, and the fewest groups in common, so that the loss of any two nodes
/// costs as few groups as possible.
///
/// A dead node therefore keeps its place unless a live one gives the same spread.
pub(super) fn choose(
    hosts: &[Host<'_>],
    count: usize,
    rule: Rule<'_>,
    kept: &[NodeId],
    loads: &Loads,
) -> Vec<NodeId> {
    let mut chosen: Vec<&Host<'_>> = Vec::with_capacity(count);
    while chosen.len() < count {
        let in_zone = |host: &Host<'_>| chosen.iter().filter(|it| it.shares_zone(host)).count();
        let is_allowed = |host: &&Host<'_>| match rule {
            Rule::Spread(_) => chosen.iter().all(|it| it.id != host.id),
            Rule::Confined(region) => {
                host.region == region && host.zone.is_some() && in_zone(host) == 0
            }
        };
        let best = hosts.iter().filter(is_allowed).min_by_key(|host| {
            let in_region = chosen.iter().filter(|it| it.region == host.region).count();
            let is_elsewhere = rule != Rule::Spread(Some(host.region));
            let load = (loads.of(host.id), loads.shared(host.id, chosen.iter().map(|it| it.id)));
            let (spread, is_new) = ((in_region, in_zone(host)), !kept.contains(&host.id));
            (spread, host.is_dead, is_elsewhere, is_new, host.is_drained, load, host.id)
        });
        let Some(best) = best else { break };
        chosen.push(best);
    }
    let mut nodes: Vec<_> = chosen.iter().map(|host| host.id).collect();
    nodes.sort_unstable();
    nodes
}
