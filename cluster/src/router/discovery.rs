//! Polls the nodes for shard leaders, read indexes and metadata.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::join4;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use super::confirmation::{Confirmation, Entry, fetch_confirmation};
use super::leader_cache::{LeaderEntry, Members};
use super::read_index::Sample;
use super::{RemoteLeader, Router};
use crate::clock;
use crate::config::Peer;
use crate::error::SubmitError;
use crate::meta::{MemberState, Meta, MetaState};
use crate::raft::Leadership;
use crate::timings::{AGE_MAX, POLL_INTERVAL, SLOW_LINK};
use crate::types::address::Address;
use crate::types::{NodeId, ShardId};

/// The minimum poll interval, used while a request waits for a leader.
const POLL_GAP: Duration = Duration::from_millis(20);

/// How long a response may take before its leader is suspected, which exceeds any healthy round
/// trip, and the poll interval from then on.
pub(super) const SUSPECT_AFTER: Duration = SLOW_LINK;
pub(super) const SUSPECT_INTERVAL: Duration = Duration::from_millis(30);

/// The meta group leader's metadata version as of its last quorum confirmation.
#[derive(Clone, Copy)]
pub(super) struct MetadataVersion {
    version: u64,
    moment: Instant,
}

impl Router {
    /// Keeps leaders, metadata, cluster time and the feature version up to date. Never returns.
    pub(crate) async fn listen(&self) {
        let features = self.features.poll(&*self.transport);
        join4(self.poll_nodes(), self.download_policies(), features, self.synchronize_time()).await;
    }

    /// Polls all nodes forever. A slow node delays no other.
    async fn poll_nodes(&self) {
        let mut in_flight = FuturesUnordered::new();
        let mut requested = BTreeSet::new();
        loop {
            self.observe_links();
            self.observe_flow();
            for peer in self.transport.connected() {
                if requested.insert(peer) {
                    in_flight.push(async move {
                        self.listen_to(peer).await;
                        peer
                    });
                }
            }
            let pause = async {
                tokio::time::sleep(POLL_GAP).await;
                // Waiters notify repeatedly, so a missed notification causes only a short delay.
                let _ = tokio::time::timeout(POLL_INTERVAL, self.poll_now.notified()).await;
            };
            tokio::pin!(pause);
            loop {
                tokio::select! {
                    biased;
                    Some(peer) = in_flight.next(), if !in_flight.is_empty() => {
                        requested.remove(&peer);
                    }
                    () = &mut pause => break,
                }
            }
        }
    }

    async fn listen_to(&self, peer: NodeId) {
        let deadline = clock::now() + AGE_MAX;
        let Some((report, requested)) = fetch_confirmation(&*self.transport, peer).await else {
            let timeout = (clock::now() >= deadline).then_some(AGE_MAX);
            return self.links.record_failed_poll(peer, timeout);
        };
        let Confirmation { eligibility, metadata_version, shards, leaders, rows } = report;
        self.links.record_poll(peer, requested, rows);
        self.eligibilities.record(peer, eligibility);
        for (shard, leadership) in leaders {
            if let Some(cache) = self.cache(ShardId(shard)) {
                cache.observe_hint(leadership, requested);
            }
        }
        for Entry { shard, term, index, age_ms, members, filling } in shards {
            let (id, moment) =
                (ShardId(shard), requested.checked_sub(Duration::from_millis(age_ms)));
            let (Some(cache), Some(moment)) = (self.cache(id), moment) else { continue };
            let by = Leadership { term, node: peer };
            cache.observe_leader(LeaderEntry { by, moment, filling, refused: false }, clock::now());
            cache.known.add(Sample { index, moment });
            if !members.is_empty() {
                cache.observe_members(Members { nodes: members, moment });
            }
            if id == ShardId::META {
                *self.newest.lock().expect("nothing panics while it holds it") =
                    Some(MetadataVersion { version: metadata_version, moment });
            }
        }
        let known = self.metadata.borrow().version;
        if metadata_version > known {
            self.fetch_metadata(peer, known).await;
        } else if metadata_version == 0 {
            self.introduce_members(peer).await;
        }
    }

    /// Subscribes to the cluster metadata. Its version is 0 until the cluster is formed.
    pub(crate) fn meta(&self) -> watch::Receiver<Arc<Meta>> {
        self.metadata.subscribe()
    }

    /// The members and their states, or the initial members before bootstrap.
    pub(crate) fn members(&self, meta: &Meta) -> Vec<(Peer, MemberState)> {
        if meta.version == 0 {
            return self.seeds.iter().map(|seed| (seed.clone(), MemberState::Active)).collect();
        }
        let addresses = self.addresses();
        let member = |(id, member): (&NodeId, &crate::meta::Member)| {
            let addr = addresses.get(id).map_or(member.addr, Address::socket_or_unspecified);
            (Peer { id: *id, addr, region: member.region.clone() }, member.standing)
        };
        meta.nodes.iter().map(member).collect()
    }

    /// The meta group leader's metadata version as of its last quorum confirmation.
    fn newest(&self) -> Option<MetadataVersion> {
        let led_here = self.meta_group.as_ref().and_then(|group| {
            let moment = clock::now().checked_sub(group.confirmed()?.age)?;
            Some(MetadataVersion { version: group.meta().borrow().version, moment })
        });
        led_here.or_else(|| *self.newest.lock().expect("nothing panics while it holds it"))
    }

    /// Whether `version` includes every change made before this process started, and so everything
    /// that its previous run acted on.
    pub(crate) fn is_up_to_date(&self, version: u64) -> bool {
        self.newest().is_some_and(|newest| version >= newest.version)
    }

    /// Whether `version` includes every change made before `moment`.
    pub(crate) fn is_up_to_date_since(&self, version: u64, moment: Instant) -> bool {
        let newest = self.newest();
        newest.is_some_and(|newest| version >= newest.version && newest.moment >= moment)
    }

    /// Waits for a leader's membership report as of `since` or later.
    pub(crate) async fn members_since(&self, id: ShardId, since: Instant) -> Vec<NodeId> {
        match self.cache(id) {
            Some(cache) => cache.members_since(since).await,
            None => std::future::pending().await,
        }
    }

    /// Whether `node` is a member; `None` before metadata exists.
    pub(crate) fn is_member(&self, node: NodeId) -> Option<bool> {
        let metadata = self.metadata.borrow();
        (metadata.version > 0).then(|| metadata.nodes.contains_key(&node))
    }

    pub(super) fn update_peers(&self, meta: &MetaState) {
        let addresses: Vec<_> =
            meta.nodes.keys().map(|node| (*node, self.candidates(meta, *node))).collect();
        self.transport.reach(&addresses);
        let is_uncounted = |node: &NodeId| {
            meta.nodes[node].standing == MemberState::Joining || meta.is_replaced(*node)
        };
        let (uncounted, members) = meta.nodes.keys().copied().partition(is_uncounted);
        self.guard.follow(members, uncounted);
        self.guard.set_replica_groups(meta.replica_groups());
    }

    /// Learns from a failure which node not to ask next.
    pub(crate) fn note_response<T>(
        &self,
        requested: &RemoteLeader<'_>,
        response: Result<T, SubmitError>,
    ) -> Result<T, SubmitError> {
        let Err(error) = &response else { return response };
        let is_disturbed = matches!(error, SubmitError::NoLeader | SubmitError::Lost);
        if is_disturbed {
            self.note_disturbance(requested.shard);
        }

        if requested.is_relay && (is_disturbed || *error == SubmitError::TimedOut) {
            self.avoid_relay(requested);
        } else if *error == SubmitError::NoLeader {
            self.invalidate_leader(requested);
        }
        response
    }

    /// Invalidates the cached leader and triggers a poll.
    pub(super) fn invalidate_leader(&self, leader: &RemoteLeader<'_>) {
        if let Some(cache) = self.cache(leader.shard) {
            cache.forget(leader.node, clock::now());
        }
        self.poll_now.notify_waiters();
    }

    /// Resolves when a leader other than `requested` is known. Without a local replica, polls
    /// faster after `suspect_after`.
    pub(super) async fn leader_changed(
        &self,
        id: ShardId,
        requested: Option<NodeId>,
        suspect_after: Duration,
    ) {
        let (shard, meta) =
            (self.shard(id), self.meta_group.as_ref().filter(|_| id == ShardId::META));
        if let Some(replica) = shard.as_ref().map(|shard| shard.replica()).or(meta) {
            return replica.leader_changed(requested).await;
        }
        let Some(cache) = self.cache(id) else { return std::future::pending().await };
        let invalidate_leader = async {
            tokio::time::sleep(suspect_after).await;
            loop {
                self.poll_now.notify_waiters();
                tokio::time::sleep(SUSPECT_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = cache.leader_changed(requested) => {}
            () = invalidate_leader => {}
        }
    }
}
