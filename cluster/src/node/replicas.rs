//! Starts and drops local replicas to match the placement, and empties [damaged](rebuild) ones.
//!
//! A replica is dropped only if the metadata places the shard elsewhere and the shard's leader
//! confirms that this node is not a member. The replica stops serving before that check, so it
//! cannot rejoin in between. A shard that was dropped with its set needs no such check.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Inner, rebuild};
use crate::clock;
use crate::error::StartError;
use crate::meta::Meta;
use crate::shard::ShardHandle;
use crate::types::ShardId;

/// The retry interval while work remains.
const ROUND: Duration = Duration::from_millis(100);

/// How often replicas are otherwise checked for damage.
const IDLE_ROUND: Duration = Duration::from_secs(1);

/// How long to wait for a leader's membership report, normally sent several times a second. Without
/// one the replica may be needed, and resumes serving.
const ASIDE_MAX: Duration = Duration::from_secs(1);

/// Reconciles the replicas whenever the metadata changes.
pub(super) async fn run(inner: Arc<Inner>) {
    let begin = clock::now();
    let mut metadata = inner.router.meta();
    let mut dropped = BTreeSet::new();
    loop {
        let meta = metadata.borrow_and_update().clone();
        let all_done = match follow(&inner, &meta, &mut dropped, begin).await {
            Ok(all_done) => all_done,
            Err(error) => return inner.fail(error),
        };
        let pause = if all_done { IDLE_ROUND } else { ROUND };
        if let Ok(Err(_closed)) = timeout(pause, metadata.changed()).await {
            return;
        }
    }
}

/// Starts assigned replicas and drops the rest; returns whether it finished. `dropped` lists the
/// fully removed shards, and `begin` is the process start time.
async fn follow(
    inner: &Inner,
    meta: &Meta,
    dropped: &mut BTreeSet<ShardId>,
    begin: Instant,
) -> Result<bool, StartError> {
    let own = inner.config.id;
    if meta.removed.contains(&own) {
        stop_all(inner).await;
        return Err(StartError::Removed { node: own.0 });
    }
    let mut leaving = Vec::new();
    for (id, placement) in (0..).map(ShardId).zip(&meta.shards) {
        if placement.is_dropped() {
            if dropped.insert(id) {
                remove(inner, id, inner.router.put(id, None)).await?;
            }
            continue;
        }
        if rebuild::is_due(inner, id, begin).await {
            remove(inner, id, inner.router.put(id, None)).await?;
            inner.starter.integrity.forget_verdicts(id);
        }
        if inner.starter.is_damaged(id) {
            continue;
        }
        if !placement.has(own) {
            leaving.extend((!dropped.contains(&id)).then_some(id));
        } else if inner.router.shard(id).is_none() {
            let shard = inner.starter.shard(id, &inner.quotas, &inner.router).await?;
            inner.router.put(id, Some(Arc::new(shard)));
            dropped.remove(&id);
            tracing::info!(shard = id.0, "replica added");
        }
    }
    super::shard_sets::initialize(inner).await?;
    // After a restart the metadata may be stale and omit replicas that were assigned since.
    if !inner.router.is_up_to_date(meta.version) {
        return Ok(false);
    }
    let left = join_all(leaving.iter().map(|id| leave(inner, *id, begin))).await;
    for (id, left) in leaving.iter().zip(left) {
        if left? {
            dropped.insert(*id);
        }
    }
    Ok(leaving.iter().all(|id| dropped.contains(id)))
}

/// Stops the replicas that a removed node still has, and keeps their data. The node has requests to
/// finish, and the router would send them to the leaders that those replicas knew last.
async fn stop_all(inner: &Inner) {
    let shards = inner.router.shards();
    for (id, _) in &shards {
        inner.router.put(*id, None);
    }
    join_all(shards.iter().map(|(_, shard)| shard.replica().stop())).await;
}

/// Drops a replica, or finishes an interrupted drop, if its group no longer needs it.
async fn leave(inner: &Inner, id: ShardId, begin: Instant) -> Result<bool, StartError> {
    if let Some(shard) = inner.router.shard(id).filter(|shard| shard.replica().is_leader()) {
        // A leader transfers leadership first, unless it was partitioned while all other members
        // were replaced: then it never learns of the new leader through Raft.
        if !shard.replica().quorum_lost() || belongs(inner, id, clock::now()).await {
            return Ok(false);
        }
    }
    let shard = inner.router.put(id, None);
    let since = if shard.is_some() { clock::now() } else { begin };
    if !belongs(inner, id, since).await {
        remove(inner, id, shard).await?;
        return Ok(true);
    }
    let shard = match shard {
        Some(shard) => shard,
        None => Arc::new(inner.starter.shard(id, &inner.quotas, &inner.router).await?),
    };
    inner.router.put(id, Some(shard));
    Ok(false)
}

/// Stops a replica that no longer serves, and deletes its data.
async fn remove(
    inner: &Inner,
    id: ShardId,
    shard: Option<Arc<ShardHandle>>,
) -> Result<(), StartError> {
    if let Some(shard) = shard {
        shard.replica().stop().await;
        shard.replica().ended().await;
        tracing::info!(shard = id.0, "replica removed");
    }
    inner.starter.drop_replica(id).await
}

/// Whether the leader lists this node as a member at `since` or later; `true` on timeout.
async fn belongs(inner: &Inner, id: ShardId, since: Instant) -> bool {
    let members = timeout(ASIDE_MAX, inner.router.members_since(id, since)).await;
    members.map_or(true, |members| members.contains(&inner.config.id))
}
