//! Writes a process's counts by route into its statistics, and sums those of other processes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster::stats::Values;

use super::counts::Counts;
use super::findings;
use super::site::Site;
use crate::config::SettingsDigest;

/// The reports of all processes share 4 MiB, and one that does not fit is dropped as a whole.
pub(super) const REPORT_BYTES_MAX: usize = 24 << 10;

/// Starts a name in a report. The rest is a site and its counts in JSON. A site has one for each
/// version of its settings, which 0.10.0 adds up.
const REPORTED: &str = "route:";

pub(super) type Routes = BTreeMap<Site, RouteCounts>;

/// The counts of one route, apart for each version of its settings.
#[derive(Clone, Default)]
pub(super) struct RouteCounts {
    /// Known only for this process's own counts.
    pub(super) is_listed: bool,
    by_settings: BTreeMap<SettingsDigest, Counts>,
}

impl RouteCounts {
    pub(super) fn add(&mut self, counts: &Counts) {
        let settings = counts.settings;
        self.by_settings.entry(settings).or_insert_with(|| Counts::under(settings)).add(counts);
    }

    pub(super) fn total(&self) -> Counts {
        self.under(SettingsDigest::UNKNOWN)
    }

    /// Leaves out the requests that came before a change of the route's settings.
    pub(super) fn under(&self, present: SettingsDigest) -> Counts {
        let mut sum = Counts::default();
        for counts in self.by_settings.values() {
            if counts.settings.applies_to(present) {
                sum.add(counts);
            }
        }
        sum
    }
}

/// The values to add to the process's report. Earlier releases ignore them.
///
/// Strangers can invent unlisted routes without end. So listed routes are the first to get a place,
/// then those that need attention, and then the busiest. The rest are summed.
pub(super) fn to_values(routes: &Routes, has_symptom: impl Fn(&Site) -> bool) -> Values {
    let encode = |site: &Site, counts: &Counts| {
        format!("{REPORTED}{}", serde_json::to_string(&(site, counts)).unwrap_or_default())
    };
    let mut ranked = Vec::from_iter(routes);
    ranked.sort_by_cached_key(|(site, route)| {
        let total = route.total();
        let needs_attention = findings::has_any(site, &total) || has_symptom(site);
        Reverse((route.is_listed, needs_attention, total.requests))
    });

    let mut values = Values::new();
    let mut bytes = 0;
    let mut others = Counts::default();
    for (site, route) in ranked {
        let names = Vec::from_iter(route.by_settings.values().map(|counts| encode(site, counts)));
        let needed: usize = names.iter().map(String::len).sum();
        if site.is_others() || bytes + needed > REPORT_BYTES_MAX {
            others.add(&route.total());
        } else {
            bytes += needed;
            values.extend(names.into_iter().map(|name| (name, 1)));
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
        let Ok((site, mut counts)) = serde_json::from_str::<(Site, Counts)>(json) else { continue };
        has_counts = true;
        if !counts.is_empty() {
            counts.date_outages();
            routes.entry(site).or_default().add(&counts);
        }
    }
    has_counts
}
