//! Counts this process's symptoms by route, and sums all that the processes of a cluster have seen.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster::stats::Values;
use cluster::{Clock, SystemClock};
use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

use super::counts::Counts;
use super::sharing::{self, RouteCounts, Routes};
use super::{Entry, Finding, Subject, Symptom, catalogue, findings, routes};
use crate::config::{OperationSettings, SettingsDigest};
use crate::request::site::Site;
use crate::schemes::ClusterPolicy;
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
static LEDGER: Mutex<Ledger> =
    Mutex::new(Ledger { symptoms: BTreeMap::new(), routes: BTreeMap::new() });

static IS_MUTED: AtomicBool = AtomicBool::new(false);

/// How often a symptom was seen on one route.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    #[serde(skip)]
    pub(crate) count: u64,
    pub(crate) last_seen: Timestamp,
    /// `None` in the reports of 0.9.0.
    #[serde(default)]
    pub(super) first_seen: Option<Timestamp>,
    /// The highest value, in the unit of its [`Symptom`].
    pub(crate) measure: u64,
    /// The name of a header that may hold a key.
    pub(super) field: Option<String>,
    /// The route's settings when it was last seen.
    #[serde(default)]
    settings: SettingsDigest,
    #[serde(skip)]
    is_listed: bool,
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

/// A route's counts, and what needs attention in them.
pub(crate) struct RouteReport<'a> {
    pub(crate) site: &'a Site,
    /// `None` for the sum of other routes.
    pub(crate) settings: Option<&'a OperationSettings>,
    pub(crate) counts: Counts,
    pub(crate) findings: Vec<Finding>,
    pub(crate) needs_attention: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Ledger {
    symptoms: BTreeMap<(Site, Symptom), Tally>,
    /// Empty in [`LEDGER`], because `routes` holds them.
    pub(super) routes: Routes,
}

/// All that bears on the entry for one symptom.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    pub(super) tally: &'a Tally,
    /// Those of its route.
    pub(super) counts: &'a Counts,
    ledger: &'a Ledger,
}

impl Evidence<'_> {
    pub(super) fn has(self, site: &Site, symptom: Symptom) -> bool {
        self.ledger.symptoms.contains_key(&(site.clone(), symptom))
    }
}

impl Ledger {
    /// A copy of this process's ledger.
    pub(crate) fn local() -> Self {
        let now = SystemClock.wall();
        let mut ledger = lock();
        ledger.expire(now);
        let symptoms = ledger.symptoms.clone();
        drop(ledger);
        Self { symptoms, routes: routes::local(now) }
    }

    /// Counts a symptom, and returns its tally if it is time to log it.
    pub(super) fn count(
        &mut self,
        key: (Site, Symptom),
        settings: &OperationSettings,
        measure: u64,
        now: Timestamp,
    ) -> Option<&mut Tally> {
        static CROWDED: LogLimit = LogLimit::new();

        let is_crowded = !self.symptoms.contains_key(&key) && self.evict_for(&key.1);
        let tally = self.symptoms.entry(key).or_default();
        // The earlier advice may have named too small a value.
        let has_doubled = measure / 2 > tally.measure;
        tally.count += 1;
        tally.last_seen = now;
        tally.settings = settings.digest;
        tally.is_listed = settings.route.is_some();
        tally.first_seen.get_or_insert(now);
        tally.measure = tally.measure.max(measure);

        if !has_doubled && now.since(tally.logged_at) < LOG_INTERVAL {
            return None;
        }
        tally.logged_at = now;
        (!is_crowded || CROWDED.allows()).then_some(tally)
    }

    /// Drops the rarest route of this kind if the kind is at its limit, and says whether it was.
    /// Strangers can invent unlisted routes, so those go first.
    fn evict_for(&mut self, symptom: &Symptom) -> bool {
        let kind = discriminant(symptom);
        let rivals = self.symptoms.iter().filter(|((_, other), _)| discriminant(other) == kind);
        if rivals.clone().count() < ROUTES_PER_KIND {
            return false;
        }
        let rarest =
            rivals.min_by_key(|(_, tally)| (tally.is_listed, tally.count, tally.last_seen));
        rarest.map(|(key, _)| key.clone()).is_some_and(|key| self.symptoms.remove(&key).is_some())
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        self.symptoms.retain(|_, tally| now.since(tally.last_seen) < RETENTION);
    }

    /// The values to add to the process's report. Earlier releases ignore them.
    pub(crate) fn to_values(&self) -> Values {
        let values = self.symptoms.iter().filter_map(|(key, tally)| {
            let json = serde_json::to_string(&(key, tally)).ok()?;
            Some((format!("{REPORTED}{json}"), tally.count))
        });
        let has_symptom = |site: &Site| self.symptoms.keys().any(|(other, _)| other == site);
        values.chain(sharing::to_values(&self.routes, has_symptom)).collect()
    }

    /// Adds the report of a process, and says whether its release counts requests by route.
    pub(crate) fn merge(&mut self, values: &Values, is_running: bool) -> bool {
        for (name, count) in values {
            let parsed = name.strip_prefix(REPORTED).map(serde_json::from_str);
            let Some(Ok::<((Site, Symptom), Tally), _>((key, tally))) = parsed else { continue };
            // That limit is a setting of the process, which may have been restarted to raise it.
            if !is_running && matches!(key.1, Symptom::LargeRequest { .. }) {
                continue;
            }

            let sum = self.symptoms.entry(key).or_default();
            sum.count = sum.count.saturating_add(*count);
            if tally.last_seen >= sum.last_seen {
                sum.last_seen = tally.last_seen;
                sum.settings = tally.settings;
            }
            sum.measure = sum.measure.max(tally.measure);
            sum.field = sum.field.take().or(tally.field);
            sum.first_seen = sum.first_seen.into_iter().chain(tally.first_seen).min();
        }
        sharing::merge(&mut self.routes, values)
    }

    /// The advice that still applies under `policy`, ordered by route.
    pub(crate) fn advice(&self, policy: &ClusterPolicy) -> Vec<Advice> {
        let advice = self.symptoms.keys().filter_map(|key| {
            let counts = self.routes.get(&key.0).map(RouteCounts::total).unwrap_or_default();
            self.advice_for(key, &counts, policy)
        });
        advice.collect()
    }

    /// Every route that has counts or `advice`. Those that need attention come first, and among
    /// them those that move money. Only requests under a route's present settings can mark it.
    pub(crate) fn report<'a>(
        &'a self,
        policy: &'a ClusterPolicy,
        advice: &'a [Advice],
    ) -> Vec<RouteReport<'a>> {
        let mut routes =
            BTreeMap::from_iter(self.routes.iter().map(|(site, it)| (site, it.clone())));
        for Advice { site, .. } in advice {
            routes.entry(site).or_default();
        }

        let mut report = Vec::from_iter(routes.into_iter().map(|(site, counts)| {
            let settings = site.operation(policy).map(|route| &**route.settings);
            let present = settings.map_or(SettingsDigest::UNKNOWN, |settings| settings.digest);
            let findings = findings::of(site, &counts.under(present), settings);
            let marks =
                |advice: &Advice| advice.site == *site && advice.tally.settings.applies_to(present);
            let needs_attention = !findings.is_empty() || advice.iter().any(marks);

            RouteReport { site, settings, counts: counts.total(), findings, needs_attention }
        }));
        report.sort_by_key(|route| {
            let has_money = route.settings.is_some_and(|settings| settings.money);
            Reverse((route.needs_attention, has_money, route.counts.requests))
        });
        report
    }

    /// The operations with `money` that no request has matched, each with its finding.
    pub(crate) fn idle_money_routes<'a>(
        &self,
        policy: &'a ClusterPolicy,
    ) -> Vec<(Site, &'a OperationSettings, Finding)> {
        let operations = self.routes.keys().filter_map(|site| site.settings(policy));
        let used = BTreeSet::from_iter(operations.map(|settings| &settings.name));

        let idle = policy.listed().filter(|it| it.money && !used.contains(&it.name));
        let reports = idle.filter_map(|settings| {
            let route = settings.route.as_ref()?;
            let service = settings.service.as_deref();
            let site = Site::new(settings, service, route.method(), route.path());
            let finding = findings::idle_money_route(&site, self.routes.keys());
            Some((site, settings, finding))
        });
        reports.collect()
    }

    fn advice_for(
        &self,
        key: &(Site, Symptom),
        counts: &Counts,
        policy: &ClusterPolicy,
    ) -> Option<Advice> {
        let (site, symptom) = key.clone();
        let tally = self.symptoms.get(key)?;
        let seen = Evidence { tally, counts, ledger: self };
        let subject = Subject { policy, settings: site.settings(policy)?, site: &site };
        let entry = catalogue::entry(subject, &symptom, seen)?;
        Some(Advice { site, symptom, tally: tally.clone(), entry })
    }
}

/// Counts a symptom in this process. `field` is called only when the symptom is logged.
pub(super) fn note(
    policy: &ClusterPolicy,
    key: &(Site, Symptom),
    settings: &OperationSettings,
    measure: u64,
    field: impl FnOnce() -> Option<String>,
) {
    let mut ledger = lock();
    let Some(tally) = ledger.count(key.clone(), settings, measure, SystemClock.wall()) else {
        return;
    };
    tally.field = tally.field.take().or_else(field);
    drop(ledger);
    announce(policy, key);
}

/// Logs the advice for a symptom that this process has counted, if there is any.
pub(super) fn announce(policy: &ClusterPolicy, key: &(Site, Symptom)) {
    let counts = routes::local_of(&key.0);
    let advice = lock().advice_for(key, &counts, policy);
    if let Some(advice) = advice {
        log(&advice, policy);
    }
}

/// Keeps advice out of the log, for a process that prints the report instead.
pub(crate) fn mute_log() {
    IS_MUTED.store(true, Ordering::Relaxed);
}

fn log(advice: &Advice, policy: &ClusterPolicy) {
    if IS_MUTED.load(Ordering::Relaxed) {
        return;
    }
    let listed = advice.site.settings(policy).filter(|settings| settings.route.is_some());
    tracing::warn!(
        target: POLICY_ADVICE,
        operation = listed.map_or_else(|| advice.site.to_string(), |listed| listed.name.clone()),
        advice = advice.symptom.code(),
        lines = advice.entry.lines,
        commands = advice.entry.commands,
        "{}",
        advice.entry.paragraph()
    );
}

fn lock() -> MutexGuard<'static, Ledger> {
    LEDGER.lock().unwrap_or_else(PoisonError::into_inner)
}
