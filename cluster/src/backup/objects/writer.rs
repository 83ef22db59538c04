//! Updates the backup in an object store, round by round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use protocol::Timestamp;

use super::cleanup::Cleanup;
use super::download::is_damage;
use super::history::History;
use super::index::{Index, Part, ShardLog};
use super::journal::Tails;
use super::location::{METADATA_TIMEOUT, is_backup_directory, obstacle_to_takeover, probe};
use super::outdated::hold_if_replaced;
use super::shard_copy::{CONCURRENT_SHARDS, Mode, PART_BYTES, Round, ShardCopy};
use super::{ObjectStore, store_failed, store_unusable};
use crate::backup::manifest::Manifest;
use crate::backup::origin::{Origin, restored_from};
use crate::backup::{BackupError, Progress, of};
use crate::client::Client;
use crate::clock;
use crate::error::SubmitError;
use crate::features::OLDEST;
use crate::runtime::memory::MemoryShare;
use crate::types::ShardId;

/// How often the index of an idle cluster is rewritten, so that it shows how recent it is.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// In one of this many rounds, a shard moves its tail from the journal into a part.
const TAIL_INTERVAL: u64 = 2;

/// How many commits the hint may fall behind. A reader lists that many deleted indexes.
const HINT_INTERVAL: u64 = 256;

/// The most unused objects that an index names, in case deletions keep failing.
const GARBAGE_MAX: usize = 4096;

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
    pub(super) number: u64,
    /// The next index.
    index: Index,
    /// What `index.metadata` holds; `None` while the store has no backup of this cluster.
    stored_metadata: Option<Manifest>,
    /// The metadata to store once every shard is as recent as the round in which it was read. By
    /// then, no part holds a record of a naming or a shard set that it lacks.
    next_metadata: Option<(u64, Manifest, Vec<ShardId>)>,
    round: u64,
    freshness: BTreeMap<ShardId, Freshness>,
    history: History<'a>,
    /// The shards whose changes this writer has read since it compared them with the backup.
    followed: BTreeSet<ShardId>,
    tails: Tails,
    cleanup: Cleanup<'a>,
    /// The index number that the store's hint holds.
    hint: u64,
    has_changed: bool,
    committed_at: Option<Instant>,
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
/// another cluster, unless this one was restored from it or from a later backup. Likewise if it has
/// ever had keys that this cluster lacks.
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
        if !client.control().metadata.await_feature(OLDEST, until).await {
            return Err(of(ShardId::META)(SubmitError::NoLeader));
        }
        let id = client.control().backup.cluster_id(until).await.map_err(of(ShardId::META))?;
        let origin = Origin::new(id, &client.meta().borrow());
        if is_backup_directory(store).await? {
            let why =
                "holds a backup directory of `oncegate cluster backup`; use an empty location";
            return Err(store_unusable(store, why));
        }
        let (number, mut index, metadata) = newest.unwrap_or_default();
        let cleanup = Cleanup::new(store, mode, &index);
        let is_ours = metadata.origin.is_some_and(|it| it.cluster == id);
        if number > 0 && !is_ours {
            if mode == Mode::Continuous {
                hold_if_replaced(client, id, &index, &metadata).await?;
            }
            if let Some(remedy) = obstacle_to_takeover(client, origin, &index).await? {
                let name = &metadata.cluster;
                let why = format!("holds a backup of another cluster named {name:?}; {remedy}");
                return Err(store_unusable(store, why));
            }
            index =
                Index { restored: index.restored, searched: index.searched, ..Index::default() };
        }
        let history = History::new(client, store, mode, is_ours.then_some(&index));
        // A writer of a stopped backup says so in every round.
        let is_stopped = history.is_stopped_in(&client.router().meta_state());
        if let Some(reason) = client.hold_reason().filter(|_| !is_stopped) {
            return Err(store_unusable(store, format!("nothing was written: {reason}")));
        }
        probe(store).await?;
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
            history,
            followed: BTreeSet::new(),
            tails: Tails::default(),
            cleanup,
            hint: Index::hint(store).await?,
            has_changed: false,
            committed_at: None,
            complete_until: None,
            bytes: 0,
            progress: Progress::default(),
        };
        writer.read_journal().await?;
        Ok(writer)
    }

    async fn read_journal(&mut self) -> Result<(), BackupError> {
        self.note_stored();
        match self.index.journal.read(self.store, &mut BTreeMap::new()).await {
            Ok(tails) => self.tails = tails,
            Err(error) if is_damage(&error) => self.copy_again(&self.index.journal.shards()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether the index that this writer builds on still exists. This costs less than a listing.
    pub(super) async fn has_its_index(&self) -> Result<bool, BackupError> {
        let exists = self.store.exists(Index::name(self.number)).await;
        Ok(exists.map_err(store_failed("read", self.store))? || self.number == 0)
    }

    /// Whether nobody else has written to the store since this writer did, given that it
    /// [has its index](Self::has_its_index).
    ///
    /// Another writer must create the next index, and indexes are deleted oldest first. While this
    /// writer's index exists, a lookup of the next one therefore shows as much as a listing, which
    /// costs over ten times more. Earlier releases delete in any order, so this still lists if the
    /// last commit, which also lists, is not recent.
    pub(super) async fn is_current(&self) -> Result<bool, BackupError> {
        if self.store.prefers_lookups() && !self.is_stale() {
            let is_replaced = self.store.exists(Index::name(self.number + 1)).await;
            return Ok(!is_replaced.map_err(store_failed("read", self.store))?);
        }

        let newest = Index::numbers_from(self.store, self.number).await?.pop_last();
        Ok(newest.unwrap_or(0) == self.number)
    }

    /// Whether the backup continues only in a new location.
    pub(super) fn is_stopped(&self) -> bool {
        self.history.is_stopped_in(&self.client.router().meta_state())
    }

    /// Whether even an idle cluster is due to rewrite its index.
    fn is_stale(&self) -> bool {
        self.committed_at.is_none_or(|at| at + IDLE_INTERVAL < clock::now())
    }

    /// Adds the changes of every shard, and sweeps up to `sweep_bytes`. Returns whether the store
    /// now has everything up to the round in which the metadata was read.
    ///
    /// # Errors
    /// The first error of any shard. If it could not be read, the others are still committed.
    /// If it lacks grants of the backup, nothing is.
    pub(super) async fn round(&mut self, sweep_bytes: u64) -> Result<bool, BackupError> {
        if self.history.compare_if_due(&self.index).await? {
            self.followed.clear();
        }
        self.history.check_not_behind().await?;

        self.round += 1;
        let (since, shards) = self.read_metadata();
        let once = self.mode == Mode::Single;
        let is_fresh = |writer: &Self, shard: &ShardId| {
            let is_swept = |log: &ShardLog| log.sweep.is_none() && !log.has_erased;
            writer.freshness.get(shard).is_some_and(|it| it.complete >= since)
                && (!once || writer.index.shards.get(&shard.0).is_some_and(is_swept))
        };
        let due = Vec::from_iter(shards.iter().filter(|it| !once || !is_fresh(self, it)).copied());
        let round = self.plan(&due, sweep_bytes);
        let copied = self.for_each_shard(round, due, ShardCopy::update).await;
        self.history.check_not_behind().await?;

        let turn = self.index.journal.oldest().filter(|_| self.round.is_multiple_of(TAIL_INTERVAL));
        let mut full = self.index.journal.overflowing(&self.tails);
        full.extend(turn);
        let full = full.into_iter().map(ShardId).collect();
        self.for_each_shard(round, full, ShardCopy::store_tail).await?;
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

    fn plan(&self, shards: &[ShardId], sweep_bytes: u64) -> Round<'a> {
        let log = |shard: ShardId| self.index.shards.get(&shard.0);
        let sweeping = shards.iter().filter(|it| log(**it).is_none_or(|log| log.sweep.is_some()));
        let concurrent = shards.len().min(CONCURRENT_SHARDS);
        Round {
            client: self.client,
            store: self.store,
            mode: self.mode,
            base: self.number,
            epoch: self.client.with_quarantine(|quarantine, _| quarantine.epoch).unwrap_or(0),
            sweep_bytes: sweep_bytes / sweeping.count().max(1) as u64,
            part_bytes: MemoryShare::BACKUP_OBJECTS.among(concurrent).cap(PART_BYTES),
            tail_memory_max: MemoryShare::BACKUP_JOURNAL.among(shards.len()).cap(u64::MAX),
        }
    }

    /// Returns the first error, after adopting the work on the other shards.
    async fn for_each_shard<F: Future<Output = Result<ShardCopy<'a>, BackupError>>>(
        &mut self,
        round: Round<'a>,
        shards: Vec<ShardId>,
        work: fn(ShardCopy<'a>) -> F,
    ) -> Result<(), BackupError> {
        let copies = Vec::from_iter(shards.into_iter().map(|shard| {
            let log = self.index.shards.get(&shard.0).cloned().unwrap_or_default();
            let mut copy = ShardCopy::new(round, shard, log, self.tails.of(shard.0));
            copy.cursor_digest = self.index.cursor_digests.get(&shard.0).copied();
            copy.is_inherited = !self.followed.contains(&shard);
            work(copy)
        }));
        let copies: Vec<_> =
            stream::iter(copies).buffer_unordered(CONCURRENT_SHARDS).collect().await;
        let mut result = Ok(());
        for copy in copies {
            match copy {
                Ok(copy) if copy.is_behind => self.history.behind = Some(copy.shard),
                Ok(copy) => self.adopt(copy),
                Err(error) => (result, self.cleanup.is_search_due) = (result.and(Err(error)), true),
            }
        }
        result
    }

    fn adopt(&mut self, copy: ShardCopy<'_>) {
        let shard = copy.shard;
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
        if !copy.stored.is_empty() {
            self.index.journal.clear(shard.0, &mut self.tails);
        }
        let has_changed = self.tails.grow(shard.0, copy.tail)
            || self.index.shards.get(&shard.0).is_none_or(|it| it.parts != copy.log.parts);
        if shard != ShardId::META {
            self.progress.records += copy.records;
            if !was_fresh && freshness.complete > 0 {
                self.progress.shards += usize::from(has_changed);
                self.progress.unchanged += usize::from(!has_changed);
            }
        }
        self.has_changed |= has_changed;
        self.cleanup.known.extend(copy.stored.iter().map(|part| part.name()));
        self.index.shards.insert(shard.0, copy.log);

        match copy.cursor_digest {
            Some(digest) => self.index.cursor_digests.insert(shard.0, digest),
            None => self.index.cursor_digests.remove(&shard.0),
        };
        if !copy.is_inherited {
            self.followed.insert(shard);
        }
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
        metadata.set_constants(&self.client.router().meta_state());
        if self.has_changed || self.is_stale() || self.stored_metadata.as_ref() != Some(&metadata) {
            // A linearizable read, so that the metadata is as recent as every copied record.
            let until = clock::now() + METADATA_TIMEOUT;
            let state = self.client.latest_metadata(until).await.map_err(of(ShardId::META))?;
            self.history.check_not_stopped(&state)?;
            metadata.set_constants(&state);
            if let Some((_, _, shards)) = &next {
                self.retain_shards(|id| shards.contains(&ShardId(id)));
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
            self.cleanup.known.insert(self.index.metadata.name());
            self.stored_metadata = Some(metadata);
        }
        (self.index.at, self.has_changed) = (self.client.cluster_time().earliest(), true);
        self.index.id = Some(self.history.backup_id);
        self.index.journal.append(self.store, self.number, &mut self.tails).await?;
        self.cleanup.known.extend(self.index.journal.objects.last().map(|part| part.name()));
        let listed = self.index.part_names();
        self.index.garbage =
            self.cleanup.known.difference(&listed).take(GARBAGE_MAX).cloned().collect();
        match Index::commit(self.index.encode(), self.store, self.number + 1).await? {
            None => return Err(store_unusable(self.store, "in use by another process")),
            Some(true) => self.cleanup.known.extend([Index::name(self.number)]),
            // The store may have been emptied since the last round.
            Some(false) => (self.cleanup.suspects_loss, self.hint) = (true, 0),
        }
        self.number += 1;
        self.history.backup_id = self.index.backup_id();
        (self.has_changed, self.committed_at) = (false, Some(clock::now()));
        Ok(())
    }

    fn note_stored(&mut self) {
        let logs = || self.index.shards.values();
        self.complete_until = logs().map(|log| Some(log.complete.as_ref()?.at)).min().flatten();
        self.bytes = logs()
            .flat_map(|log| &log.parts)
            .chain(&self.index.journal.objects)
            .map(|part| part.bytes)
            .sum();
    }

    fn retain_shards(&mut self, keeps: impl Fn(u16) -> bool) {
        for shard in Vec::from_iter(self.index.shards.keys().copied().filter(|id| !keeps(*id))) {
            self.index.shards.remove(&shard);
            self.index.cursor_digests.remove(&shard);
            self.index.journal.clear(shard, &mut self.tails);
        }
    }

    /// Starts `shards` and the metadata again. Nothing is committed until they are complete.
    fn copy_again(&mut self, shards: &[u16]) {
        tracing::warn!(location = %self.store, "backup objects are missing; copying them again");
        self.retain_shards(|shard| !shards.contains(&shard));
        (self.stored_metadata, self.next_metadata, self.complete_until) = (None, None, None);
    }

    /// Deletes objects that the stored index does not list. Returns `false` if it lists lost ones.
    async fn prune(&mut self) -> Result<bool, BackupError> {
        if self.number.abs_diff(self.hint) >= HINT_INTERVAL {
            Index::set_hint(self.store, self.number).await?;
            self.hint = self.number;
        }
        let listed = self.index.part_names();
        let lost = self.cleanup.find_lost(&listed).await?;
        if !lost.is_empty() {
            let has_lost = |parts: &[Part]| parts.iter().any(|part| lost.contains(&part.name()));
            let damaged = self.index.shards.iter().filter(|(_, log)| has_lost(&log.parts));
            let mut shards = Vec::from_iter(damaged.map(|(shard, _)| *shard));
            if has_lost(&self.index.journal.objects) {
                shards.extend(self.index.journal.shards());
            }
            self.copy_again(&shards);
            return Ok(false);
        }
        self.cleanup.search(&mut self.index, self.number).await?;
        self.cleanup.delete(&listed).await?;
        Ok(true)
    }
}
