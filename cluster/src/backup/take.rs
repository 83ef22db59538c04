//! Backs up a running cluster.

use std::time::{Duration, Instant};

use super::directory::Backup;
use super::manifest::{Manifest, ShardEntry};
use super::origin::{Origin, restored_from};
use super::{BackupError, Progress, of};
use crate::client::Client;
use crate::clock;
use crate::control::backup_pages::{Page, PageRequest};
use crate::error::SubmitError;
use crate::raft::ShardState;
use crate::storage::records::{Chunk, Cursor};
use crate::types::ShardId;

/// How long a shard may make no progress. Covers several elections.
const SILENT_FOR: Duration = Duration::from_secs(15);

/// The maximum number of attempts to copy a shard.
const TRIES: usize = 5;

/// Backs up the cluster, throttled to `pace` bytes per second to protect claim traffic. Skips
/// shards that have not changed since the directory's previous backup.
///
/// # Errors
/// See [`BackupError`]; the previous backup stays intact. [`BackupError::Unusable`] if it is of
/// another cluster, unless this one was restored from it or from a later backup.
pub async fn take(
    client: &Client,
    backup: &mut Backup,
    pace: u64,
) -> Result<Progress, BackupError> {
    // Read first, so that no naming of a copied record has been retired.
    let metadata = client.router().meta_state();
    let (policy, namings) = (metadata.policy.clone(), metadata.namings.clone());
    let naming = policy.as_ref().map(|policy| policy.naming);
    let origin = origin(client).await?;
    let mut before = backup.manifest.clone();
    let is_ours = before.origin.is_some_and(|theirs| theirs.cluster == origin.cluster);
    if !is_ours {
        check_replaceable(client, backup).await?;
    }
    if let Some(reason) = client.hold_reason() {
        return Err(super::unusable(&backup.dir, format!("nothing was written: {reason}")));
    }
    if !is_ours {
        before.shards.clear();
    }
    let mut manifest = Manifest { policy, namings, origin: Some(origin), ..before.clone() };
    manifest.shards.clear();
    let mut progress = Progress::default();
    for shard in client.shards() {
        let known = before.shards.get(&shard.0);
        let kept = match copy(client, backup, shard, known, pace.max(1)).await {
            // Its set has drained meanwhile.
            Err(_) if client.shards().all(|id| id != shard) => continue,
            copied => copied?,
        };
        if known.is_some_and(|known| known.file == kept.file) {
            progress.unchanged += 1;
        } else {
            progress.shards += 1;
            progress.records += kept.records;
        }
        manifest.shards.insert(shard.0, kept);
        backup.progress.send_modify(|progress| progress.shards += 1);
    }
    manifest.annex.audit = super::audit_log::take(client, backup).await?;
    // Read last, so that it includes every constant that a copied record depends on.
    let metadata = with_retries(|| client.latest_metadata(soon())).await;
    let metadata = metadata.map_err(of(ShardId::META))?;
    manifest.set_constants(&metadata);
    if metadata.renaming.is_some() || metadata.policy.as_ref().map(|policy| policy.naming) != naming
    {
        return Err(BackupError::Renamed);
    }
    manifest.shard_count = manifest.shards.len() as u16;
    manifest.set_sets(metadata.changed_sets());
    manifest.at = client.cluster_time().earliest();
    backup.keep(manifest)?;
    Ok(progress)
}

async fn origin(client: &Client) -> Result<Origin, BackupError> {
    let id = with_retries(|| client.control().backup.cluster_id(soon())).await;
    Ok(Origin::new(id.map_err(of(client.any_shard()))?, &client.meta().borrow()))
}

/// Protects a backup that does not carry this cluster's ID: it may be all that is left of a lost
/// cluster.
async fn check_replaceable(client: &Client, backup: &Backup) -> Result<(), BackupError> {
    let restored_from = restored_from(&client.meta().borrow());
    if restored_from.is_some_and(|at| backup.at() <= at) {
        return Ok(());
    }
    let refusal = || backup.of_another_cluster("restore it first, or use an empty directory");
    if backup.manifest.origin.is_some() {
        return Err(refusal());
    }
    for (&shard, known) in &backup.manifest.shards {
        let shard = ShardId(shard);
        match client.meta().borrow().shards.get(usize::from(shard.0)) {
            None => return Err(refusal()),
            Some(placement) if placement.is_dropped() => continue,
            Some(_) => {}
        }
        let request = PageRequest::State;
        let page = with_retries(|| client.first_page(shard, &request, soon())).await;
        if is_behind(page.map_err(of(shard))?.1.state, known.state) {
            return Err(refusal());
        }
    }
    Ok(())
}

/// Whether a shard has done less than `known` records, which its own backup cannot show.
fn is_behind(state: ShardState, known: ShardState) -> bool {
    let (own, other) = (state.position, known.position);
    (own.epoch, own.index) < (other.epoch, other.index)
        || (own.epoch, state.grants) < (other.epoch, known.grants)
}

/// Repeats a read after any error, for as long as a shard may be silent.
async fn with_retries<T, F>(read: impl Fn() -> F) -> Result<T, SubmitError>
where
    F: Future<Output = Result<T, SubmitError>>,
{
    let (mut tries, until) = (1, soon());
    loop {
        match read().await {
            Err(_) if tries < TRIES && clock::now() < until => tries += 1,
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Copies one shard, and starts over if its leader is lost.
async fn copy(
    client: &Client,
    backup: &Backup,
    shard: ShardId,
    known: Option<&ShardEntry>,
    pace: u64,
) -> Result<ShardEntry, BackupError> {
    let (mut tries, mut until) = (1, soon());
    loop {
        match copy_once(client, backup, shard, known, pace, &mut until).await {
            Err(BackupError::Shard { error, .. }) if tries < TRIES && clock::now() < until => {
                tracing::info!(shard = shard.0, %error, "restarting the shard's backup");
                tries += 1;
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            copied => return copied,
        }
    }
}

/// Copies one shard from one leader. Each page extends the deadline `until`.
async fn copy_once(
    client: &Client,
    backup: &Backup,
    shard: ShardId,
    known: Option<&ShardEntry>,
    pace: u64,
    until: &mut Instant,
) -> Result<ShardEntry, BackupError> {
    let request = PageRequest::First { known: known.map(|known| known.state.position) };
    let (mut node, mut first) =
        client.first_page(shard, &request, *until).await.map_err(of(shard))?;
    // Copies of one data directory can reach the same position through different writes.
    let writes = |state: ShardState| (state.time, state.grants);
    if first.chunk.is_none() && known.is_some_and(|it| writes(it.state) != writes(first.state)) {
        let request = PageRequest::First { known: None };
        (node, first) = client.first_page(shard, &request, *until).await.map_err(of(shard))?;
    }
    let Page { view, state, chunk, extension } = first;
    if state.is_filling {
        return Err(BackupError::Filling(shard));
    }
    let Some(mut chunk) = chunk else {
        let known = known.ok_or_else(|| of(shard)(SubmitError::Lost))?;
        return Ok(ShardEntry { state, extension, ..known.clone() });
    };
    let mut file = backup.write(shard)?;
    loop {
        let begun = clock::now();
        let decoded = Chunk::decode(&chunk)?;
        file.add(&chunk, &decoded.entries)?;
        backup.progress.send_modify(|progress| progress.records += decoded.entries.len() as u64);
        let Some(next) = decoded.next.map(Cursor::into_name) else { break };
        let due = Duration::from_secs_f64(chunk.len() as f64 / pace as f64);
        tokio::time::sleep(due.saturating_sub(begun.elapsed())).await;
        let request = PageRequest::Behind { view, name: next };
        *until = soon();
        // Leaves time to try another leader.
        let page_until = clock::now() + SILENT_FOR / 2;
        let page = client.next_page(node, shard, &request, page_until).await.map_err(of(shard))?;
        chunk = page.chunk.ok_or_else(|| of(shard)(SubmitError::Lost))?;
    }
    Ok(ShardEntry { extension, ..file.finish(state)? })
}

fn soon() -> Instant {
    clock::now() + SILENT_FOR
}
