//! What a path takes when it is empty, and which of its links or disks holds a queue.

use std::time::Duration;

use crate::links::{Bottleneck, Matrix, SLOW_SYNC};
use crate::timings::{BACKLOG_MIN, is_distant};
use crate::types::NodeId;

/// How a command gets from this process to a majority.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Way {
    /// The node that it is sent to: the leader or a relay.
    pub(crate) first_hop: NodeId,
    pub(crate) leader: NodeId,
    /// In the order of their IDs.
    pub(crate) replicas: Vec<NodeId>,
}

impl Way {
    /// Whether both lead to the same leader and replicas, whose queue a detour does not end.
    pub(super) fn ends_like(&self, other: &Self) -> bool {
        self.leader == other.leader && self.replicas == other.replicas
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Conditions {
    /// The longer of the round trips to the leader, and from there to its majority. A command
    /// takes one of them if a follower answers it, and otherwise both.
    pub(super) round_trip: Duration,
    pub(super) sync: Duration,
    /// Without one, a delay is the work of busy processors, which have limits of their own.
    pub(super) bottleneck: Option<Bottleneck>,
    /// About how many bytes a second the leader replicates, for all processes together.
    pub(super) link_rate: f64,
}

impl Conditions {
    pub(super) fn of(own: NodeId, way: &Way, matrix: &Matrix) -> Self {
        let Way { first_hop, leader, ref replicas } = *way;
        let round_trip = |one, other| {
            matrix.link(one, other).round_trip_ms.map(|ms| Duration::from_millis(ms.into()))
        };
        let reached =
            || replicas.iter().copied().filter(|node| round_trip(leader, *node).is_some());

        let hops = [(own, first_hop), (first_hop, leader)];
        let to_leader: Duration = hops.iter().filter_map(|(from, to)| round_trip(*from, *to)).sum();
        let round_trips = reached().filter_map(|replica| round_trip(leader, replica));
        let to_majority = of_majority(round_trips, replicas.len()).unwrap_or_default();

        let disk_of = |node| (matrix.sync(node), node);
        let majority_disk = of_majority(reached().map(disk_of), replicas.len());
        let (sync, slowest) = majority_disk.unwrap_or(disk_of(leader)).max(disk_of(leader));
        let disk = (sync >= SLOW_SYNC).then_some(Bottleneck::Disk(slowest));

        // Any follower's link counts, because the other follower may be far behind. The window
        // closes only if commands are late as well.
        let links = hops.into_iter().chain(reached().map(|replica| (leader, replica)));
        let backlogs = links.map(|(from, to)| (matrix.backlog(from, to), [from, to]));
        let fullest = backlogs.max().filter(|(backlog, _)| *backlog >= BACKLOG_MIN);
        let link = fullest.map(|(_, ends)| Bottleneck::Link(ends));

        let followers = reached().filter(|replica| *replica != leader);
        let rates = followers.map(|follower| matrix.rate(leader, follower));
        let link_rate = rates.reduce(f64::min).unwrap_or_default();

        Self { round_trip: to_leader.max(to_majority), sync, bottleneck: link.or(disk), link_rate }
    }

    /// Whether the path is worth watching.
    pub(super) fn are_notable(&self) -> bool {
        is_distant(self.round_trip) || self.bottleneck.is_some()
    }

    /// What a command takes without a queue. It waits for the sync in progress, and for its own.
    pub(super) fn empty(&self) -> Duration {
        self.round_trip + 2 * self.sync
    }
}

/// The value that the best majority of `replicas` stays within.
fn of_majority<T: Ord + Copy>(values: impl Iterator<Item = T>, replicas: usize) -> Option<T> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.get(replicas / 2).copied()
}
