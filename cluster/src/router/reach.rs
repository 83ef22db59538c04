//! Which nodes this process reaches, and how quickly.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Router;
use super::discovery::{SUSPECT_AFTER, SUSPECT_INTERVAL};
use crate::links::{Matrix, Observation};
use crate::timings::{LOAD_MAX, SILENCE_MAX, STRAINED_SILENCE_MAX};
use crate::types::NodeId;

impl Router {
    /// Whether `node` is this process, or is connected and responds.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        if node == self.own {
            return true;
        }
        let silence = self.transport.silence(node);
        self.transport.is_connected(node)
            && (silence <= SILENCE_MAX || silence <= SILENCE_MAX + self.links.round_trip(node))
    }

    /// Whether to give up the requests that are on their way to `node`. A full or lossy link is
    /// often silent for a moment, and second copies would fill it further. So its requests are
    /// given up only after a longer silence.
    pub(super) fn is_cut_off(&self, node: NodeId) -> bool {
        let may_resume = || {
            self.links.was_strained(node) && self.transport.silence(node) <= STRAINED_SILENCE_MAX
        };
        !self.reaches(node) && !may_resume()
    }

    /// Resolves when `node`, which has just been sent a request, has become unreachable.
    pub(super) async fn falls_silent(&self, node: NodeId) {
        tokio::time::sleep(SUSPECT_AFTER).await;
        while !self.is_cut_off(node) {
            tokio::time::sleep(SUSPECT_INTERVAL).await;
        }
    }

    /// The links between the members, as far as they share them.
    pub(crate) fn matrix(&self) -> Matrix {
        let metadata = self.metadata();
        let regions = metadata.nodes.iter().map(|(node, member)| (*node, member.region.clone()));
        self.links.matrix(regions.collect())
    }

    /// Updates the state of this process's links.
    pub(super) fn observe_links(&self) {
        let metadata = self.metadata();
        let own_region = metadata.nodes.get(&self.own).map(|member| &member.region);
        let mut peers = BTreeMap::new();

        for (node, member) in metadata.nodes.iter().filter(|(node, _)| **node != self.own) {
            // Distant nodes may all have the default label, and a standalone gateway has none.
            let is_nearby = self.guard.is_distant(*node) == Some(false);
            let noise = match (is_nearby, own_region.is_none_or(|it| *it == member.region)) {
                (true, true) => Duration::MAX,
                (true, false) => LOAD_MAX,
                (false, _) => Duration::ZERO,
            };
            let delivery = self.transport.delivery(*node);
            peers.insert(*node, Observation { is_reachable: self.reaches(*node), noise, delivery });
        }
        self.links.observe(&peers);
    }
}
