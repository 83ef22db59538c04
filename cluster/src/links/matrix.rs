//! The links between all nodes at one moment.

use std::collections::BTreeMap;
use std::time::Duration;

use super::quality::{LOSS_WINDOW, LinkQuality, Packets};
use super::{Bottleneck, Link, Row, SLOW_SYNC};
use crate::timings::BACKLOG_MIN;
use crate::types::NodeId;

/// The link from a node to itself.
const LOOP: Link = Link { round_trip_ms: Some(0), assumed_ms: Some(0) };

/// The mean payload on a busy link, which carries small packets between its full ones.
const PACKET_BYTES: f64 = 1000.0;

#[derive(Clone, Debug)]
pub(crate) struct Matrix {
    /// The region of every member.
    regions: BTreeMap<NodeId, String>,
    /// The rows of the members that are known to be running.
    rows: BTreeMap<NodeId, Row>,
}

impl Matrix {
    pub(super) fn new(regions: BTreeMap<NodeId, String>, rows: impl Iterator<Item = Row>) -> Self {
        let rows = rows.filter(|row| regions.contains_key(&row.node));
        Self { rows: rows.map(|row| (row.node, row)).collect(), regions }
    }

    /// A network in which all nodes run.
    #[cfg(test)]
    pub(crate) fn from_fn(
        regions: BTreeMap<NodeId, String>,
        link: impl Fn(NodeId, NodeId) -> Link,
    ) -> Self {
        let row = |node: &NodeId| {
            let links = regions.keys().map(|peer| (*peer, link(*node, *peer))).collect();
            let quality = super::NodeQuality::default();
            (*node, Row { node: *node, age_ms: 0, is_catching_up: false, links, quality })
        };
        Self { rows: regions.keys().map(row).collect(), regions }
    }

    /// The worse of what the two ends report, so that all nodes see the same. A link that neither
    /// end reports is broken.
    pub(crate) fn link(&self, one: NodeId, other: NodeId) -> Link {
        if one == other {
            return LOOP;
        }
        let reported = |from, to| self.rows.get(&from)?.links.get(&to).copied();
        let longer = |a: Option<u32>, b: Option<u32>| Some(a?.max(b?));
        let worse = |a: Link, b: Link| Link {
            round_trip_ms: longer(a.round_trip_ms, b.round_trip_ms),
            assumed_ms: longer(a.assumed_ms, b.assumed_ms),
        };

        let ends = [reported(one, other), reported(other, one)];
        ends.into_iter().flatten().reduce(worse).unwrap_or_default()
    }

    /// One direction of a link; `None` unless its sender reports that.
    pub(super) fn quality(&self, from: NodeId, to: NodeId) -> Option<LinkQuality> {
        self.rows.get(&from)?.quality.links.get(&to).copied()
    }

    fn directions(&self, one: NodeId, other: NodeId) -> [LinkQuality; 2] {
        [self.quality(one, other), self.quality(other, one)].map(Option::unwrap_or_default)
    }

    /// The recent packets in both directions.
    pub(super) fn packets(&self, one: NodeId, other: NodeId) -> Packets {
        let [there, back] = self.directions(one, other).map(|direction| direction.packets);
        Packets {
            sent: there.sent.saturating_add(back.sent),
            resent: there.resent.saturating_add(back.resent),
        }
    }

    /// Whether either end avoids the link for its loss.
    pub(super) fn is_avoided(&self, one: NodeId, other: NodeId) -> bool {
        self.directions(one, other).iter().any(|direction| direction.is_avoided)
    }

    /// How long data waits on its way from one node to another.
    pub(crate) fn backlog(&self, from: NodeId, to: NodeId) -> Duration {
        Duration::from_millis(self.quality(from, to).unwrap_or_default().backlog_ms.into())
    }

    /// Estimates the bytes a second that one node has recently delivered to another.
    pub(crate) fn rate(&self, from: NodeId, to: NodeId) -> f64 {
        let Packets { sent, resent } = self.quality(from, to).unwrap_or_default().packets;
        sent.saturating_sub(resent) as f64 * PACKET_BYTES / LOSS_WINDOW.as_secs_f64()
    }

    /// Whether data queues in either direction.
    pub(super) fn is_full(&self, one: NodeId, other: NodeId) -> bool {
        self.backlog(one, other).max(self.backlog(other, one)) >= BACKLOG_MIN
    }

    /// Whether `node` refuses keys, or none of its links keeps up with its data. Its round trips
    /// then contain queues, which would follow a leader wherever it went.
    pub(crate) fn is_overloaded(&self, node: NodeId) -> bool {
        let others = || self.running().filter(|other| *other != node);
        let has_only_full_links =
            others().count() > 0 && others().all(|other| self.is_full(node, other));
        has_only_full_links || self.refuses_for(node).is_some()
    }

    /// How long the log of `node` takes to sync.
    pub(crate) fn sync(&self, node: NodeId) -> Duration {
        Duration::from_millis(self.rows.get(&node).map_or(0, |row| row.quality.sync_ms).into())
    }

    /// Why `node` has recently refused new keys.
    pub(super) fn refuses_for(&self, node: NodeId) -> Option<Bottleneck> {
        self.rows.get(&node)?.quality.refuses_for
    }

    /// All members, in order.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.regions.keys().copied()
    }

    /// The members that this process or a node that it reaches has heard from recently.
    pub(super) fn running(&self) -> impl Iterator<Item = NodeId> {
        self.rows.keys().copied()
    }

    /// The region of a member.
    pub(super) fn region(&self, node: NodeId) -> &str {
        self.regions.get(&node).map_or("", String::as_str)
    }

    /// The number of running nodes in the region of `node`.
    pub(super) fn region_size(&self, node: NodeId) -> usize {
        self.running().filter(|other| self.regions.get(other) == self.regions.get(&node)).count()
    }

    /// Whether `node` has caught up, none of its links is on probation, and its disk is fast enough
    /// for a quick election.
    pub(crate) fn is_settled(&self, node: NodeId) -> bool {
        let is_trusted = |link: Link| link.assumed_ms == link.round_trip_ms;
        !self.is_catching_up(node)
            && self.sync(node) < SLOW_SYNC
            && self.running().all(|other| is_trusted(self.link(node, other)))
    }

    /// Whether a replica of `node` is far behind its leader.
    pub(crate) fn is_catching_up(&self, node: NodeId) -> bool {
        self.rows.get(&node).is_some_and(|row| row.is_catching_up)
    }
}
