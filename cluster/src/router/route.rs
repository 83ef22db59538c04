//! Chooses the node to which a request for a leader is sent.
//!
//! A request goes directly to the leader, or through one relay. The relay sends it to the leader
//! that it knows itself, because a process that cannot reach a leader may not know it either.

use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use super::{RemoteLeader, Router};
use crate::clock;
use crate::error::SubmitError;
use crate::flow::Way;
use crate::timings::NEARBY;
use crate::types::{NodeId, ShardId};

/// How long other paths are preferred to a relay that has failed.
const AVOID_FOR: Duration = Duration::from_secs(1);

/// How long after a request has failed for want of a leader the group counts as electing one.
const ELECTING_FOR: Duration = Duration::from_secs(2);

/// The recent failures of requests for one group.
#[derive(Default)]
pub(super) struct Failures {
    relay: Option<(NodeId, Instant)>,
    disturbed_at: Option<Instant>,
}

impl Router {
    /// The way to a group's leader; `None` if this node leads it.
    ///
    /// # Errors
    /// If no leader is known.
    pub(crate) fn route(&self, id: ShardId) -> Result<Option<RemoteLeader<'_>>, SubmitError> {
        match self.detour(id) {
            Some(relay) => Ok(Some(self.relay(relay, id))),
            None => self.direct_route(id),
        }
    }

    /// Like [`Router::route`], without any relay.
    pub(super) fn direct_route(
        &self,
        id: ShardId,
    ) -> Result<Option<RemoteLeader<'_>>, SubmitError> {
        let leader = self.require_leader(id).inspect_err(|_| self.note_disturbance(id))?;
        Ok((leader != self.own).then(|| self.remote_leader(leader, id)))
    }

    /// Like [`Router::route`], for a command. A process without a replica sends it through the
    /// replica in its region, which can answer before a distant leader does.
    pub(super) fn command_route(
        &self,
        id: ShardId,
    ) -> Result<Option<RemoteLeader<'_>>, SubmitError> {
        let Some(route) = self.route(id)? else { return Ok(None) };
        let saves_time =
            !route.is_relay && self.links.is_distant(route.node) && self.shard(id).is_none();
        if !saves_time {
            return Ok(Some(route));
        }

        let is_usable = |replica: &NodeId| {
            // On a busy machine, two nearby nodes can fall on either side of the limit.
            !self.links.is_distant(*replica)
                && self.links.round_trip(*replica) + NEARBY <= self.links.round_trip(route.node)
                && !self.is_unfit(*replica)
                && self.links.is_reported(*replica, route.node)
                && self.reaches(*replica)
                && !self.is_avoided(id, *replica)
        };
        let nearby =
            self.replicas_of(id).into_iter().filter(|node| *node != self.own).find(is_usable);
        Ok(Some(nearby.map_or(route, |replica| self.relay(replica, id))))
    }

    /// The nodes that a shard's commands pass now; `None` if no leader is known.
    pub(super) fn way(&self, id: ShardId) -> Option<Way> {
        let leader = self.unreachable_leader(id).or_else(|| self.leader(id))?;
        if self.leader(id).is_none() && self.detour(id).is_none() {
            // Asking for the route would trigger a poll.
            return None;
        }
        let first_hop = self.command_route(id).ok()?.map_or(self.own, |route| route.node);

        let mut replicas = self.replicas_of(id);
        replicas.sort_unstable();
        Some(Way { first_hop, leader, replicas })
    }

    /// Whether a group's leader is beyond this process's reach, but another replica reaches it.
    pub(crate) fn has_detour(&self, id: ShardId) -> bool {
        let ends = self.detour(id).zip(self.unreachable_leader(id));
        ends.is_some_and(|(relay, leader)| self.links.is_reported(relay, leader))
    }

    /// Whether a group is changing its leader while this process reaches a majority of it.
    pub(crate) fn awaits_election(&self, id: ShardId) -> bool {
        let disturbed_at = self.failures(id).and_then(|failures| failures.disturbed_at);
        let is_electing = disturbed_at.is_some_and(|at| clock::now() < at + ELECTING_FOR)
            || self.leader(id).is_none_or(|leader| !self.reaches(leader));

        let replicas = self.replicas_of(id);
        let reached = replicas.iter().filter(|replica| self.reaches(**replica)).count();
        is_electing && reached > replicas.len() / 2
    }

    /// Records that a request found no leader, or lost it.
    pub(super) fn note_disturbance(&self, id: ShardId) {
        if let Some(mut failures) = self.failures(id) {
            failures.disturbed_at = Some(clock::now());
        }
    }

    /// Lets the next requests try another path, and triggers a poll.
    pub(super) fn avoid_relay(&self, relay: &RemoteLeader<'_>) {
        if let Some(mut failures) = self.failures(relay.shard) {
            failures.relay = Some((relay.node, clock::now()));
        }
        self.poll_now.notify_waiters();
    }

    /// The replica to send through, if the group's leader cannot be reached directly, or only
    /// over a link that is avoided.
    fn detour(&self, id: ShardId) -> Option<NodeId> {
        let leader = self.unreachable_leader(id)?;

        let replicas = self.replicas_of(id).into_iter();
        let able = replicas.filter(|replica| *replica != self.own && self.reaches(*replica));

        // A poor link is still better than a relay that may not get through.
        let has_no_link = !self.reaches(leader);
        let able = able.filter(|replica| {
            has_no_link
                || (!self.links.is_avoided(*replica)
                    && self.links.is_reported(*replica, leader)
                    && !self.is_unfit(*replica))
        });
        able.min_by_key(|replica| {
            let misses_leader = !self.links.is_reported(*replica, leader);
            let is_avoided = self.is_avoided(id, *replica) || self.is_unfit(*replica);
            (misses_leader, is_avoided, self.links.round_trip(*replica))
        })
    }

    /// The latest leader that this process has heard of, if it has no good link to that node.
    fn unreachable_leader(&self, id: ShardId) -> Option<NodeId> {
        let known = self.leader(id);
        if known == Some(self.own) {
            return None;
        }

        // A replica does not learn of a new leader that cannot reach it, but its peers name it.
        let named = self.cache(id)?.latest().filter(|named| {
            let own_term = || self.replica(id).and_then(|it| it.leadership()).map(|it| it.term);
            Some(named.node) != known && (known.is_none() || own_term() < Some(named.term))
        });
        let leader = named.map(|named| named.node).or(known);
        leader.filter(|leader| !self.reaches(*leader) || self.links.is_avoided(*leader))
    }

    fn replicas_of(&self, id: ShardId) -> Vec<NodeId> {
        let metadata = self.metadata();
        match metadata.shards.get(usize::from(id.0)) {
            Some(placement) => placement.replicas.clone(),
            None => metadata.nodes.keys().copied().collect(),
        }
    }

    fn relay(&self, node: NodeId, id: ShardId) -> RemoteLeader<'_> {
        RemoteLeader { is_relay: true, ..self.remote_leader(node, id) }
    }

    fn is_avoided(&self, id: ShardId, relay: NodeId) -> bool {
        let failed = self.failures(id).and_then(|failures| failures.relay);
        failed.is_some_and(|(node, at)| node == relay && clock::now() < at + AVOID_FOR)
    }

    fn failures(&self, id: ShardId) -> Option<MutexGuard<'_, Failures>> {
        Some(self.cache(id)?.failures.lock().expect("no holder panics"))
    }
}
