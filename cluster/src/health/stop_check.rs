//! Decides whether a Raft group keeps its quorum when a node stops.
//!
//! The check fails closed: a voter counts only if it has just reported that it is healthy and has
//! applied everything that was applied anywhere when the check began.
//!
//! A node that turns its clients away still votes, but does not count as healthy. Otherwise, a
//! rolling restart could spread its fault to the last node that serves.

use std::collections::BTreeMap;

use super::report::Report;
use crate::meta::Placement;
use crate::types::{NodeId, ShardId};

/// A Raft group that is not known to keep its quorum if a node stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumRisk {
    /// The shard, or `None` for the metadata group.
    pub shard: Option<ShardId>,
    /// How many voters would remain, and why the others do not count.
    pub reason: String,
}

/// What is known about one Raft group.
pub(super) struct Group<'a> {
    pub(super) id: ShardId,
    /// The log index that a voter must have applied.
    pub(super) target: u64,
    /// `None` for the metadata group.
    pub(super) placement: Option<&'a Placement>,
    pub(super) reports: &'a BTreeMap<NodeId, Report>,
}

impl Group<'_> {
    pub(super) fn risk_without(&self, stopped: NodeId) -> Option<QuorumRisk> {
        let sets = self.voter_sets();
        let reason = if sets.is_empty() {
            "no up-to-date replica reported the group's voters".to_owned()
        } else {
            let mut affected = sets.into_iter().filter(|voters| voters.contains(&stopped));
            affected.find_map(|voters| self.shortfall(voters, stopped))?
        };
        Some(QuorumRisk { shard: (self.id != ShardId::META).then_some(self.id), reason })
    }

    /// Every voter set that is in use, or will be once a shard move completes.
    fn voter_sets(&self) -> Vec<&Vec<NodeId>> {
        let replicas = self.reports.values().filter_map(|report| report.replica(self.id));
        let current = replicas.filter(|replica| replica.applied >= self.target);
        let placed = self.placement.into_iter().flat_map(|it| it.next.iter().chain([&it.replicas]));
        current.flat_map(|replica| &replica.voter_sets).chain(placed).collect()
    }

    fn shortfall(&self, voters: &[NodeId], stopped: NodeId) -> Option<String> {
        let (mut healthy, mut faults) = (Vec::new(), Vec::new());
        for &voter in voters.iter().filter(|voter| **voter != stopped) {
            match self.check(voter, stopped) {
                Ok(()) => healthy.push(voter),
                Err(fault) => faults.push(format!("; node {voter} {fault}")),
            }
        }
        let (left, total, quorum) = (healthy.len(), voters.len(), voters.len() / 2 + 1);
        if left < quorum {
            let faults = faults.concat();
            return Some(format!("{left} of {total} voters would remain, {quorum} needed{faults}"));
        }
        let can_lead = |&leader: &NodeId| {
            let linked = |peer| self.reaches(leader, peer) && self.reaches(peer, leader);
            healthy.iter().filter(|peer| linked(**peer)).count() >= quorum
        };
        let partitioned = "the remaining voters are not connected to each other";
        (!healthy.iter().any(can_lead)).then(|| partitioned.to_owned())
    }

    fn check(&self, voter: NodeId, stopped: NodeId) -> Result<(), &str> {
        let report = self.reports.get(&voter).ok_or("is not a known member")?;
        // Stopping a node that serves nobody costs only its vote, and a restart may be its repair.
        let only_votes_matter = self.reports.get(&stopped).is_some_and(Report::refuses_clients);
        if !(only_votes_matter && report.refuses_clients()) {
            report.fault.as_deref().map_or(Ok(()), Err)?;
        }
        let replica = report.replica(self.id).ok_or("has not started its replica")?;
        replica.fault.as_deref().map_or(Ok(()), Err)?;
        if replica.applied < self.target { Err("is behind the leader") } else { Ok(()) }
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        from == to || self.reports.get(&from).is_some_and(|report| report.connected.contains(&to))
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::ReplicaReport;
    use super::*;

    /// The risk of stopping a node of a group on nodes 1 to 3, after changing the report of node 3.
    fn risk(stopped: u64, change: impl Fn(&mut Report)) -> Option<String> {
        let nodes = [1, 2, 3].map(NodeId);
        let voter_sets = vec![nodes.to_vec()];
        let replicas = vec![ReplicaReport { applied: 9, voter_sets, ..ReplicaReport::default() }];
        let report = Report { connected: nodes.to_vec(), replicas, ..Report::default() };
        let mut reports = BTreeMap::from(nodes.map(|node| (node, report.clone())));
        change(reports.get_mut(&NodeId(3)).unwrap());
        let group = Group { id: ShardId(0), target: 9, placement: None, reports: &reports };
        group.risk_without(NodeId(stopped)).map(|risk| risk.reason)
    }

    #[test]
    fn only_the_faulty_voter_of_a_degraded_group_can_stop() {
        let degraded = |expected: &str, change: fn(&mut Report)| {
            assert!(risk(1, change).unwrap().contains(expected), "{expected}");
            assert_eq!(risk(3, change), None, "{expected}");
            assert_eq!(risk(4, change), None, "node 4 is not a voter");
        };
        assert_eq!(risk(1, |_| {}), None);
        degraded("node 3 is down", |it| it.fault = Some("is down".to_owned()));
        degraded("node 3 is stuck", |it| it.replicas[0].fault = Some("is stuck".to_owned()));
        degraded("node 3 is behind", |it| it.replicas[0].applied = 8);
        degraded("node 3 has not started", |it| it.replicas.clear());
        degraded("not connected", |it| it.connected = vec![NodeId(1)]);
    }

    #[test]
    fn a_membership_change_needs_both_majorities() {
        let joint = |it: &mut Report| it.replicas[0].voter_sets.push([1, 2, 4].map(NodeId).into());
        assert!(risk(1, joint).unwrap().contains("node 4"));
        assert_eq!(risk(3, joint), None);
    }

    #[test]
    fn a_group_that_no_node_reports_is_at_risk() {
        let reports = BTreeMap::new();
        let group = Group { id: ShardId::META, target: 0, placement: None, reports: &reports };
        assert_eq!(group.risk_without(NodeId(1)).unwrap().shard, None);
    }
}
