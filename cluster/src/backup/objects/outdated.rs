//! Holds a cluster whose backup location proves that keys may have run without it.
//!
//! There are two proofs. The cluster's own backup has grants that its shards lack, which
//! [`History`] finds. Or the backup is that of a cluster which was restored from this one. Any
//! other backup may be a mistake in a URL, and a location that is down shows nothing.

use std::time::Duration;

use super::ObjectStore;
use super::download::has_writer;
use super::history::History;
use super::index::Index;
use super::location::METADATA_TIMEOUT;
use super::shard_copy::Mode;
use crate::backup::manifest::Manifest;
use crate::backup::origin::ancestor_constant;
use crate::backup::{BackupError, of};
use crate::client::Client;
use crate::clock;
use crate::error::SubmitError;
use crate::features::OUTDATED_CLUSTERS;
use crate::meta::{Evidence, HoldChange};
use crate::storage::identity::ClusterId;
use crate::types::ShardId;

const QUORUM_POLL: Duration = Duration::from_millis(50);

/// Takes this node's [first look](crate::meta::FirstLook). The backup's writer repeats it in
/// every round, and reports its errors.
pub(super) async fn look_at_start(client: &Client, store: &dyn ObjectStore) {
    while client.latest_metadata(clock::now() + METADATA_TIMEOUT).await.is_err() {
        tokio::time::sleep(QUORUM_POLL).await;
    }
    client.router().first_look.begin();
    if let Err(error) = look(client, store).await {
        tracing::debug!(%error, "the first look at the backup has ended");
    }
    client.router().first_look.end();
}

async fn look(client: &Client, store: &dyn ObjectStore) -> Result<(), BackupError> {
    let id = client.control().backup.cluster_id(clock::now() + METADATA_TIMEOUT).await;
    let id = id.map_err(of(ShardId::META))?;
    let Some((_, index, metadata)) = Index::newest(store).await? else { return Ok(()) };
    if metadata.origin.is_none_or(|origin| origin.cluster != id) {
        return hold_if_replaced(client, id, &index, &metadata).await;
    }

    let mut history = History::new(client, store, Mode::Continuous, Some(&index));
    history.compare_if_due(&index).await?;
    history.check_not_behind().await
}

/// Holds the cluster `id` if the other cluster whose backup this is was restored from it.
pub(super) async fn hold_if_replaced(
    client: &Client,
    id: ClusterId,
    index: &Index,
    metadata: &Manifest,
) -> Result<(), BackupError> {
    let is_known =
        client.router().meta_state().summary.stopped_backups.contains(&index.backup_id());
    if !is_known && metadata.constants.contains_key(&ancestor_constant(id)) {
        hold(client, Evidence::Successor, index.backup_id()).await.map_err(of(ShardId::META))?;
    }
    Ok(())
}

/// Whether a running cluster, even an idle one, backs up to `store`. A held cluster writes nothing,
/// so it would be another one. The check writes to the location, and takes several seconds.
///
/// # Errors
/// If the location cannot be read or written.
pub async fn is_in_use(store: &dyn ObjectStore) -> Result<bool, BackupError> {
    match Index::newest(store).await? {
        Some((_, index, _)) => has_writer(store, index.at).await,
        None => Ok(false),
    }
}

/// Holds the cluster and stops the backup. Returns `false` if a member is too old for that.
pub(super) async fn hold(
    client: &Client,
    evidence: Evidence,
    backup: u64,
) -> Result<bool, SubmitError> {
    let soon = || clock::now() + METADATA_TIMEOUT;
    if !client.control().metadata.await_feature(OUTDATED_CLUSTERS, soon()).await {
        return Ok(false);
    }
    let changed = client.change_hold(HoldChange::Outdated(evidence, backup), soon()).await?;
    changed.map_err(|_| SubmitError::Lost)?;
    if let Some(reason) = client.hold_reason() {
        tracing::error!("{reason}");
    }
    Ok(true)
}
