//! The links between regions in the cluster status.

use std::time::Duration;

use cluster::{Bottleneck, DirectionStatus, LinkStatus, NetworkStatus, NodeId, NodeStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::config::process::regions::two_regions_warning;

/// The links between the running nodes.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct NetworkView {
    /// One for each two regions. A region is paired with itself only if its nodes are distant.
    pub(crate) round_trips: Vec<RoundTripView>,
    /// The links that are not healthy. A node that no other node reaches has none.
    pub(crate) troubled_links: Vec<TroubledLinkView>,
    /// Both directions of each working link that is distant, full or lossy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) links: Vec<LinkView>,
    /// The nodes whose logs take 400 ms or more to sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) slow_disks: Vec<SlowDiskView>,
    /// The processes that are refusing some new keys, because responses are backing up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) refusals: Vec<BacklogRefusalView>,
    /// Present if the nodes are in exactly two regions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct RoundTripView {
    pub(crate) from: String,
    pub(crate) to: String,
    /// That of the slowest working link between the two regions, or `null` if all are broken.
    pub(crate) round_trip_ms: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct TroubledLinkView {
    /// The IDs of its two nodes.
    pub(crate) nodes: Vec<u64>,
    /// `broken`, `slow`, `lossy`, or `recovering` while leaders do not rely on it yet.
    pub(crate) state: String,
    /// `null` while it is broken.
    pub(crate) round_trip_ms: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct LinkView {
    /// The ID of the sending node.
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The share of recent packets that were sent again, from 0 to 1, or `null` if it is unknown.
    pub(crate) loss: Option<f64>,
    /// How long new data waits behind earlier data.
    pub(crate) backlog_ms: u64,
    /// Whether the link needs BBR, which the sender's host does not allow.
    pub(crate) needs_bbr: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SlowDiskView {
    pub(crate) node: u64,
    pub(crate) sync_ms: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct BacklogRefusalView {
    /// `null` for the standalone gateway that reports this status.
    pub(crate) node: Option<u64>,
    /// `link` or `disk`.
    pub(crate) resource: String,
    /// Names the link or the disk.
    pub(crate) reason: String,
}

impl NetworkView {
    pub(super) fn new(status: &NodeStatus, network: &NetworkStatus) -> Self {
        let round_trips =
            network.round_trips.iter().map(|([from, to], round_trip)| RoundTripView {
                from: from.clone(),
                to: to.clone(),
                round_trip_ms: round_trip.map(millis),
            });
        let regions = status.members.iter().map(|member| member.peer.region.as_str());

        Self {
            round_trips: round_trips.collect(),
            troubled_links: network.links.iter().filter_map(TroubledLinkView::of).collect(),
            links: network.directions.iter().map(LinkView::of).collect(),
            slow_disks: network.slow_disks.iter().map(SlowDiskView::of).collect(),
            refusals: network
                .refusals
                .iter()
                .map(|(id, cause)| BacklogRefusalView::of(status, *id, *cause))
                .collect(),
            warning: two_regions_warning(regions),
        }
    }
}

impl TroubledLinkView {
    fn of(link: &LinkStatus) -> Option<Self> {
        Some(Self {
            state: link.trouble()?.to_owned(),
            nodes: link.nodes.iter().map(|node| node.0).collect(),
            round_trip_ms: link.round_trip.map(millis),
        })
    }
}

impl LinkView {
    fn of(direction: &DirectionStatus) -> Self {
        Self {
            from: direction.from.0,
            to: direction.to.0,
            loss: direction.loss.map(|loss| (loss * 1e4).round() / 1e4),
            backlog_ms: millis(direction.backlog),
            needs_bbr: direction.lacks_bbr,
        }
    }
}

impl SlowDiskView {
    fn of((node, sync): (&NodeId, &Duration)) -> Self {
        Self { node: node.0, sync_ms: millis(*sync) }
    }
}

impl BacklogRefusalView {
    fn of(status: &NodeStatus, process: NodeId, bottleneck: Bottleneck) -> Self {
        let is_node = status.members.iter().any(|member| member.peer.id == process);
        Self {
            node: is_node.then_some(process.0),
            resource: bottleneck.name().to_owned(),
            reason: bottleneck.to_string(),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
