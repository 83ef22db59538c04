//! Counts this process's symptoms by route, and sums the counts of a cluster.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use cluster::stats::Values;
use cluster::{Clock, SystemClock};
use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Entry, Site, Subject, Symptom, catalogue, conditions};
use crate::config::Policy;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::logs::POLICY_ADVICE;

/// Each kind of symptom has its own limit, so that those which any stranger can cause do not
/// displace the others. It also keeps the reports small.
pub(super) const ROUTES_PER_KIND: usize = 16;

/// A symptom is forgotten once it has not been seen for this long.
const RETENTION: Millis = Millis::from_secs(86_400);

/// How often a lasting symptom is logged.
const LOG_INTERVAL: Millis = Millis::from_secs(600);

/// Starts a name in a report. The rest is a symptom in JSON, and the value is its count.
const REPORTED: &str = "advice:";

/// Like the metrics, it belongs to the process, and outlives each policy.
static LEDGER: Mutex<Ledger> = Mutex::new(Ledger(BTreeMap::new()));

static PRINTER: OnceLock<fn(&Advice)> = OnceLock::new();

/// How often a symptom was seen on one route.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    #[serde(skip)]
    pub(crate) count: u64,
    pub(crate) last_seen: Timestamp,
    /// The highest value, in the unit of its [`Symptom`].
    pub(crate) measure: u64,
    /// The name of a field that the cure can use.
    pub(super) field: Option<String>,
    #[serde(skip)]
    logged_at: Timestamp,
}

/// A symptom that the policy has not cured, and its entry in the catalogue.
pub(crate) struct Advice {
    pub(crate) site: Site,
    pub(crate) symptom: Symptom,
    pub(crate) tally: Tally,
    pub(crate) entry: Entry,
}

#[derive(Clone, Default)]
pub(crate) struct Ledger(BTreeMap<(Site, Symptom), Tally>);

impl Ledger {
    /// A copy of this process's ledger.
    pub(crate) fn local() -> Self {
        let mut ledger = lock();
        ledger.expire(SystemClock.wall());
        ledger.clone()
    }

    /// Counts a symptom, and returns its tally if it is time to log it.
    pub(super) fn count(
        &mut self,
        key: (Site, Symptom),
        measure: u64,
        now: Timestamp,
    ) -> Option<&mut Tally> {
        static CROWDED: LogLimit = LogLimit::new();

        let is_crowded = !self.0.contains_key(&key) && self.evict_for(&key.1);
        let tally = self.0.entry(key).or_default();
        // The earlier advice may have named too small a value.
        let has_doubled = measure / 2 > tally.measure;
        tally.count += 1;
        tally.last_seen = now;
        tally.measure = tally.measure.max(measure);

        if !has_doubled && now.since(tally.logged_at) < LOG_INTERVAL {
            return None;
        }
        tally.logged_at = now;
        (!is_crowded || CROWDED.allows()).then_some(tally)
    }

    /// Drops the rarest route of this kind if the kind is at its limit, and says whether it was.
    fn evict_for(&mut self, symptom: &Symptom) -> bool {
        let kind = discriminant(symptom);
        let rivals = self.0.iter().filter(|((_, other), _)| discriminant(other) == kind);
        if rivals.clone().count() < ROUTES_PER_KIND {
            return false;
        }
        let rarest = rivals.min_by_key(|(_, tally)| (tally.count, tally.last_seen));
        rarest.map(|(key, _)| key.clone()).is_some_and(|key| self.0.remove(&key).is_some())
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, tally| now.since(tally.last_seen) < RETENTION);
    }

    /// The values to add to the process's report. Earlier releases ignore them.
    pub(crate) fn to_values(&self) -> Values {
        let values = self.0.iter().filter_map(|(key, tally)| {
            let json = serde_json::to_string(&(key, tally)).ok()?;
            Some((format!("{REPORTED}{json}"), tally.count))
        });
        values.collect()
    }

    /// Adds the report of a process.
    pub(crate) fn merge(&mut self, values: &Values, is_running: bool) {
        for (name, count) in values {
            let parsed = name.strip_prefix(REPORTED).map(serde_json::from_str);
            let Some(Ok::<((Site, Symptom), Tally), _>((key, tally))) = parsed else { continue };
            // That limit is a setting of the process, which may have been restarted to raise it.
            if !is_running && matches!(key.1, Symptom::LargeRequest { .. }) {
                continue;
            }

            let sum = self.0.entry(key).or_default();
            sum.count = sum.count.saturating_add(*count);
            sum.last_seen = sum.last_seen.max(tally.last_seen);
            sum.measure = sum.measure.max(tally.measure);
            sum.field = sum.field.take().or(tally.field);
        }
    }

    /// The advice that still applies under `policy`, ordered by route.
    pub(crate) fn advice(&self, policy: &Policy) -> Vec<Advice> {
        self.0.keys().filter_map(|key| self.advice_for(key, policy)).collect()
    }

    fn advice_for(&self, key: &(Site, Symptom), policy: &Policy) -> Option<Advice> {
        let (site, symptom) = key.clone();
        // Some rate limiters put the header on every response.
        if matches!(symptom, Symptom::StoredRefusal { .. })
            && self.0.contains_key(&(site.clone(), Symptom::RoutineRetryAfter))
        {
            return None;
        }

        let tally = self.0.get(key)?.clone();
        let subject = Subject { policy, settings: site.settings(policy)?, site: &site };
        let mut entry = catalogue::entry(subject, &symptom, &tally)?;

        // With a `tenant`, the callers with that credential would be guests, and share responses.
        let is_guest = matches!(&symptom, Symptom::UnlistedCredential { sent } if sent.is_empty());
        if is_guest && self.has_unlisted_credential(subject) && entry.lines.take().is_some() {
            entry.remedy += conditions::NO_SAFE_LINE;
        }
        Some(Advice { site, symptom, tally, entry })
    }

    /// Whether a request to the route had something that may be a credential, and is not in `from`.
    fn has_unlisted_credential(&self, subject: Subject<'_>) -> bool {
        self.0.iter().any(|((site, symptom), tally)| {
            site == subject.site
                && matches!(symptom, Symptom::UnlistedCredential { sent } if !sent.is_empty())
                && catalogue::entry(subject, symptom, tally).is_some()
        })
    }
}

/// Counts a symptom in this process. `field` is called only when the symptom is logged.
pub(super) fn note(
    policy: &Policy,
    key: &(Site, Symptom),
    measure: u64,
    field: impl FnOnce() -> Option<String>,
) {
    let mut ledger = lock();
    let Some(tally) = ledger.count(key.clone(), measure, SystemClock.wall()) else { return };
    tally.field = tally.field.take().or_else(field);
    let Some(advice) = ledger.advice_for(key, policy) else { return };
    drop(ledger);
    log(&advice, policy);
}

/// Gives advice to `print` instead of the log, whose events cannot have several lines.
pub(crate) fn print_with(print: fn(&Advice)) {
    PRINTER.get_or_init(|| print);
}

fn log(advice: &Advice, policy: &Policy) {
    if let Some(print) = PRINTER.get() {
        return print(advice);
    }
    let listed = advice.site.settings(policy).filter(|settings| settings.route.is_some());
    tracing::warn!(
        target: POLICY_ADVICE,
        operation = listed.map_or_else(|| advice.site.to_string(), |listed| listed.name.clone()),
        advice = advice.symptom.code(),
        lines = advice.entry.lines,
        "{}",
        advice.entry.paragraph()
    );
}

fn lock() -> MutexGuard<'static, Ledger> {
    LEDGER.lock().unwrap_or_else(PoisonError::into_inner)
}
