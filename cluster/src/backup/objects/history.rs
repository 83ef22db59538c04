//! Stops a backup that has keys which its cluster lacks.
//!
//! A rolled-back cluster and the former hosts of moved nodes have the ID of the cluster that wrote
//! the backup. If they lack no grant, they copy the shards whose cursors they cannot prove. If they
//! do, the backup may be the only evidence of those keys, and they must leave it alone.
//!
//! Comparing the grants in each round is not enough, because new grants soon hide the missing ones.
//! The refusal is therefore stored, in the cluster's metadata and not in the location. There it
//! binds only the history that lacks the keys, so former hosts cannot stop the real cluster's
//! backup. A new or emptied location gets a new ID, to which no refusal applies.

use futures_util::{StreamExt, stream};

use super::index::{Index, ShardLog};
use super::location::METADATA_TIMEOUT;
use super::shard_copy::{CONCURRENT_SHARDS, Mode, read_changes};
use super::{ObjectStore, outdated, store_unusable};
use crate::backup::{BackupError, of};
use crate::client::Client;
use crate::clock;
use crate::error::SubmitError;
use crate::meta::{Evidence, MetaCommand, MetaState};
use crate::raft::ShardState;
use crate::runtime::random;
use crate::types::ShardId;

const LACKS_KEYS: &str = "has keys that this cluster lacks, so these nodes or other ones have run \
                          on older copies of their disks. Keep this backup, stop any copies, and \
                          back up to a new, empty location";

/// What a writer knows about how its cluster relates to the stored backup.
pub(super) struct History<'a> {
    client: &'a Client,
    store: &'a dyn ObjectStore,
    mode: Mode,
    /// [`Index::backup_id`] of the stored index.
    pub(super) backup_id: u64,
    /// Whether the shards were compared with the backup.
    is_compared: bool,
    /// A shard that lacks grants of the backup.
    pub(super) behind: Option<ShardId>,
}

impl<'a> History<'a> {
    /// `stored` is this cluster's backup in `store`, if that has one.
    pub(super) fn new(
        client: &'a Client,
        store: &'a dyn ObjectStore,
        mode: Mode,
        stored: Option<&Index>,
    ) -> Self {
        Self {
            client,
            store,
            mode,
            backup_id: stored.map_or_else(random::draw, Index::backup_id),
            is_compared: false,
            behind: None,
        }
    }

    /// Compares all shards with the backup before the first copy. Returns whether it did. Later
    /// rounds compare each shard as they read it.
    pub(super) async fn compare_if_due(&mut self, index: &Index) -> Result<bool, BackupError> {
        self.check_not_stopped(&self.client.router().meta_state())?;
        if self.is_compared {
            return Ok(false);
        }

        self.behind = match self.find_unknown_shard(index).await? {
            None => self.find_shard_behind(index).await,
            unknown => unknown,
        };
        self.is_compared = true;
        Ok(true)
    }

    /// Finds a shard with keys that was added in the part of the history which this cluster lacks.
    async fn find_unknown_shard(&self, index: &Index) -> Result<Option<ShardId>, BackupError> {
        let find = |metadata: &MetaState| {
            let epoch = restore_epoch(metadata);
            let mut unknown = index.shards.range(metadata.shards.len() as u16..ShardId::META.0);
            let found = unknown.find(|(_, log)| log.states(epoch).any(|state| state.grants > 0));
            found.map(|(shard, _)| ShardId(*shard))
        };
        if find(&self.client.router().meta_state()).is_none() {
            return Ok(None);
        }

        let latest = self.client.latest_metadata(clock::now() + METADATA_TIMEOUT).await;
        Ok(find(&*latest.map_err(of(ShardId::META))?))
    }

    /// Skips the shards that are unavailable, so that they do not hold the others' changes back.
    async fn find_shard_behind(&self, index: &Index) -> Option<ShardId> {
        let client = self.client;
        let epoch = restore_epoch(&client.router().meta_state());
        let logs = client.shards().filter_map(|shard| Some((shard, index.shards.get(&shard.0)?)));
        let checks = Vec::from_iter(logs.map(|(shard, log)| async move {
            let (page, _) = read_changes(client, shard, None, None).await.ok()?;
            log.is_ahead_of(page.state?.0, epoch).then_some(shard)
        }));

        let checks = stream::iter(checks).buffer_unordered(CONCURRENT_SHARDS);
        checks.collect::<Vec<_>>().await.into_iter().flatten().min()
    }

    /// Fails if a shard is behind the backup, and makes that refusal last.
    pub(super) async fn check_not_behind(&self) -> Result<(), BackupError> {
        let Some(shard) = self.behind else { return Ok(()) };

        tracing::error!(shard = shard.0, location = %self.store, "the backup {LACKS_KEYS}");
        self.store_refusal().await.map_err(of(ShardId::META))?;
        Err(self.stopped())
    }

    /// Only the location that the nodes are configured with holds the cluster.
    async fn store_refusal(&self) -> Result<(), SubmitError> {
        if self.mode == Mode::Continuous
            && outdated::hold(self.client, Evidence::LaterGrants, self.backup_id).await?
        {
            return Ok(());
        }
        let until = clock::now() + METADATA_TIMEOUT;
        let stored = self.client.extend(0, MetaCommand::StopBackup(self.backup_id), until).await?;
        self.client.await_version(stored.map_err(|_| SubmitError::Lost)?, until).await
    }

    /// Fails if `metadata` has a refusal of this backup.
    pub(super) fn check_not_stopped(&self, metadata: &MetaState) -> Result<(), BackupError> {
        if self.is_stopped_in(metadata) { Err(self.stopped()) } else { Ok(()) }
    }

    pub(super) fn is_stopped_in(&self, metadata: &MetaState) -> bool {
        metadata.summary.stopped_backups.contains(&self.backup_id)
    }

    fn stopped(&self) -> BackupError {
        store_unusable(self.store, format!("the backup has stopped: it {LACKS_KEYS}"))
    }
}

impl Index {
    /// Before feature version 16, an index has no ID. Its time serves as one, because that no
    /// longer changes once the backup has stopped.
    pub(super) fn backup_id(&self) -> u64 {
        self.id.unwrap_or(self.at.as_millis())
    }
}

impl ShardLog {
    /// Whether the parts have grants that a shard in this `state` lacks, in a cluster whose last
    /// restore began `epoch`. A later epoch counts, because it began with restored keys.
    pub(super) fn is_ahead_of(&self, state: ShardState, epoch: u8) -> bool {
        let last_fence = |state: ShardState| (state.position.epoch, state.grants);
        self.states(epoch).any(|stored| last_fence(stored) > last_fence(state))
    }

    /// The stored states, apart from those that the restore of `epoch` has replaced.
    fn states(&self, epoch: u8) -> impl Iterator<Item = ShardState> {
        // After a gap, only the sweep's checkpoint advances.
        let sweep = self.sweep.iter().map(|sweep| &sweep.complete);
        let states = self.complete.iter().chain(sweep).map(|checkpoint| checkpoint.state);
        states.filter(move |state| state.position.epoch >= epoch)
    }
}

fn restore_epoch(metadata: &MetaState) -> u8 {
    metadata.quarantine.as_ref().map_or(0, |quarantine| quarantine.epoch)
}
