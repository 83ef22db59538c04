//! One process's view of the cluster's members, shards and health.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use protocol::Millis;

use super::scan_limiter::ScanLimiter;
use crate::clock::{self, ClockFault};
use crate::config::Peer;
use crate::control::report::{MemberStatus, NodeStatus, ShardStatus};
use crate::error::SubmitError;
use crate::features::OLDEST;
use crate::meta::{Hold, MemberState};
use crate::raft::ShardDigest;
use crate::router::Router;
use crate::types::{NodeId, ShardId};

/// How long a rename may run before readiness fails. It normally delays claims by a few round
/// trips.
const RENAMING_MAX: Millis = Millis::new(2000);

/// How long a shard may be between two leaders before readiness fails. Claims wait that long.
const HANDOVER_MAX: Duration = Duration::from_secs(2);

/// What a new cluster knows about the one whose backup it has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Predecessor {
    /// It shows no sign of life.
    #[default]
    Silent,
    /// This node may have belonged to it, and has yet to find out whether it runs.
    Suspected,
    /// It still writes its backup.
    Running,
}

/// Reports status, readiness and replica digests.
pub(crate) struct StatusReporter {
    router: Arc<Router>,
    scans: ScanLimiter,
    predecessor: Mutex<Predecessor>,
    /// The leader under which each shard was last ready, and when. The gauges keep it current.
    last_ready: Mutex<BTreeMap<ShardId, (NodeId, Instant)>>,
}

impl StatusReporter {
    pub(super) fn new(router: Arc<Router>, scans: ScanLimiter) -> Self {
        Self { router, scans, predecessor: Mutex::default(), last_ready: Mutex::default() }
    }

    /// The cluster as operators see it.
    pub(crate) fn status(&self) -> NodeStatus {
        let reading = self.router.guard().reading();
        let (connected, fit) = (self.router.transport().connected(), self.router.fit_peers());
        let metadata = self.router.metadata();
        let member = |(peer, status): (Peer, MemberState)| {
            let own = peer.id == self.router.own();
            MemberStatus {
                connected: own || connected.contains(&peer.id),
                fit: if own { self.router.is_fit() } else { fit.contains(&peer.id) },
                peer,
                standing: status,
            }
        };
        let shard = |id: ShardId| ShardStatus {
            shard: id,
            leader: self.router.leader(id),
            replica: self.router.replica(id).map(|replica| replica.status()),
            placement: metadata.shards.get(usize::from(id.0)).cloned().unwrap_or_default(),
        };
        NodeStatus {
            id: (!self.router.own().is_gateway()).then_some(self.router.own()),
            shards: self.router.shard_ids().map(shard).collect(),
            clock_offset_ms: reading.offset_ms,
            clock_trusted: reading.distrust.is_none(),
            members: self.router.members(&metadata).into_iter().map(member).collect(),
        }
    }

    /// A running node of another cluster that has this node as a member. It knows the cluster
    /// secret and keeps dialing this node, but their handshake fails.
    ///
    /// Only a cluster that awaits a restore takes notice. Otherwise, a survivor that starts again
    /// after a restore could take the restored cluster out of service.
    pub(crate) fn former_peer(&self) -> Option<NodeId> {
        if !self.awaits_restore() {
            return None;
        }
        let mut refused = self.router.transport().recently_refused().into_iter();
        refused.find(|peer| self.router.is_member(*peer) == Some(false))
    }

    /// Whether this cluster has found a backup, or has yet to look for one.
    pub(crate) fn awaits_restore(&self) -> bool {
        let hold = &self.router.meta_state().summary.hold;
        matches!(hold, Some(Hold::Unchecked(_) | Hold::BackupFound))
    }

    /// The state of the backup's cluster. It matters only until this one is restored or started.
    pub(crate) fn predecessor(&self) -> Predecessor {
        let is_new = self.router.metadata().version == 0 || self.awaits_restore();
        if is_new {
            *self.predecessor.lock().expect("no holder panics")
        } else {
            Predecessor::Silent
        }
    }

    pub(crate) fn set_predecessor(&self, state: Predecessor) {
        *self.predecessor.lock().expect("no holder panics") = state;
    }

    /// Why a held cluster executes no key, and what its operator should do.
    pub(crate) fn hold_obstacle(&self) -> Option<String> {
        match self.former_peer() {
            Some(peer) => Some(format!(
                "this node has lost its data, and its cluster still runs on node {peer}. Do not \
                 restore a backup: empty the data directory, and start with --join and a new \
                 --node-id (with --config, a new [node] id)"
            )),
            None if self.predecessor() == Predecessor::Running => Some(
                "this new cluster executes no key, because another cluster is still running and \
                 writes to its backup location. To join that cluster, empty the data directory, \
                 and start with --join and a new --node-id (with --config, a new [node] id). To \
                 replace it, stop it and restore its backup"
                    .to_owned(),
            ),
            None => self.router.meta_state().summary.hold.as_ref()?.obstacle(),
        }
    }

    /// The first reason why this process cannot serve claims, if any.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let (version, has_policy) = {
            let metadata = self.router.metadata();
            (metadata.version, metadata.policy.is_some())
        };
        if let Some(reason) = self.hold_obstacle() {
            return Some(reason);
        }
        if !has_policy && version > 0 {
            let cure = "run `oncegate policy apply FILE --config PROCESS_FILE`";
            return Some(format!("the cluster has no policy yet: {cure}"));
        }
        if !has_policy {
            let why = self.first_refusal();
            return Some(format!("the cluster policy has not been received yet{why}"));
        }
        if let Some(reason) = self.version_obstacle() {
            return Some(reason);
        }
        match self.router.guard().reading().distrust {
            Some(ClockFault::Unconfirmed { responding, needed }) => {
                return Some(format!(
                    "no majority: {responding} of {needed} required nodes respond"
                ));
            }
            Some(distrust) => return Some(format!("clock: {distrust}")),
            None => {}
        }
        let renaming = self.router.metadata().renaming.as_ref().map(|renaming| renaming.since);
        if renaming.is_some_and(|since| self.router.guard().time() > since.plus(RENAMING_MAX)) {
            return Some("a policy change that renames records is in progress".to_owned());
        }
        let connected = self.router.transport().connected();
        if let Some(obstacle) =
            self.router.shard_ids().find_map(|id| self.shard_obstacle(id, &connected))
        {
            return Some(obstacle);
        }
        let is_looking = self.router.first_look.is_awaited();
        is_looking.then(|| "this node is comparing its keys with its backup".to_owned())
    }

    fn version_obstacle(&self) -> Option<String> {
        let active = self.router.features.active();
        (active < OLDEST).then(|| {
            format!(
                "the cluster has feature version {active}, and a majority of its nodes must \
                 activate {OLDEST} before this process serves{}",
                self.first_refusal()
            )
        })
    }

    /// A colon and the reason of a failed handshake, or nothing.
    fn first_refusal(&self) -> String {
        let mut refusals = self.router.transport().refusals().into_iter();
        refusals.next().map_or_else(String::new, |refusal| format!(": {}", refusal.reason))
    }

    /// The shards in which this process can claim keys. A leader counts only if a quorum confirmed
    /// it recently, so that all processes that reach it agree.
    pub(crate) fn served_shards(&self) -> Vec<ShardId> {
        if !self.router.guard().trusted() || !self.router.features.active.is_in_window() {
            return Vec::new();
        }
        let connected = self.router.transport().connected();
        let is_served = |id: &ShardId| {
            let is_confirmed = self.router.leader(*id) == Some(self.router.own())
                || self.router.leader_applied(*id).is_some()
                || self.router.has_detour(*id);
            is_confirmed && self.shard_obstacle(*id, &connected).is_none()
        };
        self.router.shard_ids().filter(is_served).collect()
    }

    /// Whether the leader of a shard is unconfirmed, and lacks the fit nodes to change that. A
    /// replica keeps naming its last leader until there is another.
    pub(crate) fn has_former_leader(&self, id: ShardId) -> bool {
        let router = &self.router;
        let Some(leader) = router.leader(id) else { return false };
        let is_confirmed = if leader == router.own() {
            router.replica(id).is_some_and(|it| !it.quorum_lost() && !it.is_sidelined())
        } else {
            router.leader_applied(id).is_some() || router.has_detour(id)
        };

        let mut fit = router.fit_peers();
        fit.extend(router.is_fit().then(|| router.own()));
        let has_majority = router.metadata().shards.get(usize::from(id.0)).is_some_and(|it| {
            2 * it.replicas.iter().filter(|node| fit.contains(node)).count() > it.replicas.len()
        });
        let may_be_new = has_majority && fit.contains(&leader);
        !is_confirmed && !may_be_new
    }

    fn shard_obstacle(&self, id: ShardId, connected: &[NodeId]) -> Option<String> {
        self.lasting_obstacle(id, connected).or_else(|| {
            let bottleneck = self.router.flow.path(id)?.blocked_by()?;
            Some(format!("shard {id} stores no response of this process: {bottleneck}"))
        })
    }

    /// Like [`Self::leader_obstacle`], but lets a reachable leader hand its shard over.
    fn lasting_obstacle(&self, id: ShardId, connected: &[NodeId]) -> Option<String> {
        let own = self.router.own();
        let leader = self.router.leader(id);
        let is_taking_over = || self.router.replica(id).is_some_and(|it| !it.takes_proposals());
        let is_changing = || leader.is_none_or(|leader| leader == own && is_taking_over());

        // Raft runs on another thread, so a handover can begin or end during the check.
        let was_changing = is_changing();
        let obstacle = self.leader_obstacle(id, leader, connected);
        let is_between_leaders = was_changing || is_changing();

        let mut last_ready = self.last_ready.lock().expect("no holder panics");
        if obstacle.is_none() {
            last_ready.extend(leader.map(|leader| (id, (leader, clock::now()))));
            return None;
        }

        let was_just_ready = last_ready.get(&id).is_some_and(|(former, at)| {
            clock::now() < *at + HANDOVER_MAX && (*former == own || connected.contains(former))
        });
        drop(last_ready);

        let is_handover = is_between_leaders && was_just_ready;
        obstacle.filter(|_| !(is_handover && self.reaches_majority(id, connected)))
    }

    fn reaches_majority(&self, id: ShardId, connected: &[NodeId]) -> bool {
        let is_reached = |node: &&NodeId| **node == self.router.own() || connected.contains(node);
        self.router.metadata().shards.get(usize::from(id.0)).is_some_and(|placement| {
            2 * placement.replicas.iter().filter(is_reached).count() > placement.replicas.len()
        })
    }

    fn leader_obstacle(
        &self,
        id: ShardId,
        leader: Option<NodeId>,
        connected: &[NodeId],
    ) -> Option<String> {
        match leader {
            Some(_) if self.router.is_filling(id) => {
                Some(format!("shard {id} is being restored from a backup"))
            }
            _ if self.router.has_detour(id) => None,
            None => Some(format!("shard {id} has no leader")),
            Some(leader) if self.router.has_full_disk(leader) => {
                Some(format!("shard {id}: the disk of its leader, node {leader}, is full"))
            }
            Some(_) if self.router.lacks_disk_quorum(id) => {
                Some(format!("shard {id}: no majority of its replicas has free disk space"))
            }
            Some(leader) if leader == self.router.own() => self
                .router
                .replica(id)
                .is_some_and(|replica| replica.quorum_lost())
                .then(|| format!("shard {id} has lost its majority")),
            Some(leader) => (!connected.contains(&leader))
                .then(|| format!("shard {id}: its leader, node {leader}, is unreachable")),
        }
    }

    /// The digest of the local replica of a shard, if any. Scans every record; scans run one at a
    /// time.
    ///
    /// # Errors
    /// `Stopping` when the records cannot be read.
    pub(crate) async fn digest(&self, id: ShardId) -> Result<Option<ShardDigest>, SubmitError> {
        let Some(shard) = self.router.shard(id) else { return Ok(None) };
        let permit = self.scans.acquire().await?;
        shard.replica().digest(permit).await.map(Some).map_err(|_| SubmitError::Stopping)
    }
}
