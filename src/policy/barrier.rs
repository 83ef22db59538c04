//! Commits a policy to the metadata, behind a barrier if it changes how records are named.
//!
//! The barrier makes every shard reject claims of the old naming before any process loads the new
//! one, so two namings never start records at the same time. Claims [wait](super::retry) in
//! between. If the coordinator fails, the meta group's leader rolls the change back.

use std::time::{Duration, Instant};

use cluster::meta::{Change, Meta, PolicyDocument, PreviousSchemes, Refusal};
use cluster::{Certainty, StartedSets};
use futures_util::future::try_join_all;
use protocol::command::ShardCommand;

use super::ApplyError;
use crate::store::Store;

/// The timeout for committing one log entry, allowing for an election.
pub(super) const STEP: Duration = Duration::from_secs(5);

/// The delay before retrying after a lost response.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// What is stored together with a policy.
#[derive(Clone)]
pub(super) struct Namings {
    pub(super) former: PreviousSchemes,
    /// `None` if the shard sets do not change.
    pub(super) sets: Option<StartedSets>,
}

/// Activates `next` behind a barrier, and returns the new metadata version. `behind_barrier` runs
/// while no record can start, and returns the namings if they change. If it fails, the active
/// policy stays.
pub(super) async fn activate(
    backend: &Store,
    metadata: &Meta,
    next: PolicyDocument,
    behind_barrier: impl Future<Output = Result<Option<Namings>, ApplyError>>,
) -> Result<u64, ApplyError> {
    let naming = metadata.naming() + 1;
    let steps = async {
        let staged = commit(backend, metadata.version, Change::Rename(next), None).await?;
        let namings = async {
            require_naming(backend, naming).await?;
            behind_barrier.await
        };
        match namings.await {
            Ok(namings) => commit(backend, staged, Change::Renamed, namings).await,
            Err(error) => {
                commit(backend, staged, Change::KeepNames, None).await?;
                require_naming(backend, naming + 1).await?;
                Err(error)
            }
        }
    };
    tokio::select! {
        result = steps => result,
        never = backend.drive() => match never {},
    }
}

/// Like [`activate`], but only the namings change, so the `active` policy keeps its version.
pub(super) async fn rename(
    backend: &Store,
    metadata: &Meta,
    active: PolicyDocument,
    behind_barrier: impl Future<Output = Result<PreviousSchemes, ApplyError>>,
) -> Result<(), ApplyError> {
    let naming = metadata.naming() + 1;
    let staged = commit(backend, metadata.version, Change::Rename(active), None).await?;
    let namings = match require_naming(backend, naming).await {
        Ok(()) => behind_barrier.await.map(|former| Namings { former, sets: None }),
        Err(error) => Err(error),
    };
    commit(backend, staged, Change::KeepNames, namings.as_ref().ok().cloned()).await?;
    require_naming(backend, naming + 1).await?;
    namings.map(drop)
}

/// Makes every shard reject claims from other naming versions.
async fn require_naming(backend: &Store, naming: u64) -> Result<(), ApplyError> {
    let until = Instant::now() + STEP;
    let shards = backend.status().shards.into_iter().map(|it| it.shard);
    try_join_all(shards.map(|shard| backend.order(shard, ShardCommand::Naming(naming), until)))
        .await?;
    Ok(())
}

/// Commits a metadata change and returns the new version. Retries after a lost response; the base
/// version prevents applying it twice.
pub(super) async fn commit(
    backend: &Store,
    base: u64,
    change: Change,
    namings: Option<Namings>,
) -> Result<u64, ApplyError> {
    let until = Instant::now() + STEP + change.upload_time();
    let mut lost = false;
    loop {
        let result = match backend.client().zip(namings.clone()) {
            Some((client, Namings { former, sets: Some(sets) })) => {
                client.use_sets(base, (change.clone(), former), &sets, until).await
            }
            Some((client, Namings { former, sets: None })) => {
                client.change_namings(base, Some(change.clone()), former, until).await
            }
            None => backend.change(base, change.clone(), until).await,
        };
        match result {
            Ok(Ok(version)) => return Ok(version),
            Ok(Err(Refusal::Stale(version)))
                if lost && was_made(backend, base, version, &change, until).await =>
            {
                return Ok(version);
            }
            Ok(Err(refusal)) => return Err(ApplyError::Busy(refusal)),
            Err(error) if error.certainty() == Certainty::Indefinite && Instant::now() < until => {
                lost = true;
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Whether `change`, proposed against `base`, is what produced `version`.
async fn was_made(
    backend: &Store,
    base: u64,
    version: u64,
    change: &Change,
    until: Instant,
) -> bool {
    let mut metadata = backend.meta();
    let reached = metadata.wait_for(|meta| meta.version >= version);
    let Ok(Ok(meta)) = tokio::time::timeout_at(until.into(), reached).await else { return false };
    let is = |kept: Option<&PolicyDocument>, meant: &PolicyDocument| {
        kept.is_some_and(|kept| (&kept.text, &kept.author) == (&meant.text, &meant.author))
    };
    match change {
        Change::Policy(meant) => is(meta.policy.as_ref(), meant),
        Change::Rename(meant) => is(meta.renaming.as_ref().map(|it| &it.policy), meant),
        _ => version == base + 1 && meta.renaming.is_none(),
    }
}
