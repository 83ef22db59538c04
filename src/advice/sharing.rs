//! Writes a process's counts by route into its statistics, and sums those of other processes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster::stats::Values;

use super::counts::Counts;
use super::findings;
use crate::config::SettingsDigest;
use crate::request::site::Site;

/// The reports of all processes share 4 MiB, and one that does not fit is dropped as a whole.
pub(super) const REPORT_BYTES_MAX: usize = 24 << 10;

/// How many unlisted routes that need attention go before the listed routes that need none.
const PROMOTED_MAX: usize = 32;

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
/// Routes that need attention are the first to get a place, then the listed ones, and then the
/// busiest. The rest are summed. Strangers can invent unlisted routes without end, so only a few of
/// those can displace a listed one.
pub(super) fn to_values(routes: &Routes, has_symptom: impl Fn(&Site) -> bool) -> Values {
    let encode = |site: &Site, counts: &Counts| {
        format!("{REPORTED}{}", serde_json::to_string(&(site, counts)).unwrap_or_default())
    };

    let mut values = Values::new();
    let mut bytes = 0;
    let mut others = Counts::default();
    for (site, route) in ranked(routes, has_symptom) {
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

fn ranked(routes: &Routes, has_symptom: impl Fn(&Site) -> bool) -> Vec<(&Site, &RouteCounts)> {
    let mut busiest =
        Vec::from_iter(routes.iter().map(|(site, route)| (site, route, route.total())));
    busiest.sort_by_key(|(_, _, total)| Reverse(total.requests));

    let mut promoted = 0;
    let mut ranked = Vec::new();
    for (site, route, total) in busiest {
        let needs_attention = findings::has_any(site, &total) || has_symptom(site);
        let is_promoted = needs_attention && !route.is_listed && promoted < PROMOTED_MAX;
        promoted += usize::from(is_promoted);
        let rank = (route.is_listed || is_promoted, needs_attention, route.is_listed);
        ranked.push((rank, site, route));
    }
    ranked.sort_by_key(|(rank, ..)| Reverse(*rank));
    ranked.into_iter().map(|(_, site, route)| (site, route)).collect()
}

/// Adds the report of a process, and says whether its release counts by route.
pub(super) fn merge(routes: &mut Routes, values: &Values) -> bool {
    let mut has_counts = false;
    for json in values.keys().filter_map(|name| name.strip_prefix(REPORTED)) {
        let Ok((site, counts)) = serde_json::from_str::<(Site, Counts)>(json) else { continue };
        has_counts = true;
        if !counts.is_empty() {
            routes.entry(site).or_default().add(&counts);
        }
    }
    has_counts
}
