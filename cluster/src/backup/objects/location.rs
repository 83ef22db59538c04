//! Decides whether a cluster may write to a location, and whether a new cluster may grant claims.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;

use super::index::Index;
use super::{ObjectStore, store_failed, store_unusable};
use crate::backup::manifest::FILE;
use crate::backup::origin::{Origin, hex};
use crate::backup::{BackupError, of};
use crate::client::Client;
use crate::clock;
use crate::meta::{Hold, HoldChange};
use crate::runtime::random;
use crate::types::ShardId;

pub(super) const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// The object that names the cluster which has reserved an empty location.
const OWNER: &str = "owner";

/// Checks that the store accepts writes, and refuses to create an object twice. Otherwise two
/// writers could both commit, and two restores could share an epoch.
pub(in crate::backup) async fn probe(store: &dyn ObjectStore) -> Result<(), BackupError> {
    let name = format!("probe-{:016x}", random::draw::<u64>());
    let mut is_refused = false;
    for _ in 0..2 {
        match store.put(name.clone(), Bytes::from_static(b"probe"), true).await {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => is_refused = true,
            written => written.map_err(store_failed("write", store))?,
        }
    }
    // A restore needs no permission to delete, and a writer reports its own failed deletions.
    drop(store.delete(name).await);
    let why = "the service ignores conditional writes (If-None-Match), which a backup depends on; \
               use gs://BUCKET for Google Cloud Storage, or else a service that has them";
    if is_refused { Ok(()) } else { Err(store_unusable(store, why)) }
}

/// Tells a new cluster that waits for this node whether `store` is another cluster's. Any backup
/// is, because a held cluster writes none.
pub(super) async fn check_for_predecessor(
    client: &Client,
    store: &dyn ObjectStore,
) -> Result<(), BackupError> {
    let node = client.router().own();
    if !matches!(client.hold(), Some(Hold::Unchecked(nodes)) if nodes.contains(&node)) {
        return Ok(());
    }
    // The location may be empty because it was lost together with this node's disk.
    let has_backup = holds_backup(store).await?
        || client.control().status.former_peer().is_some()
        || !reserve(client, store).await?;
    let change = HoldChange::Checked { node, has_backup };
    let changed = client.change_hold(change, clock::now() + METADATA_TIMEOUT).await;
    changed.map(drop).map_err(of(ShardId::META))
}

/// Whether `store` has a backup of any kind and of any cluster.
///
/// # Errors
/// If it cannot be read.
pub async fn holds_backup(store: &dyn ObjectStore) -> Result<bool, BackupError> {
    Ok(Index::newest(store).await?.is_some() || is_backup_directory(store).await?)
}

/// Returns whether the empty location is this cluster's. Clusters that start together all find it
/// empty, but only one of them can create the object.
async fn reserve(client: &Client, store: &dyn ObjectStore) -> Result<bool, BackupError> {
    let id = client.control().backup.cluster_id(clock::now() + METADATA_TIMEOUT).await;
    let own = Bytes::from(hex(id.map_err(of(ShardId::META))?));
    probe(store).await?;
    match store.put(OWNER.to_owned(), own.clone(), true).await {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Ok(store.get(OWNER.to_owned()).await.map_err(store_failed("read", store))? == own)
        }
        written => written.map(|()| true).map_err(store_failed("write", store)),
    }
}

pub(super) async fn is_backup_directory(store: &dyn ObjectStore) -> Result<bool, BackupError> {
    store.exists(FILE.to_owned()).await.map_err(store_failed("read", store))
}

/// Protects another cluster's backup, which may be all that is left of it.
pub(super) async fn obstacle_to_takeover(
    client: &Client,
    origin: Origin,
    index: &Index,
) -> Result<Option<&'static str>, BackupError> {
    let has_ended = client.with_quarantine(|quarantine, _| quarantine.ended.is_some());
    match origin.restored_from {
        Some(at) if at == index.at => Ok(None),
        Some(at) if at > index.at && has_ended == Some(true) => Ok(None),
        // A recovered copy is made later, but its survivor may have been stale or lacked shards.
        Some(at) if at > index.at => {
            let own = client.known_until(clock::now() + METADATA_TIMEOUT).await;
            let own = own.map_err(of(client.any_shard()))?;
            Ok((own < index.known_until()).then_some(
                "it may have records that this cluster lacks, so it is kept until the quarantine \
                 ends; use an empty location to back up now",
            ))
        }
        _ if client.is_outdated() => Ok(Some("stop these nodes")),
        _ if client.hold().is_none() => Ok(Some("use an empty location")),
        _ => Ok(Some("restore it first")),
    }
}
