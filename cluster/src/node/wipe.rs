//! Removes erased bytes from this node's files.
//!
//! An erasure only replaces records. Their old values stay in tables, blob files and the log until
//! enough new writes push them out, which on a quiet node is never. On a
//! [request](crate::control::wipes), each shard therefore catches up with its leader, is compacted
//! in full and purges its log. Then the WAL replaces its files.
//!
//! Every shard takes part, because one without erased records may have the remains of expired ones.
//! Only the end is recorded, in the file `wiped`, so a node that restarts earlier begins again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Inner;
use crate::codec::sealed::{seal, unseal};
use crate::control::wipes::{Generations, REQUEST, Receipt, Wipe};
use crate::raft::Replica;
use crate::runtime::task;
use crate::storage::disk::replace;
use crate::types::ShardId;
use crate::{clock, codec};

const FILE: &str = "wiped";
const MAGIC: &[u8; 8] = b"oncegwip";

/// How often a running wipe checks its current step.
const POLL: Duration = Duration::from_millis(50);

/// The pause before a shard is tried again, and between questions to the other nodes.
const RETRY: Duration = Duration::from_secs(1);

/// How long a replica has to reach its leader's position, before the next shard gets its turn.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// After a wipe, the next one waits as long as this rate needs for the store, which is about a
/// minute for each GiB. Erasures that arrive meanwhile share one wipe.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// Runs until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut metadata = inner.router.meta();
    while requested(&inner).is_none() {
        if metadata.changed().await.is_err() {
            return;
        }
    }

    let mut receipt = load(&inner);
    let mut rests_until = clock::now();
    loop {
        let wipes = &inner.client.control().wipes;
        wipes.set_receipt(receipt.clone());
        // After a restart, the metadata may pass through earlier requests again.
        let last = receipt.wipe;
        let next = requested(&inner)
            .filter(|next| next.version > last.version && next.request != last.request);

        if let Some(next) = next.filter(|_| clock::now() >= rests_until) {
            receipt = wipe_node(&inner, next, Generations::new()).await;
            let rest = Duration::from_secs(inner.records.stats().disk_bytes / BYTES_PER_SECOND);
            rests_until = clock::now() + rest;
        } else if wipes.own() != last {
            receipt = wipe_node(&inner, last, receipt.covers.unwrap_or_default()).await;
        } else if receipt.covers.is_some() && is_done_everywhere(&inner, last).await {
            receipt.covers = None;
        } else {
            if let Ok(Err(_closed)) = timeout(RETRY, metadata.changed()).await {
                return;
            }
            continue;
        }
        save(&inner, &receipt).await;
    }
}

fn requested(inner: &Inner) -> Option<Wipe> {
    let state = inner.router.meta_state();
    let request = *state.summary.extension.constants.get(REQUEST)?;
    Some(Wipe { request, version: state.version })
}

async fn is_done_everywhere(inner: &Inner, wipe: Wipe) -> bool {
    let wipes = &inner.client.control().wipes;
    let is_done = |last: &Option<Wipe>| last.is_some_and(|last| last.request == wipe.request);
    // A replica may arrive while the others answer.
    wipes.of_members().await.values().all(is_done) && wipes.own() == wipe
}

/// Wipes the WAL, and every shard that is not `done` already.
async fn wipe_node(inner: &Inner, wipe: Wipe, mut done: Generations) -> Receipt {
    tracing::info!("removing erased bytes from this node's files");
    done.retain(|id, generation| {
        inner.router.replica(*id).is_some_and(|replica| replica.generation() == *generation)
    });
    let shards = (0..).map(ShardId).take(inner.router.metadata().shards.len());
    let mut waiting = Vec::from_iter(shards.filter(|id| !done.contains_key(id)));
    loop {
        // One at a time, so that compactions which free space get their turns too.
        for id in std::mem::take(&mut waiting) {
            let wiped = match inner.router.replica(id) {
                Some(replica) => wipe_replica(inner, &replica).await.map(|generation| {
                    done.insert(id, generation);
                }),
                None => wipe_dropped(inner, id).await,
            };
            waiting.extend(wiped.is_none().then_some(id));
        }
        if waiting.is_empty() {
            break;
        }
        sleep(RETRY).await;
    }

    inner.wal.begin_wipe().await;
    while !inner.wal.continue_wipe() {
        sleep(POLL).await;
    }
    tracing::info!("removed erased bytes from this node's files");
    Receipt { wipe, covers: Some(done) }
}

/// Returns the generation that is wiped, or `None` if the shard must be tried again.
async fn wipe_replica(inner: &Inner, replica: &Replica) -> Option<u32> {
    let id = replica.shard();
    let generation = replica.generation();
    let deadline = clock::now() + CATCH_UP_TIMEOUT;
    let last = inner.router.read_index(id, deadline).await?;
    while replica.shard_position().index < last {
        if clock::now() > deadline {
            return None;
        }
        sleep(POLL).await;
    }

    replica.start_checkpoint().await;
    wipe_records(inner, id).await?;
    while !replica.purge_through(last).await {
        // It has stopped, because it is dropped or rebuilt.
        if replica.failure().is_some() {
            return None;
        }
        sleep(POLL).await;
    }
    (replica.generation() == generation).then_some(generation)
}

/// Wipes a shard that has no running replica. Returns `None` while it has data, which is yet to be
/// started or deleted.
async fn wipe_dropped(inner: &Inner, id: ShardId) -> Option<()> {
    let has_data = inner.wal.shard(id).bytes() > 0 || inner.records.shard(id).live_bytes() > 0;
    if has_data || inner.starter.is_damaged(id) {
        return None;
    }
    wipe_records(inner, id).await
}

/// Returns `None` if the store has failed, which stops the node.
async fn wipe_records(inner: &Inner, id: ShardId) -> Option<()> {
    let records = inner.records.shard(id);
    task::blocking(move || records.begin_wipe()).await.ok()?.ok()?;
    loop {
        let records = inner.records.shard(id);
        if task::blocking(move || records.is_wiped()).await.ok()? {
            return Some(());
        }
        sleep(POLL).await;
    }
}

/// Without a readable receipt, the node wipes again.
fn load(inner: &Inner) -> Receipt {
    let bytes = inner.files.read(&inner.config.data_dir.join(FILE)).unwrap_or_default();
    unseal(MAGIC, codec::WIPE_RECEIPT, &bytes).unwrap_or_default()
}

async fn save(inner: &Inner, receipt: &Receipt) {
    let disk = inner.files.clone();
    let dir = inner.config.data_dir.clone();
    let bytes = seal(MAGIC, codec::WIPE_RECEIPT, receipt);
    let saved = task::blocking(move || replace(&*disk, &dir, FILE, &bytes)).await;
    if let Err(error) = saved.map_err(io::Error::other).and_then(|saved| saved) {
        tracing::warn!(%error, "cannot record the wipe; the next start repeats it");
    }
}
