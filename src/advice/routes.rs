//! Holds this process's [`Counts`] for each route.
//!
//! The metrics cannot serve for this: they give all unlisted routes one label, and under a first
//! policy most routes are unlisted. Every write comes through here, so a request finds its row by a
//! hash, without allocating. Only a new route can cause more work, if the table is full. The rest
//! is left to [`local`], which the statistics call every few seconds.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::mem::take;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, RwLock};

use foldhash::fast::RandomState;
use protocol::{Millis, Timestamp};

use super::counts::Counts;
use super::findings;
use super::sharing::Routes;
use crate::config::SettingsDigest;
use crate::request::site::{Site, SiteRef};

/// The limit of unlisted routes, which strangers can invent. The policy limits the listed ones.
pub(super) const ROWS_MAX: usize = 256;

/// A row has the counts of this period and of the one before, so they cover a day at most.
pub(super) const PERIOD: Millis = Millis::from_secs(43_200);

/// How many versions of a route's settings have counts of their own.
const VERSIONS_MAX: usize = 3;

/// Like the metrics, it belongs to the process, and outlives each policy.
static TABLE: LazyLock<RwLock<Table>> = LazyLock::new(RwLock::default);

/// Counts the requests of one route.
#[derive(Clone, Default)]
pub(crate) struct Counter(Arc<Row>);

#[derive(Default)]
struct Row {
    site: Site,
    is_listed: bool,
    /// One for each version of the route's settings, oldest first. A request may end under a
    /// version that has been replaced, so one reset at each change would not do.
    versions: Mutex<Vec<Periods>>,
}

#[derive(Default)]
struct Periods {
    settings: SettingsDigest,
    current: Counts,
    previous: Counts,
    /// The value of `current.requests` at the last reading.
    requests_read: u64,
}

#[derive(Default)]
pub(super) struct Table {
    rows: HashMap<u64, Counter, RandomState>,
    listed_rows: usize,
    /// Sums the routes that have lost their rows.
    others: Counter,
    period_began: Option<Timestamp>,
}

impl Counter {
    pub(super) fn of(site: SiteRef<'_>) -> Self {
        let found = TABLE.read().unwrap_or_else(PoisonError::into_inner).find(site);
        found.unwrap_or_else(|| TABLE.write().unwrap_or_else(PoisonError::into_inner).row(site))
    }

    /// Counts a request that has come under these `settings`.
    pub(super) fn update<T>(
        &self,
        settings: SettingsDigest,
        change: impl FnOnce(&mut Counts) -> T,
    ) -> T {
        self.update_periods(settings, |periods| change(&mut periods.current))
    }

    fn update_periods<T>(
        &self,
        settings: SettingsDigest,
        change: impl FnOnce(&mut Periods) -> T,
    ) -> T {
        // The other routes have no settings in common.
        let settings = if self.site().is_others() { SettingsDigest::UNKNOWN } else { settings };
        let mut versions = self.versions();
        if let Some(periods) = versions.iter_mut().find(|periods| periods.settings == settings) {
            return change(periods);
        }

        if versions.len() == VERSIONS_MAX {
            let replaced = versions.remove(1);
            versions[0].add(&replaced);
            versions[0].settings = SettingsDigest::REPLACED;
        }
        let mut periods = Periods { settings, ..Periods::default() };
        let result = change(&mut periods);
        versions.push(periods);
        result
    }

    pub(super) fn site(&self) -> &Site {
        &self.0.site
    }

    fn total(&self) -> Counts {
        let mut total = Counts::default();
        self.versions().iter().for_each(|periods| total.add(&periods.total()));
        total
    }

    fn versions(&self) -> MutexGuard<'_, Vec<Periods>> {
        self.0.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Periods {
    fn add(&mut self, other: &Self) {
        self.current.add(&other.current);
        self.previous.add(&other.previous);
        self.requests_read += other.requests_read;
    }

    fn total(&self) -> Counts {
        let mut total = Counts::under(self.settings);
        total.add(&self.previous);
        total.add(&self.current);
        total
    }
}

impl Table {
    fn find(&self, site: SiteRef<'_>) -> Option<Counter> {
        self.rows.get(&self.rows.hasher().hash_one(site)).cloned()
    }

    pub(super) fn row(&mut self, site: SiteRef<'_>) -> Counter {
        if let Some(counter) = self.find(site) {
            return counter;
        }
        // Every new route gets a row, because only its counts can show that it needs attention.
        if !site.is_listed() && self.rows.len() - self.listed_rows >= ROWS_MAX {
            self.evict();
        }

        let row = Row { site: site.to_site(), is_listed: site.is_listed(), ..Row::default() };
        let counter = Counter(Arc::new(row));
        self.listed_rows += usize::from(site.is_listed());
        self.rows.insert(self.rows.hasher().hash_one(site), counter.clone());
        counter
    }

    /// Sums the lowest quarter of the unlisted routes with the others.
    fn evict(&mut self) {
        let unlisted = self.rows.iter().filter(|(_, counter)| !counter.0.is_listed);
        let mut ranked = Vec::from_iter(unlisted.map(|(key, row)| (rank(row), *key)));
        ranked.sort_unstable();
        for (_, key) in ranked.into_iter().take(ROWS_MAX / 4) {
            let Some(evicted) = self.rows.remove(&key) else { continue };
            for periods in take(&mut *evicted.versions()) {
                self.others.update_periods(periods.settings, |others| others.add(&periods));
            }
        }
    }

    fn counters(&self) -> impl Iterator<Item = &Counter> {
        self.rows.values().chain([&self.others])
    }

    /// Sums the rows by site, because several spellings of a path can have the same one.
    pub(super) fn read(&self, now: Timestamp) -> Routes {
        let mut routes = Routes::new();
        for counter in self.counters() {
            for periods in counter.versions().iter_mut() {
                if periods.requests_read != periods.current.requests {
                    periods.requests_read = periods.current.requests;
                    periods.current.last_seen = now;
                }

                let total = periods.total();
                if !total.is_empty() {
                    let route = routes.entry(counter.site().clone()).or_default();
                    route.is_listed |= counter.0.is_listed;
                    route.add(&total);
                }
            }
        }
        routes
    }

    fn needs_upkeep(&self, now: Timestamp) -> bool {
        self.period_began.is_none_or(|began| now.since(began) >= PERIOD)
    }

    pub(super) fn upkeep(&mut self, now: Timestamp) {
        if now.since(*self.period_began.get_or_insert(now)) >= PERIOD {
            self.period_began = Some(now);
            for counter in self.counters() {
                counter.versions().retain_mut(|periods| {
                    periods.previous = take(&mut periods.current);
                    periods.requests_read = 0;
                    !periods.previous.is_empty()
                });
            }
            self.rows.retain(|_, counter| !counter.versions().is_empty());
            self.listed_rows = self.rows.values().filter(|counter| counter.0.is_listed).count();
        }
    }
}

/// The lowest routes are the first to be summed with the others.
fn rank(counter: &Counter) -> (bool, u64) {
    let counts = counter.total();
    (findings::has_any(counter.site(), &counts), counts.requests)
}

/// This process's counts.
pub(super) fn local(now: Timestamp) -> Routes {
    let table = TABLE.read().unwrap_or_else(PoisonError::into_inner);
    let routes = table.read(now);
    let needs_upkeep = table.needs_upkeep(now);
    drop(table);

    if needs_upkeep {
        TABLE.write().unwrap_or_else(PoisonError::into_inner).upkeep(now);
    }
    routes
}

/// This process's counts for one route.
pub(super) fn local_of(site: &Site) -> Counts {
    let table = TABLE.read().unwrap_or_else(PoisonError::into_inner);
    let mut sum = Counts::default();
    for counter in table.counters().filter(|counter| counter.site() == site) {
        sum.add(&counter.total());
    }
    sum
}
