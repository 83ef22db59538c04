//! Restores a backup into a new cluster.

mod batches;
mod records;

use std::time::{Duration, Instant};

use protocol::Timestamp;
use protocol::command::ShardCommand;

use super::directory::Backup;
use super::origin::{ancestor_constant, restored_from};
use super::{BackupError, Progress, of, unusable};
use crate::client::Client;
use crate::clock;
use crate::control::backup_pages::PageRequest;
use crate::error::SubmitError;
use crate::meta::databases::DatabaseChange;
use crate::meta::{Change, Hold, HoldChange, MetaCommand, StoredConstant};
use crate::raft::ShardState;
use crate::router::shard_commands::persist;
use crate::types::ShardId;

/// How long one step may take, elections included.
const STEP: Duration = Duration::from_secs(30);

const DRILL_CLUSTER: &str = "this cluster has run a drill; restore into a new, empty cluster";

/// A restore in progress. The cluster accepts only the backup's records.
pub struct Restoration<'a> {
    client: &'a Client,
    backup: &'a Backup,
    epoch: u8,
    /// Whether all records are restored and only opening the shards remains.
    is_filled: bool,
    is_source_live: bool,
    /// The sealed constants to leave out.
    abandoned: Vec<String>,
}

/// Closes every shard of a new cluster for a restore. An interrupted restore can be resumed only
/// from the same backup; otherwise the records of two backups would mix.
///
/// # Errors
/// [`BackupError::Used`] if a key has been claimed, and [`BackupError::Begun`] if a restore from
/// another backup is unfinished.
pub async fn begin_restore<'a>(
    client: &'a Client,
    backup: &'a mut Backup,
) -> Result<Restoration<'a>, BackupError> {
    begin(client, backup, false).await
}

/// Like [`begin_restore`], but reserves no epoch and writes nothing to the backup. The cluster will
/// replay the records. It never grants a claim, because a real restore may get the same epoch.
///
/// # Errors
/// As [`begin_restore`].
pub async fn begin_drill<'a>(
    client: &'a Client,
    backup: &'a mut Backup,
) -> Result<Restoration<'a>, BackupError> {
    begin(client, backup, true).await
}

async fn begin<'a>(
    client: &'a Client,
    backup: &'a mut Backup,
    is_drill: bool,
) -> Result<Restoration<'a>, BackupError> {
    let mut states = Vec::new();
    for shard in client.shards() {
        let page =
            client.first_page(shard, &PageRequest::State, soon()).await.map_err(of(shard))?;
        states.push((shard, page.1.state));
    }
    let filling = states.iter().filter(|(_, state)| state.is_filling).count();
    let metadata = persist(soon(), |until| client.latest_metadata(until)).await;
    let metadata = metadata.map_err(of(ShardId::META))?;
    let was_drill = metadata.summary.hold == Some(Hold::Drill);
    if was_drill && !is_drill {
        return Err(unusable(&backup.dir, DRILL_CLUSTER));
    }
    // Older releases closed shards without recording the backup.
    let (theirs, ours) = (restored_from(&metadata), backup.at());
    if filling > 0 && theirs != Some(ours) {
        return Err(BackupError::Begun { theirs, ours });
    }
    let epoch = metadata.quarantine.as_ref().map_or(0, |quarantine| quarantine.epoch);
    let is_last = states.iter().all(|(_, state)| epoch > 0 && state.position.epoch == epoch);
    if is_last && was_drill == is_drill && (1..states.len()).contains(&filling) {
        // The restore was interrupted while opening the shards.
        return Ok(Restoration { is_filled: true, ..Restoration::new(client, backup, epoch) });
    }
    let used =
        |state: &ShardState| state.grants > 0 || (state.position.epoch > 0 && !state.is_filling);
    if let Some((shard, _)) = states.iter().find(|(_, state)| used(state)) {
        return Err(BackupError::Used(*shard));
    }
    let epochs = states.iter().map(|(_, state)| state.position.epoch);
    let last = epochs.fold(epoch.max(backup.last_epoch()), u8::max);
    let least = last.checked_add(1).ok_or(BackupError::Epochs)?;
    // Reserved first so that the epoch is never reused, even if this restore is abandoned.
    let (epoch, is_source_live) =
        if is_drill { (least, false) } else { backup.reserve_epoch(least).await? };
    if is_drill {
        change_hold(client, backup, HoldChange::Drill).await?;
    }
    note(client, backup, epoch).await?;
    close_shards(client, backup, epoch).await?;
    if !is_drill && metadata.summary.hold.is_some() {
        change_hold(client, backup, HoldChange::Release).await?;
    }
    Ok(Restoration { is_source_live, ..Restoration::new(client, backup, epoch) })
}

async fn change_hold(client: &Client, backup: &Backup, to: HoldChange) -> Result<(), BackupError> {
    let changed = client.change_hold(to, soon()).await.map_err(of(ShardId::META))?;
    changed.map(drop).map_err(|_| unusable(&backup.dir, DRILL_CLUSTER))
}

async fn close_shards(client: &Client, backup: &Backup, epoch: u8) -> Result<(), BackupError> {
    let known_until = backup.coverage().known_until().unwrap_or(Timestamp::ZERO);
    let time = backup.manifest.shards.values().map(|it| it.state.time).max().unwrap_or_default();
    for shard in client.shards() {
        let order = ShardCommand::Restore { epoch, known_until, time };
        let position = client.order(shard, order, soon()).await.map_err(of(shard))?;
        if position.epoch != epoch {
            return Err(BackupError::Used(shard));
        }
    }
    Ok(())
}

impl<'a> Restoration<'a> {
    fn new(client: &'a Client, backup: &'a Backup, epoch: u8) -> Self {
        Self { client, backup, epoch, is_filled: false, is_source_live: false, abandoned: vec![] }
    }

    /// Whether a cluster wrote to the backup's object store after it was downloaded.
    pub fn is_source_live(&self) -> bool {
        self.is_source_live
    }

    /// Leaves out a sealed constant whose key is lost. Records that it names are then not found.
    pub fn abandon_constant(&mut self, name: &str) {
        self.abandoned.push(name.to_owned());
    }

    /// Restores the records and opens the shards. The backup's policy must already be active.
    ///
    /// # Errors
    /// See [`BackupError`]; the cluster stays closed until a restore completes.
    pub async fn finish(self) -> Result<Progress, BackupError> {
        self.finish_with(std::future::ready(Ok(()))).await
    }

    /// Like [`Restoration::finish`], but awaits `before_opening` once all records are restored.
    ///
    /// # Errors
    /// As [`Restoration::finish`], or the error of `before_opening`.
    pub async fn finish_with<E: From<BackupError>>(
        self,
        before_opening: impl Future<Output = Result<(), E>>,
    ) -> Result<Progress, E> {
        self.restore_constants().await?;
        self.restore_annex().await?;
        self.restore_databases().await?;
        self.await_confinement().await?;
        let progress = if self.is_filled { Progress::default() } else { self.fill().await? };
        before_opening.await?;
        // Restarts the quarantine, even if an operator ended it during the restore.
        note(self.client, self.backup, self.epoch).await?;
        for shard in self.client.shards() {
            let order = ShardCommand::Open { epoch: self.epoch };
            self.client.order(shard, order, soon()).await.map_err(of(shard))?;
        }
        Ok(progress)
    }

    /// Restores the constants, on which record names may depend. The command is idempotent.
    async fn restore_constants(&self) -> Result<(), BackupError> {
        let mut constants = self.backup.manifest.constants.clone();
        if let Some(origin) = self.backup.manifest.origin {
            constants.insert(ancestor_constant(origin.cluster), [0; 32]);
        }
        if self.backup.was_quarantined() {
            constants.insert(nested_restore(self.epoch), [0; 32]);
        }
        if constants.is_empty() {
            return Ok(());
        }
        let (command, until) = (MetaCommand::SetConstants { constants, replace: true }, soon());
        loop {
            match self.client.extend(0, command.clone(), until).await {
                Ok(Ok(_)) => return Ok(()),
                _ if clock::now() < until => tokio::time::sleep(Duration::from_millis(100)).await,
                Ok(Err(_)) => {
                    let why = "upgrade every node and gateway, then restore this backup again";
                    return Err(unusable(&self.backup.dir, why));
                }
                Err(error) => return Err(of(ShardId::META)(error)),
            }
        }
    }

    /// Restores the databases that have the journals of the requests which the backup lacks.
    async fn restore_databases(&self) -> Result<(), BackupError> {
        // One that appeared later may have replaced the database in which such a request ran. The
        // very first one has replaced none.
        let known_until = self.backup.coverage().known_until();
        let mut databases = self.backup.manifest.databases.clone();
        let first = databases.values().min().copied();
        databases.retain(|_, seen_at| Some(*seen_at) <= known_until.max(first));
        if databases.is_empty() {
            return Ok(());
        }

        let command = MetaCommand::Databases(DatabaseChange::Restored(databases));
        let stored = persist(soon(), |until| self.client.extend(0, command.clone(), until)).await;
        let stored = stored.and_then(|outcome| outcome.map_err(|_| SubmitError::Lost));
        stored.map(drop).map_err(of(ShardId::META))
    }

    /// Restores the sealed constants and the audit log. The commands are idempotent.
    async fn restore_annex(&self) -> Result<(), BackupError> {
        let annex = &self.backup.manifest.annex;
        if *annex == Default::default() {
            return Ok(());
        }
        for (name, sealed) in annex.sealed.iter().filter(|it| !self.abandoned.contains(it.0)) {
            let store = |until| async move {
                let version = self.client.meta().borrow().version;
                let constant = (name.as_str(), StoredConstant::Sealed(sealed.clone()));
                // A refusal means that the metadata has just changed.
                self.client
                    .store_constant(version, constant, until)
                    .await?
                    .map_err(|_| SubmitError::Lost)
            };
            persist(soon(), store).await.map_err(of(ShardId::META))?;
        }
        super::audit_log::restore(self.client, self.backup).await
    }

    /// Waits until no shard that the installed policy confines has a replica in another region.
    async fn await_confinement(&self) -> Result<(), BackupError> {
        // A linearizable read, so that the local metadata has that policy.
        self.client.latest_metadata(soon()).await.map_err(of(ShardId::META))?;
        let mut metadata = self.client.meta();
        while !self.client.router().meta_state().is_confinement_complete() {
            if !matches!(tokio::time::timeout(STEP, metadata.changed()).await, Ok(Ok(()))) {
                let why = "the replicas of a home with survive = \"zone\" are not moving into its \
                           region; see `oncegate cluster status`, then restore again";
                return Err(unusable(&self.backup.dir, why));
            }
        }
        Ok(())
    }

    /// Waits for a new cluster to activate `version`. Older nodes could not decode the records.
    async fn require_feature(&self, version: u16) -> Result<(), BackupError> {
        let until = soon();
        while self.client.feature_version() < version {
            if clock::now() >= until {
                let why = format!(
                    "this backup needs feature version {version}; start every node of the new \
                     cluster with the current release and restore again"
                );
                return Err(unusable(&self.backup.dir, why));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

/// The name of a constant that exists if restore `epoch` used the backup of a quarantined cluster.
fn nested_restore(epoch: u8) -> String {
    format!("nested restore {epoch}")
}

impl Backup {
    /// Whether its cluster was in quarantine. It then also lacks the requests of an earlier lost
    /// cluster, whose policies it does not have.
    pub fn was_quarantined(&self) -> bool {
        self.manifest.shards.values().any(|shard| shard.state.in_quarantine)
    }
}

impl Client {
    /// Whether this cluster was restored from a backup that [was quarantined][quarantined].
    ///
    /// [quarantined]: Backup::was_quarantined
    pub fn inherits_quarantine(&self) -> bool {
        let epoch = self.with_quarantine(|quarantine, _| quarantine.epoch);
        epoch.is_some_and(|epoch| self.constant(&nested_restore(epoch)).is_some())
    }
}

/// Records the source backup in the metadata. This precedes the first record, so that a resumed
/// restore can verify its source.
async fn note(client: &Client, backup: &Backup, epoch: u8) -> Result<(), BackupError> {
    let until = soon();
    loop {
        let metadata = client.meta().borrow().clone();
        let (theirs, ours) = (restored_from(&metadata), backup.at());
        if theirs.is_some_and(|theirs| theirs != ours) {
            return Err(BackupError::Begun { theirs, ours });
        }
        let change = Change::Quarantine { epoch, backup_at: ours };
        let made = client.change(metadata.version, change, until).await;
        if let Ok(Ok(version)) = made {
            // The caller then knows every shard that the restore has added.
            return client.await_version(version, until).await.map_err(of(ShardId::META));
        }
        if clock::now() >= until {
            let error = made.err().unwrap_or(SubmitError::TimedOut);
            return Err(of(ShardId::META)(error));
        }
        // Repeating the change is harmless. After a conflict, newer metadata arrives shortly.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn soon() -> Instant {
    clock::now() + STEP
}
