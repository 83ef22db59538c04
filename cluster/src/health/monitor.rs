//! Watches the replicas and the storage of the local node.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::ephemeral::EphemeralStorage;
use super::pauses::{Pauses, TICK};
use super::report::{REFUSES_CLIENTS, ReplicaReport, Report};
use super::tracker::{LAG_MAX, STALL_TIMEOUT, Stall, Tracker};
use crate::clock;
use crate::router::Router;
use crate::storage::records::Records;
use crate::storage::wal::Wal;
use crate::transport::rpc::Opcode;
use crate::types::{NodeId, ShardId};

/// How often replicas are sampled, which adds to the time that a node takes to become ready.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The longest silence or log write of a node that others can rely on. Stricter than for
/// readiness, because a false alarm only delays a restart.
const RELIABLE_WITHIN: Duration = Duration::from_millis(1500);

/// The health of the local node. Unused in a standalone gateway.
pub(crate) struct Monitor {
    node: NodeId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    trackers: BTreeMap<ShardId, Tracker>,
    /// When another node last sent a request, which each does several times a second.
    reached: Option<Instant>,
    wal_stall: Duration,
    records_stall: Duration,
    read_stall: Duration,
    /// Whether all replicas have been up to date at some time since the process started.
    has_caught_up: bool,
    shutting_down: bool,
    pauses: Pauses,
    ephemeral_storage: Option<EphemeralStorage>,
    /// Why the process turns its clients away, while it does.
    refusal: Option<watch::Receiver<Option<String>>>,
}

impl Monitor {
    pub(super) fn new(node: NodeId) -> Self {
        Self { node, state: Mutex::default() }
    }

    /// Samples storage and replicas until the future is dropped.
    pub(crate) async fn run(&self, router: &Router, wal: &Wal, records: &Records) {
        loop {
            self.state().wal_stall = wal.stalled_for();
            router.links.set_sync(wal.sync_time());
            let store = records.stats();
            self.state().records_stall = store.stalled_for;
            self.state().read_stall = store.read_stalled_for;
            for id in router.groups() {
                let Some(replica) = router.replica(id) else {
                    self.state().trackers.remove(&id);
                    continue;
                };
                let (own, leader) = (replica.progress(), router.leader_applied(id));
                self.state().trackers.entry(id).or_default().sample(&own, leader, clock::now());
                if self.keeps_up(id) {
                    router.observe_progress(id);
                }
            }
            let is_catching_up = |tracker: &Tracker| tracker.is_catching_up(clock::now());
            let is_catching_up = self.state().trackers.values().any(is_catching_up);
            router.links.set_catching_up(is_catching_up);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Whether nothing that a replica has received is overdue.
    fn keeps_up(&self, id: ShardId) -> bool {
        let state = self.state();
        let keeps_up = |tracker: &Tracker| tracker.keeps_up(RELIABLE_WITHIN, clock::now());
        state.wal_stall <= RELIABLE_WITHIN && state.trackers.get(&id).is_some_and(keeps_up)
    }

    /// Measures the pauses of this process until the future is dropped.
    pub(crate) async fn watch_pauses(&self) {
        let mut last = clock::now();
        loop {
            tokio::time::sleep(TICK).await;
            let now = clock::now();
            self.state().pauses.record(now.saturating_duration_since(last), now);
            last = now;
        }
    }

    /// Records an incoming request as evidence that peers reach this node.
    pub(crate) fn record_request(&self, from: NodeId, opcode: Opcode, shard: ShardId) {
        if from.is_gateway() {
            return;
        }
        let (mut state, now) = (self.state(), clock::now());
        state.reached = Some(now);
        if matches!(opcode, Opcode::Append | Opcode::StreamAppend | Opcode::SnapshotChunk)
            && let Some(tracker) = state.trackers.get_mut(&shard)
        {
            tracker.record_contact(now);
        }
    }

    pub(crate) fn set_ephemeral_storage(&self, storage: EphemeralStorage) {
        self.state().ephemeral_storage = Some(storage);
    }

    pub(crate) fn follow_refusal(&self, cause: watch::Receiver<Option<String>>) {
        self.state().refusal = Some(cause);
    }

    pub(crate) fn announce_shutdown(&self) {
        self.state().shutting_down = true;
    }

    /// Whether storage has been blocked for so long that other nodes should lead.
    pub(crate) fn is_storage_stalled(&self) -> bool {
        self.storage_fault(STALL_TIMEOUT, LAG_MAX).is_some()
    }

    /// Why the node as a whole is not ready.
    pub(super) fn node_unready(&self, router: &Router) -> Option<String> {
        let fault = self.storage_fault(STALL_TIMEOUT, LAG_MAX);
        let fault = fault.or_else(|| self.address_fault(router)).or_else(|| self.refusal())?;
        Some(format!("node {} {fault}", self.node))
    }

    /// Why one of the node's replicas is not ready.
    pub(super) fn replica_unready(&self, router: &Router) -> Option<String> {
        self.stalled_replica(router, |_| true)
    }

    /// Whether the node has no fault of its own. Replicas count only until they first catch up, and
    /// only in the `served` shards: the others are stalled on every node that has them.
    pub(crate) fn is_healthy(&self, router: &Router, served: &[ShardId]) -> bool {
        let has_caught_up = self.state().has_caught_up;
        if !has_caught_up {
            if self.stalled_replica(router, |id| served.contains(&id)).is_some() {
                return false;
            }
            self.state().has_caught_up |= served.len() == router.shard_ids().count();
        }
        self.node_unready(router).is_none()
    }

    fn stalled_replica(&self, router: &Router, counts: impl Fn(ShardId) -> bool) -> Option<String> {
        let meta = router.metadata();
        // A replica that is moving to or from this node is expected to be behind.
        let shards = router.shard_ids().filter_map(|id| {
            let placement = meta.shards.get(usize::from(id.0))?;
            let stays = placement.goal().contains(&self.node);
            (stays && placement.replicas.contains(&self.node) && counts(id)).then_some(id)
        });
        // Claims do not need the metadata group, so it counts only while it has a leader.
        let metadata = router.leader_applied(ShardId::META).map(|_| ShardId::META);
        shards.chain(metadata).find_map(|id| {
            let fault = self.stall(id, STALL_TIMEOUT)?;
            Some(match id {
                ShardId::META => format!("metadata group: node {} {fault}", self.node),
                _ => format!("shard {id}: node {} {fault}", self.node),
            })
        })
    }

    /// The node's report to other processes.
    pub(super) fn report(&self, router: &Router) -> Report {
        let replicas = router.groups().filter_map(|id| {
            let progress = router.replica(id)?.progress();
            let stall = self.stall(id, RELIABLE_WITHIN);
            Some(ReplicaReport {
                shard: id.0,
                applied: progress.applied,
                voter_sets: progress.voter_sets,
                fault: stall.map(|stall| stall.to_string()),
                blocks_shard: progress.is_leader
                    && matches!(stall, Some(Stall::Commit | Stall::Apply)),
            })
        });
        let shutting_down = self.state().shutting_down;
        let fault = if shutting_down {
            Some("is shutting down".to_owned())
        } else {
            self.storage_fault(RELIABLE_WITHIN, STALL_TIMEOUT)
                .or_else(|| Some(format!("cannot lead shards: {}", router.unfitness()?)))
                .or_else(|| self.refusal())
        };
        let is_slow = self.state().pauses.is_slow(clock::now());
        let connected = router.transport().connected();
        let ephemeral_storage = self.state().ephemeral_storage;
        let duplicates = router.transport().processes().duplicates();
        let unverified_copies = router.transport().processes().unverified_copies();
        let replicas = replicas.collect();
        Report {
            fault,
            connected,
            replicas,
            is_slow,
            ephemeral_storage,
            duplicates,
            unverified_copies,
        }
    }

    fn refusal(&self) -> Option<String> {
        let cause = self.state().refusal.as_ref()?.borrow().clone()?;
        Some(format!("{REFUSES_CLIENTS}, because {cause}"))
    }

    fn stall(&self, id: ShardId, contact_within: Duration) -> Option<Stall> {
        let now = clock::now();
        match self.state().trackers.get(&id) {
            Some(tracker) if tracker.had_contact(contact_within, now) => tracker.stall(now),
            _ => Some(Stall::Replication),
        }
    }

    /// Requests wait for log writes and record reads, so those have the stricter limit `io_max`.
    fn storage_fault(&self, io_max: Duration, flush_max: Duration) -> Option<String> {
        let state = self.state();
        let operations = [
            ("flushed its write-ahead log", state.wal_stall, io_max),
            ("flushed its record store", state.records_stall, flush_max),
            ("finished a record read", state.read_stall, io_max),
        ];
        let (what, stalled, _) = operations.into_iter().find(|(_, stalled, max)| stalled > max)?;
        Some(format!("has not {what} for {} s; check its disk", stalled.as_secs()))
    }

    /// Detects a node that reaches its peers while none of them reaches it.
    fn address_fault(&self, router: &Router) -> Option<String> {
        let reached = self.state().reached;
        if reached.is_some_and(|at| clock::now().saturating_duration_since(at) <= STALL_TIMEOUT) {
            return None;
        }
        let meta = router.metadata();
        let address = router.recorded_address(self.node)?;
        // A node that has been added but has not joined yet sends no requests.
        let holds_shard =
            |peer: &NodeId| meta.shards.iter().any(|shard| shard.replicas.contains(peer));
        router.fit_peers().iter().any(holds_shard).then(|| {
            format!(
                "receives no connections from its peers; check that peer_listen of [node] is \
                 reachable at the address that they use ({address}), or run `oncegate cluster \
                 set-address`"
            )
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
