//! Background tasks: log purges, and disk, clock and failure monitoring.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join3};
use futures_util::{FutureExt, StreamExt};
use rand::RngExt;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::reclaim::Reclaimer;
use super::{
    Inner, Node, balance, checkpoints, feature_activation, formation, joining, known_peers,
    liveness, log_memory, membership, relocation, rename_recovery, saved_time, shard_sets,
    storage_usage, wipe, witness,
};
use crate::client::gauges;
use crate::clock;
use crate::error::StartError;
use crate::raft::tallies;
use crate::router::Eligibility;
use crate::runtime::failpoint;
use crate::runtime::metric_names;
use crate::runtime::random;
use crate::runtime::task::{self, spawn_into};
use crate::shard::ShardHandle;
use crate::storage::space::FREE_MIN;
use crate::storage::wal::Space;
use crate::transport::Refusal;
use crate::types::{NodeId, ShardId};

/// The maintenance interval: short enough to catch a filling disk or a clock jump in time.
const ROUND: Duration = Duration::from_millis(500);

/// How long a leader waits for a peer to connect to it. One that has just started needs a moment.
const UNDIALABLE_MAX: Duration = Duration::from_secs(3);

/// The pause between sweep steps, and the poll interval when idle.
const SWEEP_GAP: Duration = Duration::from_millis(10);
const SWEEP_IDLE: Duration = Duration::from_secs(1);

/// The timeout for transferring all of a node's leaderships.
pub(super) const TRANSFER_LEADER: Duration = Duration::from_secs(3);

/// Concurrent leadership transfers. Each takes several round trips, so serial transfers are too
/// slow; unbounded ones would flood the peers with syncs.
pub(super) const TRANSFERS: usize = 8;

/// The pause before transferring any remaining leaderships.
const TRANSFER_GAP: Duration = Duration::from_millis(20);

/// How often remote tenant usage is fetched. Claims within one interval can exceed a quota.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the tasks of a node. They end when it stops.
pub(super) fn start(inner: Inner) -> Node {
    inner.client.control().backup.set_cluster_id(inner.bootstrapper.cluster_id());
    let node = Node { inner: Arc::new(inner) };
    let inner = || node.inner.clone();
    let tasks: [BoxFuture<'static, ()>; _] = [
        Box::pin(formation::run(inner())),
        Box::pin(witness::run(inner())),
        Box::pin(rounds(inner())),
        Box::pin(checkpoints::run(inner())),
        Box::pin(log_memory::run(inner())),
        Box::pin(saved_time::run(inner())),
        Box::pin(watch_log(inner())),
        Box::pin(watch_records(inner())),
        Box::pin(watch_health(inner())),
        Box::pin(gauges::run(node.client().clone())),
        Box::pin(sweep(inner())),
        Box::pin(listen(inner())),
        Box::pin(follow(inner())),
        Box::pin(feature_activation::run(inner())),
        Box::pin(balance::run(inner())),
        Box::pin(rename_recovery::run(inner())),
        Box::pin(shard_sets::run(inner())),
        Box::pin(count_elsewhere(inner())),
        Box::pin(joining::run(inner())),
        Box::pin(membership::run(inner())),
        Box::pin(liveness::run(inner())),
        Box::pin(known_peers::run(inner())),
        Box::pin(storage_usage::run(inner())),
        Box::pin(wipe::run(inner())),
    ];
    let mut running = node.inner.tasks.lock().expect("no holder panics");
    for task in tasks {
        spawn_into(&mut running, guarded(inner(), task));
    }
    if let Some(address) = node.inner.config.advertised.clone() {
        spawn_into(&mut running, guarded(inner(), Box::pin(relocation::run(inner(), address))));
    }
    drop(running);
    node
}

/// Runs an essential task. A panic fails the node, so that its supervisor restarts it.
async fn guarded(inner: Arc<Inner>, task: BoxFuture<'static, ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        inner.fail(StartError::Engine("internal error in a background task".to_owned()));
    }
}

async fn watch_health(inner: Arc<Inner>) {
    let health = inner.client.health();
    let replicas = health.monitor.run(&inner.router, &inner.wal, &inner.records);
    join3(replicas, health.poll(), health.monitor.watch_pauses()).await;
}

async fn watch_log(inner: Arc<Inner>) {
    let error = inner.wal.failed().await;
    inner.fail(error.into());
}

async fn watch_records(inner: Arc<Inner>) {
    let error = inner.records.failed().await;
    inner.fail(StartError::Engine(format!("records: {error}")));
}

/// Incrementally deletes data replaced by snapshots, off the node's thread.
async fn sweep(inner: Arc<Inner>) {
    loop {
        let records = inner.records.clone();
        match task::blocking(move || records.sweep()).await {
            Ok(Ok(true)) => tokio::time::sleep(SWEEP_GAP).await,
            Ok(Ok(false)) => tokio::time::sleep(SWEEP_IDLE).await,
            Ok(Err(error)) => return inner.fail(StartError::Engine(error.to_string())),
            Err(_) => return,
        }
    }
}

/// Polls the other nodes for the read indexes that local replays need.
async fn listen(inner: Arc<Inner>) {
    inner.router.listen().await;
}

/// Publishes the local meta replica's state to the router.
async fn follow(inner: Arc<Inner>) {
    let mut metadata = inner.meta_group.meta();
    loop {
        let meta = metadata.borrow_and_update().clone();
        inner.router.update_metadata(meta);
        if metadata.changed().await.is_err() {
            return;
        }
    }
}

/// Polls the quota usage of tenants in shards without a local replica.
async fn count_elsewhere(inner: Arc<Inner>) {
    let mut round = interval(COUNT_INTERVAL);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        round.tick().await;
        let tenants = inner.quotas.take_requested();
        if tenants.is_empty() {
            continue;
        }
        let (usage, is_complete) = inner.router.usage_elsewhere(&tenants).await;
        inner.quotas.learn(tenants, usage, is_complete);
    }
}

async fn rounds(inner: Arc<Inner>) {
    let mut dialed_at = clock::now();
    let mut reclaimer = Reclaimer::default();
    let mut round = interval(ROUND);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        round.tick().await;
        let spare_bytes = check_disk(&inner);
        inner.router.set_eligibility(inner.eligibility());
        check_refusals(&inner);
        show_records(&inner);
        check_actors(&inner);
        inner.disk.set_spare_bytes(spare_bytes);
        let budget = log_memory::follower_budget(&inner);
        // Look each replica up afresh, so that one dropped meanwhile is not mistaken for a failure.
        for id in inner.router.groups() {
            let Some(replica) = inner.router.replica(id) else { continue };
            if let Some(reason) = replica.failure() {
                inner.fail(StartError::Engine(reason));
            }
            replica.inbound().discard_abandoned_snapshot();
            replica.compact_log(budget).await;
        }
        reclaimer.step(&inner).await;
        if !inner.client.health().undialable().contains(&inner.config.id) {
            dialed_at = clock::now();
        }
        let is_undialable = clock::now().saturating_duration_since(dialed_at) > UNDIALABLE_MAX;
        let (peers, meta) = (successors(&inner, is_undialable), &inner.meta_group);
        // Failed transfers are retried next round.
        let _ = timeout(TRANSFER_LEADER, give_up_leaderships(&inner, &peers)).await;
        if is_undialable
            && meta.is_leader()
            && let Some(to) = peers.into_iter().find(|peer| meta.is_voter(*peer))
        {
            let _ = timeout(TRANSFER_LEADER, meta.transfer_leader(to)).await;
        }
    }
}

/// The peers that should take over this node's shards. With stalled storage, an untrusted clock or
/// a full disk, any fit peer will do. A node that can serve yields to peers that are less avoided,
/// and that all others can dial.
fn successors(inner: &Inner, is_undialable: bool) -> Vec<NodeId> {
    let has_storage = !inner.client.health().monitor.is_storage_stalled() && !inner.disk.is_low();
    let mut peers = inner.router.fit_peers();
    if has_storage && inner.guard.trusted() {
        let health = inner.client.health();
        let (avoided, undialable) = (health.avoided(), health.undialable());
        peers.retain(|peer| {
            !undialable.contains(peer)
                && (is_undialable || avoided.get(peer) < avoided.get(&inner.config.id))
        });
    }
    peers
}

/// A shard whose actor is gone would refuse everything, for as long as this node leads it.
fn check_actors(inner: &Inner) {
    let shards = inner.router.shards();
    if let Some((shard, _)) = shards.iter().find(|(_, shard)| shard.has_lost_its_actor()) {
        inner.fail(StartError::Engine(format!("shard {shard}: internal error in its actor")));
    }
}

/// The free space in the data directory.
pub(super) fn free_bytes(inner: &Inner) -> std::io::Result<u64> {
    let data_dir = &inner.config.data_dir;
    match failpoint::pretended_free_bytes(data_dir) {
        Some(pretended) => Ok(pretended),
        None => inner.files.free_bytes(data_dir),
    }
}

/// Returns the free space above the reserve.
fn check_disk(inner: &Inner) -> u64 {
    let free = free_bytes(inner);
    let (store, labels) = (inner.records.stats(), [("node", inner.config.id.to_string())]);
    let without_quorum = inner.router.shard_ids().filter(|id| inner.router.lacks_disk_quorum(*id));
    inner.disk.set_without_quorum(without_quorum.collect());
    let reserve = FREE_MIN + store.reserve_bytes;
    metrics::gauge!(metric_names::STORE_BYTES, &labels).set(store.disk_bytes as f64);
    metrics::gauge!(metric_names::LEVEL0_RUNS, &labels).set(store.level0_runs as f64);
    metrics::gauge!(metric_names::COMPACTION_DEBT, &labels).set(store.level0_bytes as f64);
    metrics::gauge!(metric_names::DISK_RESERVE, &labels).set(reserve as f64);
    match free {
        Ok(free) => {
            metrics::gauge!(metric_names::DISK_FREE, &labels).set(free as f64);
            let free = inner.disk.with_borrowed(free, &store);
            inner.disk.observe(free, reserve, inner.wal.space() == Space::Ok);
            free.saturating_sub(reserve)
        }
        Err(error) => {
            tracing::warn!(%error, "free disk space cannot be read");
            0
        }
    }
}

/// Updates the record gauges from the local replicas' applied state.
fn show_records(inner: &Inner) {
    let node = inner.config.id.to_string();
    let (live, tombstones) = tallies(&inner.records);
    for (state, tally) in [("live", live), ("tombstone", tombstones)] {
        let labels = [("node", node.clone()), ("state", state.to_owned())];
        metrics::gauge!(metric_names::RECORDS, &labels).set(tally.records as f64);
        metrics::gauge!(metric_names::RECORD_BYTES, &labels).set(tally.bytes as f64);
    }
}

/// Fails a node that is refused before bootstrap: it may have been wiped and would wait forever.
fn check_refusals(inner: &Inner) {
    if inner.bootstrapper.is_formed() {
        return;
    }
    let refused = inner.transport.refusals().into_iter().find(|refusal| !refusal.by_us);
    if let Some(Refusal { peer, reason, .. }) = refused {
        inner.fail(StartError::Refused { node: peer.0, reason });
    }
}

/// Spreads this node's leaderships over `peers`. Returns how many it held.
async fn give_up_leaderships(inner: &Inner, peers: &[NodeId]) -> usize {
    if peers.is_empty() {
        return 0;
    }
    let mut led = inner.router.shards();
    led.retain(|(_, shard)| shard.replica().leads());
    let metadata = inner.router.meta_state();
    let (count, avoided) = (led.len(), inner.client.health().avoided());
    // A random offset avoids retrying the same failing target.
    let turn: usize = random::rng().random_range(0..peers.len());
    let moves = led.into_iter().enumerate().filter_map(|(index, (shard, handle))| {
        let mut able: Vec<NodeId> = peers.to_vec();
        able.retain(|peer| handle.replica().is_voter(*peer));
        let least = able.iter().map(|peer| avoided.get(peer)).min()?;
        able.retain(|peer| avoided.get(peer) == least);
        let candidates = metadata.leader_candidates(shard.0, &able);
        let to = candidates.get((index + turn) % candidates.len().max(1)).copied()?;
        Some((shard, handle, to))
    });
    let moves: Vec<_> = moves.collect();
    let stalled = inner.client.health().monitor.is_storage_stalled();
    let give_up = |(shard, handle, to): (ShardId, Arc<ShardHandle>, NodeId)| async move {
        let result = match stalled {
            true => handle.abandon_leadership(to).await,
            false => handle.transfer_leadership(to).await,
        };
        if let Err(reason) = result {
            tracing::info!(shard = shard.0, to = to.0, %reason, "leadership transfer failed");
        }
    };
    futures_util::stream::iter(moves).for_each_concurrent(TRANSFERS, give_up).await;
    count
}

/// Transfers all leaderships before shutdown, to avoid election timeouts.
pub(super) async fn transfer_leadership(inner: &Inner) {
    inner.router.set_eligibility(Eligibility::Unfit);
    let peers = || match inner.router.fit_peers() {
        // No peer has reported as eligible, but the node stops regardless.
        fit if fit.is_empty() => inner.transport.connected(),
        fit => fit,
    };
    let all = async {
        while give_up_leaderships(inner, &peers()).await > 0 {
            tokio::time::sleep(TRANSFER_GAP).await;
        }
        // Pending proposals resolve at the latest when the next leader makes contact.
        inner.starter.proposals.drained().await;
    };
    if timeout(TRANSFER_LEADER, all).await.is_err() {
        tracing::warn!("leadership transfers timed out");
    }
}
