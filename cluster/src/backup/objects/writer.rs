//! Updates the backup in an object store, round by round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use protocol::Timestamp;

use super::index::{Index, PARTS, Part, ShardLog};
use super::shard_copy::{Mode, Round, ShardCopy};
use super::{ObjectStore, store_failed, store_unusable};
use crate::backup::manifest::{FILE, Manifest};
use crate::backup::origin::{Origin, restored_from};
use crate::backup::{BackupError, Progress, of};
use crate::client::Client;
use crate::clock;
use crate::features::LEADER_QUERIES;
use crate::types::ShardId;

const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the index of an idle cluster is rewritten, so that it shows how recent it is.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// How often the store is searched for lost parts, and for those of failed rounds.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(3600);

const CONCURRENT_SHARDS: usize = 8;
const CONCURRENT_DELETES: usize = 16;
const DELETES_PER_ROUND: usize = 256;

/// The length of a round of [`upload`], and how long it lets rounds fail.
const UPLOAD_ROUND: Duration = Duration::from_millis(500);
const UPLOAD_FAILING_MAX: Duration = Duration::from_secs(15);

/// The round in which each shard's parts, and those of its sweep, last had every change.
#[derive(Clone, Copy, Default)]
struct Freshness {
    complete: u64,
    sweep: u64,
}

pub(super) struct Writer<'a> {
    client: &'a Client,
    store: &'a dyn ObjectStore,
    origin: Origin,
    cluster: String,
    mode: Mode,
    /// The number of the newest index, or 0.
    number: u64,
    /// The next index.
    index: Index,
    /// What `index.metadata` holds; `None` while the store has no backup of this cluster.
    stored_metadata: Option<Manifest>,
    /// The metadata to store once every shard is as recent as the round in which it was read. By
    /// then, no part holds a record of a naming or a shard set that it lacks.
    next_metadata: Option<(u64, Manifest, Vec<ShardId>)>,
    round: u64,
    freshness: BTreeMap<ShardId, Freshness>,
    /// The objects that are deleted once no index lists them.
    known: BTreeSet<String>,
    has_changed: bool,
    committed_at: Option<Instant>,
    searched_at: Option<Instant>,
    /// The time up to which the stored backup is complete, and its size.
    pub(super) complete_until: Option<Timestamp>,
    pub(super) bytes: u64,
    pub(super) progress: Progress,
}

/// Backs up the cluster named `cluster` into `store`, throttled to `pace` bytes per second. Copies
/// what has changed since the store's last backup if the nodes know that, and otherwise every shard
/// that has changed. Returns the counts and the ID of the cluster.
///
/// # Errors
/// See [`BackupError`]; the previous backup stays intact. [`BackupError::Unusable`] if it is of
/// another cluster, unless this one was restored from it or from a later backup.
pub async fn upload(
    client: &Client,
    cluster: &str,
    store: &dyn ObjectStore,
    pace: u64,
) -> Result<(Progress, String), BackupError> {
    let mut writer = Writer::open(client, cluster, store, Mode::Single).await?;
    let (mut good_at, bytes) = (clock::now(), (pace as f64 * UPLOAD_ROUND.as_secs_f64()) as u64);
    loop {
        let started = clock::now();
        match writer.round(bytes).await {
            Ok(true) => return Ok((writer.progress, writer.origin.hex())),
            Ok(false) => good_at = clock::now(),
            Err(BackupError::Shard { .. }) if clock::now() < good_at + UPLOAD_FAILING_MAX => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep_until((started + UPLOAD_ROUND).into()).await;
    }
}

/// Protects another cluster's backup, which may be all that is left of it.
async fn obstacle_to_takeover(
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
        _ => Ok(Some("restore it first, or use an empty location")),
    }
}

impl<'a> Writer<'a> {
    /// Reads the store's backup, if it has one.
    pub(super) async fn open(
        client: &'a Client,
        cluster: &str,
        store: &'a dyn ObjectStore,
        mode: Mode,
    ) -> Result<Self, BackupError> {
        let newest = Index::newest(store).await?;
        let until = clock::now() + METADATA_TIMEOUT;
        if !client.control().metadata.await_feature(LEADER_QUERIES, until).await {
            return Err(store_unusable(store, "upgrade every node and gateway to back up here"));
        }
        let id = client.control().backup.cluster_id(until).await.map_err(of(ShardId::META))?;
        let origin = Origin::new(id, &client.meta().borrow());
        if store.list("").await.map_err(store_failed("list", store))?.iter().any(|it| it == FILE) {
            let why =
                "holds a backup directory of `oncegate cluster backup`; use an empty location";
            return Err(store_unusable(store, why));
        }
        let (number, mut index, metadata) = newest.unwrap_or_default();
        let (known, is_ours) =
            (index.part_names(), metadata.origin.is_some_and(|it| it.cluster == id));
        if number > 0 && !is_ours {
            if let Some(remedy) = obstacle_to_takeover(client, origin, &index).await? {
                let name = &metadata.cluster;
                let why = format!("holds a backup of another cluster named {name:?}; {remedy}");
                return Err(store_unusable(store, why));
            }
            index = Index { restored: index.restored, ..Index::default() };
        }
        let mut writer = Self {
            client,
            store,
            origin,
            cluster: cluster.to_owned(),
            mode,
            number,
            index,
            stored_metadata: is_ours.then_some(metadata),
            next_metadata: None,
            round: 0,
            freshness: BTreeMap::new(),
            known,
            has_changed: false,
            committed_at: None,
            searched_at: None,
            complete_until: None,
            bytes: 0,
            progress: Progress::default(),
        };
        writer.note_stored();
        Ok(writer)
    }

    /// Whether nobody else has written to the store since this writer did.
    pub(super) async fn is_current(&self) -> Result<bool, BackupError> {
        Ok(Index::numbers(self.store).await?.pop_last().unwrap_or(0) == self.number)
    }

    /// Adds the changes of every shard, and sweeps up to `sweep_bytes`. Returns whether the store
    /// now has everything up to the round in which the metadata was read.
    ///
    /// # Errors
    /// The first error of any shard. The other shards are still committed.
    pub(super) async fn round(&mut self, sweep_bytes: u64) -> Result<bool, BackupError> {
        self.round += 1;
        let (since, shards) = self.read_metadata();
        let once = self.mode == Mode::Single;
        let is_fresh = |writer: &Self, shard: &ShardId| {
            let is_swept = |log: &ShardLog| log.sweep.is_none() && !log.has_erased;
            writer.freshness.get(shard).is_some_and(|it| it.complete >= since)
                && (!once || writer.index.shards.get(&shard.0).is_some_and(is_swept))
        };
        let due = Vec::from_iter(shards.iter().filter(|it| !once || !is_fresh(self, it)).copied());
        let copied = self.copy(due, sweep_bytes).await;
        let is_fresh = shards.iter().all(|shard| is_fresh(self, shard));
        let is_committed = self.commit(is_fresh).await?;
        copied.map(|()| is_fresh && is_committed)
    }

    /// Returns the round in which the next metadata was read, and the groups that it needs.
    fn read_metadata(&mut self) -> (u64, Vec<ShardId>) {
        let state = self.client.router().meta_state();
        let shards = Vec::from_iter(self.client.shards().chain([ShardId::META]));
        match &self.next_metadata {
            Some((round, next, ids)) if *ids == shards && next.naming() == state.naming() => {
                return (*round, shards);
            }
            _ => {}
        }
        self.origin.restored_from = restored_from(&state);
        let mut next = Manifest {
            cluster: self.cluster.clone(),
            shard_count: shards.len() as u16 - 1,
            policy: state.policy.clone(),
            namings: state.namings.clone(),
            origin: Some(self.origin),
            ..Manifest::default()
        };
        next.set_sets(state.changed_sets());
        self.next_metadata = Some((self.round, next, shards.clone()));
        (self.round, shards)
    }

    async fn copy(&mut self, shards: Vec<ShardId>, sweep_bytes: u64) -> Result<(), BackupError> {
        let log = |shard: ShardId| self.index.shards.get(&shard.0);
        let sweeping = shards.iter().filter(|it| log(**it).is_none_or(|log| log.sweep.is_some()));
        let round = Round {
            client: self.client,
            store: self.store,
            mode: self.mode,
            base: self.number,
            epoch: self.client.with_quarantine(|quarantine, _| quarantine.epoch).unwrap_or(0),
            sweep_bytes: sweep_bytes / sweeping.count().max(1) as u64,
        };
        let copies = Vec::from_iter(shards.into_iter().map(|shard| {
            let log = log(shard).cloned().unwrap_or_default();
            async move { (shard, ShardCopy::run(round, shard, log).await) }
        }));
        let copies: Vec<_> =
            stream::iter(copies).buffer_unordered(CONCURRENT_SHARDS).collect().await;
        let mut result = Ok(());
        for (shard, copy) in copies {
            match copy {
                Ok(copy) => self.adopt(shard, copy),
                Err(error) => (result, self.searched_at) = (result.and(Err(error)), None),
            }
        }
        result
    }

    fn adopt(&mut self, shard: ShardId, copy: ShardCopy<'_>) {
        let freshness = self.freshness.entry(shard).or_default();
        let was_fresh = freshness.complete > 0;
        if copy.is_sweep_current {
            freshness.sweep = self.round;
        }
        if copy.has_swept {
            freshness.complete = freshness.complete.max(freshness.sweep);
        }
        if copy.is_current {
            freshness.complete = self.round;
        }
        let has_changed =
            self.index.shards.get(&shard.0).is_none_or(|it| it.parts != copy.log.parts);
        if shard != ShardId::META {
            self.progress.records += copy.records;
            if !was_fresh && freshness.complete > 0 {
                self.progress.shards += usize::from(has_changed);
                self.progress.unchanged += usize::from(!has_changed);
            }
        }
        self.has_changed |= has_changed;
        self.known.extend(copy.stored.iter().map(|part| part.name()));
        self.index.shards.insert(shard.0, copy.log);
    }

    /// Stores the index, with the next metadata if the shards are `fresh` enough for it. Returns
    /// whether the store is up to date.
    async fn commit(&mut self, is_fresh: bool) -> Result<bool, BackupError> {
        let next = self.next_metadata.take_if(|_| is_fresh);
        let Some(mut metadata) =
            next.as_ref().map(|it| it.1.clone()).or_else(|| self.stored_metadata.clone())
        else {
            return Ok(false);
        };
        let is_stale = self.committed_at.is_none_or(|at| at + IDLE_INTERVAL < clock::now());
        metadata.set_constants(&self.client.router().meta_state());
        if self.has_changed || is_stale || self.stored_metadata.as_ref() != Some(&metadata) {
            // A linearizable read, so that the metadata is as recent as every copied record.
            let until = clock::now() + METADATA_TIMEOUT;
            let state = self.client.latest_metadata(until).await.map_err(of(ShardId::META))?;
            metadata.set_constants(&state);
            if let Some((_, _, shards)) = &next {
                self.index.shards.retain(|id, _| shards.contains(&ShardId(*id)));
            }
            let epoch = state.quarantine.as_ref().map_or(0, |it| it.epoch);
            let is_outdated = state.naming() != metadata.naming()
                || metadata.origin.and_then(|it| it.restored_from) != restored_from(&state);
            if !self.index.is_complete(epoch) || state.renaming.is_some() || is_outdated {
                return Ok(false);
            }
            self.store_index(metadata).await?;
        }
        self.note_stored();
        self.prune().await
    }

    async fn store_index(&mut self, metadata: Manifest) -> Result<(), BackupError> {
        if self.stored_metadata.as_ref() != Some(&metadata) {
            self.index.metadata = Part::put(self.store, self.number, metadata.encode()).await?;
            self.known.insert(self.index.metadata.name());
            self.stored_metadata = Some(metadata);
        }
        (self.index.at, self.has_changed) = (self.client.cluster_time().earliest(), true);
        let older = self.index.commit(self.store, self.number + 1).await?;
        let older = older.ok_or_else(|| store_unusable(self.store, "in use by another process"))?;
        if !older.contains(&self.number) {
            // The store may have been emptied during this round.
            self.searched_at = None;
        }
        self.known.extend(older.into_iter().map(Index::name));
        self.number += 1;
        (self.has_changed, self.committed_at) = (false, Some(clock::now()));
        Ok(())
    }

    fn note_stored(&mut self) {
        let logs = || self.index.shards.values();
        self.complete_until = logs().map(|log| Some(log.complete.as_ref()?.at)).min().flatten();
        self.bytes = logs().flat_map(|log| &log.parts).map(|part| part.bytes).sum();
    }

    /// Starts again whatever has a part that is not among `stored`. Returns whether nothing has.
    fn forget_lost_parts(&mut self, stored: &BTreeSet<String>) -> bool {
        if self.index.part_names().is_subset(stored) {
            return true;
        }
        let has_all = |log: &ShardLog| log.parts.iter().all(|part| stored.contains(&part.name()));
        self.index.shards.retain(|_, log| has_all(log));
        (self.stored_metadata, self.next_metadata, self.complete_until) = (None, None, None);
        false
    }

    /// Deletes objects that the stored index does not list. Returns `false` if it lists lost ones.
    async fn prune(&mut self) -> Result<bool, BackupError> {
        let store = self.store;
        if self.searched_at.is_none_or(|at| at + ORPHAN_INTERVAL < clock::now()) {
            // A writer that started from an older index can no longer commit.
            let is_old = |name: &String| Part::base_of(name).is_some_and(|it| it < self.number);
            let names = store.list(PARTS).await.map_err(store_failed("list", store))?;
            let names = BTreeSet::from_iter(names.into_iter().filter(is_old));
            self.searched_at = Some(clock::now());
            let is_intact = self.forget_lost_parts(&names);
            self.known.extend(names);
            if !is_intact {
                tracing::warn!(location = %store, "backup objects are missing; copying them again");
                return Ok(false);
            }
        }
        let listed = self.index.part_names();
        let limit = if self.mode == Mode::Single { usize::MAX } else { DELETES_PER_ROUND };
        let unlisted = Vec::from_iter(self.known.difference(&listed).take(limit).cloned());
        let deletes = Vec::from_iter(
            unlisted
                .into_iter()
                .map(|name| async move { store.delete(name.clone()).await.map(|()| name) }),
        );
        let mut deletes = stream::iter(deletes).buffer_unordered(CONCURRENT_DELETES);
        while let Some(deleted) = deletes.next().await {
            self.known.remove(&deleted.map_err(store_failed("delete from", store))?);
        }
        Ok(true)
    }
}
