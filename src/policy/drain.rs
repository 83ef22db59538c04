//! Runs deferred barriers, and retires previous key schemes once their records are gone. The meta
//! group's leader does this.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::meta::{PreviousSchemes, Refusal, SetPlan};
use cluster::{Client, SubmitError};
use thiserror::Error;

use super::barrier::STEP;
use super::census::{Census, Raise};
use super::document::{is_staged, read_rules};
use super::progress::NamingProgress;
use super::{ApplyError, path_variants, sets};
use crate::net::offload;
use crate::schemes::SchemeHistory;
use crate::store::Store;

/// The pause between rounds. It is shortest when a naming is about to expire or is new.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A round reads every record, so the pause after it is at least this many times as long.
const PAUSE_PER_ROUND: u32 = 50;

/// Why a round changed nothing.
#[derive(Debug, Error)]
pub(crate) enum DrainError {
    #[error("the cluster did not respond: {0}")]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("this release cannot read the policy or its former namings: {0}")]
    Unreadable(String),
    #[error("there is no former naming {0}; see `oncegate cluster status`")]
    Unknown(u64),
}

/// Runs rounds while this process leads the meta group. Paths are relative to `folder`.
pub(crate) async fn run(client: Client, folder: PathBuf) {
    tokio::join!(path_variants::run(client.clone(), folder.clone()), run_rounds(client, folder));
}

async fn run_rounds(client: Client, folder: PathBuf) {
    let (mut next_round, mut document) = (Instant::now(), bytes::Bytes::new());
    loop {
        tokio::time::sleep(PAUSE_MIN).await;
        let PreviousSchemes { document: current, progress, .. } = client.former_namings().1;
        let is_new = std::mem::replace(&mut document, current) != document;
        let started = Instant::now();
        // A new naming waits for one pause, in which every process loads its policy.
        if progress.is_empty() || is_new || started < next_round || !client.leads_metadata() {
            continue;
        }
        if let Err(error) = Box::pin(run_deferred_barrier(&client)).await {
            tracing::debug!(%error, "a change of API keys still awaits its barrier");
            continue;
        }
        let pause = match round(&client, &folder).await {
            Ok(progress) => until_next_expiry(&progress, client.time().as_millis()),
            Err(error) => {
                tracing::debug!(%error, "former namings were not counted");
                Duration::ZERO
            }
        };
        document = client.former_namings().1.document;
        next_round = Instant::now() + pause.max(started.elapsed() * PAUSE_PER_ROUND);
    }
}

/// Runs the barrier that a revocation left out while a shard was unavailable, if there is one.
async fn run_deferred_barrier(client: &Client) -> Result<(), ApplyError> {
    let (metadata, stored) = client.former_namings();
    let history = decode(&stored).ok().filter(SchemeHistory::awaits_barrier);
    let active = metadata.policy.as_ref().filter(|policy| !is_staged(policy));
    let Some((mut history, active)) = history.zip(active) else { return Ok(()) };
    let seal = |boundary| {
        history.pass_barrier(boundary);
        let progress = NamingProgress::decode(&stored.progress).updated(&history);
        PreviousSchemes::new(history.encode(), progress.encode())
    };
    let backend = Store::from(client.clone());
    sets::switch(&backend, client, &metadata, active.clone(), &SetPlan::default(), seal).await?;
    tracing::info!("every shard has switched to the changed API keys");
    Ok(())
}

fn until_next_expiry(progress: &NamingProgress, now_ms: u64) -> Duration {
    let expiries = progress.namings.iter().filter_map(|naming| naming.expires_at_ms);
    let waits = expiries.map(|at| Duration::from_millis(at.saturating_sub(now_ms)));
    waits.fold(PAUSE_MAX, Duration::min)
}

/// Counts the records of each previous key scheme, applies raised retentions, and retires what has
/// no records left.
///
/// # Errors
///
/// If a shard is unavailable, or the policy changes meanwhile.
pub(super) async fn round(client: &Client, folder: &Path) -> Result<NamingProgress, DrainError> {
    let (metadata, stored) = client.former_namings();
    let mut history = decode(&stored)?;
    if history.awaits_barrier() {
        // Records can still start under that naming, so it has no boundary and cannot retire.
        return Err(Refusal::Renaming.into());
    }
    if history.namings.iter().any(|naming| naming.boundary.is_none()) {
        history.seal(client.align_fences(Instant::now() + STEP).await?);
    }
    let (active, sealed, folder) = (metadata.clone(), history.encode(), folder.to_owned());
    let bytes = active.policy.as_ref().map_or(0, |it| it.text.len()) + sealed.len();
    let read = move || read_rules(active.policy.as_ref()?, &sealed, &folder).ok();
    let policy = offload::run_unqueued(bytes, read).await;
    let policy = policy.ok_or_else(|| DrainError::Unreadable("the active policy".to_owned()))?;
    if let Some(error) = &policy.previous.unreadable {
        return Err(DrainError::Unreadable(error.clone()));
    }
    let naming = metadata.naming();
    let census = Census::take(client, &policy, &history, naming, Raise::All, |_| {}).await?;
    let mut remaining = census.remaining();
    remaining.namings.iter_mut().for_each(|naming| naming.raised.clear());
    if remaining != history {
        // Without lookups, only the counters keep a key's fences above those of its former record.
        client.align_fences(Instant::now() + STEP).await?;
    }
    let progress = NamingProgress::counted(&remaining, &census);
    let next = PreviousSchemes::new(remaining.encode(), progress.encode());
    if next != stored {
        client.change_namings(metadata.version, None, next, Instant::now() + STEP).await??;
    }
    for naming in remaining.namings.iter().filter(|naming| naming.is_empty()) {
        tracing::info!(id = naming.id, "former naming retired");
    }
    Ok(progress)
}

/// Drops a previous key scheme although it has records, whose requests may then execute again.
///
/// # Errors
///
/// If there is no such naming, or the namings change meanwhile.
pub(crate) async fn abandon(client: &Client, id: u64) -> Result<NamingProgress, DrainError> {
    let until = Instant::now() + STEP;
    if let Err(error) = client.align_fences(until).await {
        tracing::warn!(%error, "fences of abandoned keys may decrease");
    }
    let (metadata, stored) = client.former_namings();
    let mut history = decode(&stored)?;
    let position = history.namings.iter().position(|naming| naming.id == id);
    history.namings.remove(position.ok_or(DrainError::Unknown(id))?);
    let progress = NamingProgress::decode(&stored.progress).updated(&history);
    let next = PreviousSchemes::new(history.encode(), progress.encode());
    client.change_namings(metadata.version, None, next, Instant::now() + STEP).await??;
    Ok(progress)
}

fn decode(stored: &PreviousSchemes) -> Result<SchemeHistory, DrainError> {
    SchemeHistory::decode(&stored.document).map_err(|it| DrainError::Unreadable(it.to_string()))
}
