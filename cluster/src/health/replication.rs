//! Replication lag of every node, derived from the latest health reports.

use std::collections::BTreeMap;

use super::report::Report;
use crate::types::{NodeId, ShardId};

/// The replication state of one node.
#[derive(Clone, Debug)]
pub struct NodeReplication {
    /// The node.
    pub node: NodeId,
    /// What is wrong with it, as a phrase that follows "node N".
    pub fault: Option<String>,
    /// How many applied entries each shard replica is behind the most advanced one.
    pub lag: BTreeMap<ShardId, u64>,
}

pub(super) fn from_reports(reports: &BTreeMap<NodeId, Report>) -> Vec<NodeReplication> {
    let mut newest = BTreeMap::<u16, u64>::new();
    for replica in reports.values().flat_map(|report| &report.replicas) {
        let index = newest.entry(replica.shard).or_default();
        *index = replica.applied.max(*index);
    }
    let node = |(node, report): (&NodeId, &Report)| {
        let shards = || report.replicas.iter().filter(|it| it.shard != ShardId::META.0);
        let stall =
            shards().find_map(|it| Some(format!("{} (shard {})", it.fault.as_ref()?, it.shard)));
        NodeReplication {
            node: *node,
            fault: report.fault.clone().or(stall),
            lag: shards().map(|it| (ShardId(it.shard), newest[&it.shard] - it.applied)).collect(),
        }
    };
    reports.iter().map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::super::report::ReplicaReport;
    use super::*;

    #[test]
    fn lag_is_measured_against_the_most_advanced_replica() {
        let report = |applied| Report {
            replicas: vec![ReplicaReport { applied, ..ReplicaReport::default() }],
            ..Report::default()
        };
        let reports = (1..).map(NodeId).zip([report(7), report(10), Report::default()]).collect();
        let lag = from_reports(&reports).into_iter().map(|it| it.lag.get(&ShardId(0)).copied());
        assert_eq!(Vec::from_iter(lag), [Some(3), Some(0), None]);
    }
}
