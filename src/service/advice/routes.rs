//! Holds this process's [`Counts`] for each route.
//!
//! The metrics cannot serve for this: they give all unlisted routes one label, and under a first
//! policy most routes are unlisted. Every write comes through here, so a request finds its row by a
//! hash, without allocating or reading a clock. All other work is left to [`local`], which the
//! statistics call every few seconds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::mem::take;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, RwLock};

use cluster::stats::Values;
use foldhash::fast::RandomState;
use protocol::{Millis, Timestamp};

use super::counts::Counts;
use super::findings;
use super::site::{Site, SiteRef};

/// Listed routes and unlisted ones each have this limit, because strangers can invent the latter.
pub(super) const ROWS_MAX: usize = 256;

/// A row has the counts of this period and of the one before, so they cover a day at most.
pub(super) const PERIOD: Millis = Millis::from_secs(43_200);

/// The reports of all processes share 4 MiB, and one that does not fit is dropped as a whole.
pub(super) const REPORT_BYTES_MAX: usize = 24 << 10;

/// Starts a name in a report. The rest is a site and its counts in JSON.
const REPORTED: &str = "route:";

/// Like the metrics, it belongs to the process, and outlives each policy.
static TABLE: LazyLock<RwLock<Table>> = LazyLock::new(RwLock::default);

pub(super) type Routes = BTreeMap<Site, Counts>;

/// Counts the requests of one route.
#[derive(Clone, Default)]
pub(crate) struct Counter(Arc<Row>);

#[derive(Default)]
struct Row {
    site: Site,
    is_listed: bool,
    periods: Mutex<Periods>,
}

#[derive(Default)]
struct Periods {
    current: Counts,
    previous: Counts,
    /// The value of `current.requests` at the last reading.
    requests_read: u64,
}

#[derive(Default)]
pub(super) struct Table {
    rows: HashMap<u64, Counter, RandomState>,
    listed_rows: usize,
    /// Sums the routes for which there is no row.
    others: Counter,
    period_began: Option<Timestamp>,
}

impl Counter {
    pub(super) fn of(site: SiteRef<'_>) -> Self {
        let found = TABLE.read().unwrap_or_else(PoisonError::into_inner).find(site);
        found.unwrap_or_else(|| TABLE.write().unwrap_or_else(PoisonError::into_inner).row(site))
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Counts) -> T) -> T {
        change(&mut self.periods().current)
    }

    pub(super) fn site(&self) -> &Site {
        &self.0.site
    }

    fn total(&self) -> Counts {
        let periods = self.periods();
        let mut total = periods.previous.clone();
        total.add(&periods.current);
        total
    }

    fn periods(&self) -> MutexGuard<'_, Periods> {
        self.0.periods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// `None` if the site should get a new row.
    fn find(&self, site: SiteRef<'_>) -> Option<Counter> {
        let own = self.rows.get(&self.rows.hasher().hash_one(site));
        own.or_else(|| self.is_full(site.is_listed()).then_some(&self.others)).cloned()
    }

    pub(super) fn row(&mut self, site: SiteRef<'_>) -> Counter {
        if let Some(counter) = self.find(site) {
            return counter;
        }
        let row = Row { site: site.to_site(), is_listed: site.is_listed(), ..Row::default() };
        let counter = Counter(Arc::new(row));
        self.listed_rows += usize::from(site.is_listed());
        self.rows.insert(self.rows.hasher().hash_one(site), counter.clone());
        counter
    }

    fn is_full(&self, is_listed: bool) -> bool {
        let rows = if is_listed { self.listed_rows } else { self.rows.len() - self.listed_rows };
        rows >= ROWS_MAX
    }

    fn counters(&self) -> impl Iterator<Item = &Counter> {
        self.rows.values().chain([&self.others])
    }

    /// Sums the rows by site, because several spellings of a path can have the same one.
    pub(super) fn read(&self, now: Timestamp) -> Routes {
        let mut routes = Routes::new();
        for counter in self.counters() {
            let mut periods = counter.periods();
            if periods.requests_read != periods.current.requests {
                periods.requests_read = periods.current.requests;
                periods.current.last_seen = now;
            }
            drop(periods);

            let total = counter.total();
            if total != Counts::default() {
                routes.entry(counter.site().clone()).or_default().add(&total);
            }
        }
        routes
    }

    fn needs_upkeep(&self, now: Timestamp) -> bool {
        self.period_began.is_none_or(|began| now.since(began) >= PERIOD) || self.is_full(false)
    }

    pub(super) fn upkeep(&mut self, now: Timestamp) {
        if now.since(*self.period_began.get_or_insert(now)) >= PERIOD {
            self.period_began = Some(now);
            for counter in self.counters() {
                let mut periods = counter.periods();
                *periods = Periods { previous: take(&mut periods.current), ..Periods::default() };
            }
            self.rows.retain(|_, counter| counter.total() != Counts::default());
            self.listed_rows = self.rows.values().filter(|counter| counter.0.is_listed).count();
        }

        // Otherwise a scanner's paths would keep a real route from ever getting a row.
        if self.is_full(false) {
            let unlisted = self.rows.iter().filter(|(_, counter)| !counter.0.is_listed);
            let mut ranked = Vec::from_iter(unlisted.map(|(key, row)| (rank(&row.total()), *key)));
            ranked.sort_unstable();
            for (_, key) in ranked.into_iter().take(ROWS_MAX / 4) {
                let Some(evicted) = self.rows.remove(&key) else { continue };
                let evicted = take(&mut *evicted.periods());
                let mut others = self.others.periods();
                others.current.add(&evicted.current);
                others.previous.add(&evicted.previous);
            }
        }
    }
}

/// The lowest routes are the first to be summed with the others.
fn rank(counts: &Counts) -> (bool, u64) {
    (!findings::of(counts, None).is_empty(), counts.requests)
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

/// The values to add to the process's report. Earlier releases ignore them.
pub(super) fn to_values(routes: &Routes) -> Values {
    let encode = |site: &Site, counts: &Counts| {
        format!("{REPORTED}{}", serde_json::to_string(&(site, counts)).unwrap_or_default())
    };
    let mut ranked = Vec::from_iter(routes);
    ranked.sort_by_cached_key(|(_, counts)| Reverse(rank(counts)));

    let mut values = Values::new();
    let mut bytes = 0;
    let mut others = Counts::default();
    for (site, counts) in ranked {
        let name = encode(site, counts);
        if site.is_others() || bytes + name.len() > REPORT_BYTES_MAX {
            others.add(counts);
        } else {
            bytes += name.len();
            values.insert(name, 1);
        }
    }

    // Even without requests, this row shows that the process counts them.
    values.insert(encode(&Site::default(), &others), 1);
    values
}

/// Adds the report of a process, and says whether its release counts by route.
pub(super) fn merge(routes: &mut Routes, values: &Values) -> bool {
    let mut has_counts = false;
    for json in values.keys().filter_map(|name| name.strip_prefix(REPORTED)) {
        let Ok((site, counts)) = serde_json::from_str::<(Site, Counts)>(json) else { continue };
        has_counts = true;
        if counts != Counts::default() {
            routes.entry(site).or_default().add(&counts);
        }
    }
    has_counts
}
