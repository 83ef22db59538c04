//! The network, for operators.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Matrix, SLOW_SYNC};
use crate::timings::{SLOW_LINK, is_distant};
use crate::types::{NodeId, ShardId};

/// The links between the nodes, and their effect on the leaders, as one process sees them.
#[derive(Clone, Debug, Default)]
pub struct NetworkStatus {
    /// The link between each pair of running nodes.
    pub links: Vec<LinkStatus>,
    /// The longest round trip of the working links between each two regions, in the order of their
    /// names; `None` if all are broken. A region is paired with itself if its nodes are distant.
    pub round_trips: BTreeMap<[String; 2], Option<Duration>>,
    /// The members that neither this process nor a node that it reaches has heard from recently.
    pub unreachable: Vec<NodeId>,
    /// Why each shard with a known leader is led there.
    pub leaders: BTreeMap<ShardId, LeaderReason>,
    /// Both directions of each working link that is distant, full or lossy.
    pub directions: Vec<DirectionStatus>,
    /// The nodes whose disks are slow, with the duration of a sync.
    pub slow_disks: BTreeMap<NodeId, Duration>,
    /// The nodes that have recently refused new keys, and this process if it has.
    pub refusals: BTreeMap<NodeId, Bottleneck>,
}

/// One direction of a link, as its sender measures it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DirectionStatus {
    /// The sender.
    pub from: NodeId,
    /// The recipient.
    pub to: NodeId,
    /// The share of recent packets that were sent again, from 0 to 1. `None` if the sender's
    /// system does not count them.
    pub loss: Option<f64>,
    /// How long new data waits behind earlier data.
    pub backlog: Duration,
    /// Whether the link needs BBR, which the sender's host does not allow.
    pub lacks_bbr: bool,
}

/// What keeps a process from storing responses as fast as they arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bottleneck {
    /// The link from the first process to the second.
    Link([NodeId; 2]),
    /// The disk of this node.
    Disk(NodeId),
}

impl Bottleneck {
    /// `link` or `disk`: its name in the admin API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Link(_) => "link",
            Self::Disk(_) => "disk",
        }
    }
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Link([from, to]) if from.is_gateway() => {
                write!(f, "the link from this gateway to node {to} is full")
            }
            Self::Link([from, to]) => write!(f, "the link from node {from} to node {to} is full"),
            Self::Disk(node) => write!(f, "the disk of node {node} is too slow"),
        }
    }
}

/// The link between two running nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// The two nodes, the lower ID first.
    pub nodes: [NodeId; 2],
    /// The recent round trip; `None` while the link is broken, and zero within a region.
    pub round_trip: Option<Duration>,
    /// Whether it has recovered so recently that no leader is placed by it yet.
    pub is_on_probation: bool,
    /// Whether it loses so many packets that requests and leaders avoid it.
    pub is_lossy: bool,
}

/// Why a shard is led by its current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderReason {
    /// The shard's home prefers the leader's region.
    Preferred,
    /// More nodes reach the leader than another replica.
    BrokenLink,
    /// Writes are faster than with another replica, for all regions together.
    Nearest,
    /// Every replica costs about the same, so leaders are spread by count.
    Balanced,
    /// Another replica would be better. It is not ready, or has had trouble recently.
    Temporary,
}

impl LinkStatus {
    /// Whether the link works, but is too slow for a leader's heartbeats.
    pub fn is_slow(&self) -> bool {
        self.round_trip.is_some_and(|round_trip| round_trip >= SLOW_LINK)
    }

    /// `broken`, `slow`, `lossy` or `recovering`; `None` if the link is healthy.
    pub fn trouble(&self) -> Option<&'static str> {
        match self.round_trip {
            None => Some("broken"),
            Some(_) if self.is_slow() => Some("slow"),
            Some(_) if self.is_lossy => Some("lossy"),
            Some(_) => self.is_on_probation.then_some("recovering"),
        }
    }
}

impl LeaderReason {
    /// Its name in the admin API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Preferred => "preferred",
            Self::BrokenLink => "broken_link",
            Self::Nearest => "nearest",
            Self::Balanced => "balanced",
            Self::Temporary => "temporary",
        }
    }
}

impl NetworkStatus {
    /// The status of the links, without any leaders.
    pub(crate) fn of(matrix: &Matrix) -> Self {
        let status = |one, other| {
            let link = matrix.link(one, other);
            let is_lossy = matrix.is_avoided(one, other);
            LinkStatus {
                nodes: [one, other],
                round_trip: link.round_trip_ms.map(|ms| Duration::from_millis(ms.into())),
                is_on_probation: link.assumed_ms != link.round_trip_ms && !is_lossy,
                is_lossy,
            }
        };
        let from =
            |one| matrix.running().filter(move |it| one < *it).map(move |it| status(one, it));
        let is_unreachable = |node: &NodeId| matrix.running().all(|running| running != *node);
        let links = Vec::from_iter(matrix.running().flat_map(from));
        let syncs = matrix.running().map(|node| (node, matrix.sync(node)));
        let refusal = |node| Some((node, matrix.refuses_for(node)?));

        Self {
            directions: links.iter().flat_map(|link| directions(matrix, link)).collect(),
            slow_disks: syncs.filter(|(_, sync)| *sync >= SLOW_SYNC).collect(),
            refusals: matrix.running().filter_map(refusal).collect(),
            round_trips: region_round_trips(matrix, &links),
            links,
            unreachable: matrix.members().filter(is_unreachable).collect(),
            leaders: BTreeMap::new(),
        }
    }
}

fn directions(matrix: &Matrix, link: &LinkStatus) -> Vec<DirectionStatus> {
    let Some(round_trip) = link.round_trip else { return Vec::new() };
    let direction = |(from, to)| {
        let quality = matrix.quality(from, to)?;
        let backlog = matrix.backlog(from, to);
        let loss = quality.packets.loss();
        Some(DirectionStatus { from, to, loss, backlog, lacks_bbr: quality.lacks_bbr })
    };

    let [one, other] = link.nodes;
    if !is_distant(round_trip)
        && !matrix.is_full(one, other)
        && !matrix.packets(one, other).are_lossy()
    {
        return Vec::new();
    }
    [(one, other), (other, one)].into_iter().filter_map(direction).collect()
}

fn region_round_trips(
    matrix: &Matrix,
    links: &[LinkStatus],
) -> BTreeMap<[String; 2], Option<Duration>> {
    let mut round_trips = BTreeMap::new();
    for link in links {
        let mut regions = link.nodes.map(|node| matrix.region(node));
        regions.sort_unstable();

        if regions[0] != regions[1] || link.round_trip.is_some_and(is_distant) {
            let longest = round_trips.entry(regions.map(str::to_owned)).or_insert(None);
            *longest = link.round_trip.max(*longest);
        }
    }
    round_trips
}
