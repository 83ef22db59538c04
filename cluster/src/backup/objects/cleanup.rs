//! Deletes the objects that no index needs, and notices lost ones.
//!
//! A bucket with versioning keeps a marker for every deleted object, and a listing walks the
//! markers in its range. The backup therefore depends only on listings of recent names.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;

use super::index::{Index, PARTS, Part};
use super::shard_copy::Mode;
use super::{ObjectStore, store_failed};
use crate::backup::BackupError;
use crate::clock;

/// After how many commits the recent names are searched for the objects of failed rounds, and how
/// far searches overlap, for the late uploads of a former writer.
const SEARCH_INTERVAL: u64 = 256;
const SEARCH_OVERLAP: u64 = 32;

/// After how many commits a search tries all names, and how long it may take.
const FULL_SEARCH_INTERVAL: u64 = 1 << 15;
const FULL_SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

/// The pause between passes that check that each listed object exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const CHECKS_PER_ROUND: usize = 2;

const DELETES_PER_ROUND: usize = 256;
const CONCURRENT_REQUESTS: usize = 16;

/// Indexes are deleted one by one, and a backlog of them must not delay the next round.
const INDEX_DELETES_MAX: Duration = Duration::from_secs(1);

pub(super) struct Cleanup<'a> {
    store: &'a dyn ObjectStore,
    mode: Mode,
    /// The objects that are deleted once no index lists them.
    pub(super) known: BTreeSet<String>,
    /// Whether an upload may have left an object that is not known.
    pub(super) is_search_due: bool,
    /// Whether every listed object must be checked at once.
    pub(super) suspects_loss: bool,
    unchecked: Vec<String>,
    next_check: Instant,
}

impl<'a> Cleanup<'a> {
    /// Continues the cleanup of the writer of `index`.
    pub(super) fn new(store: &'a dyn ObjectStore, mode: Mode, index: &Index) -> Self {
        Self {
            store,
            mode,
            known: &index.part_names() | &index.garbage,
            is_search_due: true,
            suspects_loss: mode == Mode::Single,
            unchecked: Vec::new(),
            next_check: clock::now(),
        }
    }

    /// Finds the objects of failed rounds. `index` is stored as `number`.
    pub(super) async fn search(
        &mut self,
        index: &mut Index,
        number: u64,
    ) -> Result<(), BackupError> {
        let searched = number.saturating_sub(SEARCH_OVERLAP);
        if !self.is_search_due && searched < index.searched + SEARCH_INTERVAL {
            return Ok(());
        }
        let from = index.searched.max(searched.saturating_sub(2 * SEARCH_INTERVAL));
        self.search_from(from, number).await?;
        if from > index.searched || from / FULL_SEARCH_INTERVAL < searched / FULL_SEARCH_INTERVAL {
            let result = timeout(FULL_SEARCH_TIMEOUT, self.search_from(0, number)).await;
            tracing::debug!(?result, "searched the whole backup location for unused objects");
        }
        (index.searched, self.is_search_due) = (searched, false);
        Ok(())
    }

    async fn search_from(&mut self, from: u64, number: u64) -> Result<(), BackupError> {
        let names = self.store.list_after(PARTS, format!("{PARTS}/{from:020}")).await;
        let names = names.map_err(store_failed("list", self.store))?;
        // A writer that started from an older index can no longer commit.
        let is_old = |name: &String| Part::base_of(name).is_some_and(|it| it < number);
        self.known.extend(names.into_iter().filter(is_old));
        let indexes = Index::numbers_from(self.store, from).await?;
        self.known.extend(indexes.range(..number).copied().map(Index::name));
        Ok(())
    }

    /// Checks some of the `listed` objects, or all of them if one is lost. Returns the lost ones.
    pub(super) async fn find_lost(
        &mut self,
        listed: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, BackupError> {
        if !self.suspects_loss {
            if self.unchecked.is_empty() && self.next_check <= clock::now() {
                self.unchecked.extend(listed.iter().cloned());
                self.next_check = clock::now() + CHECK_INTERVAL;
            }
            let next = std::iter::from_fn(|| self.unchecked.pop());
            let next = next.filter(|name| listed.contains(name)).take(CHECKS_PER_ROUND).collect();
            if self.missing(&next).await?.is_empty() {
                return Ok(BTreeSet::new());
            }
        }
        let lost = self.missing(listed).await;
        self.suspects_loss = lost.is_err();
        lost
    }

    async fn missing(&self, names: &BTreeSet<String>) -> Result<BTreeSet<String>, BackupError> {
        let store = self.store;
        let checks = Vec::from_iter(names.iter().map(|name| async move {
            store.exists(name.clone()).await.map(|exists| (!exists).then(|| name.clone()))
        }));
        let checks = stream::iter(checks).buffer_unordered(CONCURRENT_REQUESTS);
        let missing: Vec<_> = checks.try_collect().await.map_err(store_failed("read", store))?;
        Ok(missing.into_iter().flatten().collect())
    }

    /// Deletes known objects that are not `listed` by the stored index.
    pub(super) async fn delete(&mut self, listed: &BTreeSet<String>) -> Result<(), BackupError> {
        let store = self.store;
        let limit = if self.mode == Mode::Single { usize::MAX } else { DELETES_PER_ROUND };
        let unlisted = self.known.difference(listed).take(limit).cloned();
        let (parts, indexes): (Vec<_>, Vec<_>) = unlisted.partition(|name| name.starts_with(PARTS));
        let delete = |name: String| async move { store.delete(name.clone()).await.map(|()| name) };

        let deletes = Vec::from_iter(parts.into_iter().map(delete));
        let mut deletes = stream::iter(deletes).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some(deleted) = deletes.next().await {
            self.known.remove(&deleted.map_err(store_failed("delete from", store))?);
        }

        // A gap after an old index would tell its idle writer that nobody has written since.
        let end = clock::now() + INDEX_DELETES_MAX;
        for name in indexes {
            self.known.remove(&delete(name).await.map_err(store_failed("delete from", store))?);
            if self.mode == Mode::Continuous && clock::now() >= end {
                break;
            }
        }
        Ok(())
    }
}
