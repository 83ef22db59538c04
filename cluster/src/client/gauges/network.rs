//! The gauges of the links between regions, and of the reasons for each leader's place.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use metrics::gauge;

use crate::client::Client;
use crate::clock;
use crate::runtime::metric_names as names;

/// A sample compares the replicas of every shard, so it is taken less often than the others.
const INTERVAL: Duration = Duration::from_secs(1);

/// The labels of a series, apart from `node`. They name regions and never peers, so the number of
/// series does not grow as nodes are replaced.
type Labels = Vec<(&'static str, String)>;

/// Remembers every series, because the recorder would keep the last value of one that has ended.
#[derive(Default)]
pub(super) struct NetworkGauges {
    sampled_at: Option<Instant>,
    round_trips: BTreeMap<Labels, f64>,
    troubled_links: BTreeMap<Labels, f64>,
    losses: BTreeMap<Labels, f64>,
    backlogs: BTreeMap<Labels, f64>,
    leaders: BTreeMap<Labels, f64>,
}

impl NetworkGauges {
    pub(super) fn sample_if_due(&mut self, client: &Client, node: &str) {
        let now = clock::now();
        if self.sampled_at.is_some_and(|at| now < at + INTERVAL) {
            return;
        }
        self.sampled_at = Some(now);

        self.sample(client);
        publish(names::ROUND_TRIP, node, &self.round_trips);
        publish(names::TROUBLED_LINKS, node, &self.troubled_links);
        publish(names::LINK_LOSS, node, &self.losses);
        publish(names::LINK_BACKLOG, node, &self.backlogs);
        publish(names::LEADER_REASONS, node, &self.leaders);
    }

    fn sample(&mut self, client: &Client) {
        let (router, network) = (client.router(), client.network());
        let metadata = router.meta_state();
        let region = |node| metadata.region(node).unwrap_or_default().to_owned();

        // Zero would show a broken link as the fastest.
        self.round_trips.values_mut().for_each(|seconds| *seconds = f64::NAN);
        for ([from, to], round_trip) in network.round_trips {
            let seconds = round_trip.map_or(f64::NAN, |it| it.as_secs_f64());
            let reverse = vec![("from", to.clone()), ("to", from.clone())];
            let labels = vec![("from", from), ("to", to)];

            // A query then finds zero for a healthy pair, instead of no data.
            let mut broken = labels.clone();
            broken.push(("state", "broken".to_owned()));
            self.troubled_links.entry(broken).or_default();
            for direction in [labels.clone(), reverse] {
                self.losses.entry(direction.clone()).or_default();
                self.backlogs.entry(direction).or_default();
            }
            self.round_trips.insert(labels, seconds);
        }

        self.troubled_links.values_mut().for_each(|count| *count = 0.0);
        for link in &network.links {
            let Some(state) = link.trouble() else { continue };
            let mut regions = link.nodes.map(region);
            regions.sort_unstable();

            let [from, to] = regions;
            let labels = vec![("from", from), ("to", to), ("state", state.to_owned())];
            *self.troubled_links.entry(labels).or_default() += 1.0;
        }

        self.losses.values_mut().chain(self.backlogs.values_mut()).for_each(|value| *value = 0.0);
        for direction in &network.directions {
            let labels = vec![("from", region(direction.from)), ("to", region(direction.to))];
            if let Some(loss) = direction.loss {
                raise(&mut self.losses, labels.clone(), loss);
            }
            raise(&mut self.backlogs, labels, direction.backlog.as_secs_f64());
        }

        self.leaders.values_mut().for_each(|count| *count = 0.0);
        for (shard, reason) in network.leaders {
            if router.leader(shard) == Some(router.own()) {
                let reason = reason.name().to_owned();
                let labels = vec![("region", region(router.own())), ("reason", reason)];
                *self.leaders.entry(labels).or_default() += 1.0;
            }
        }
    }
}

fn raise(series: &mut BTreeMap<Labels, f64>, labels: Labels, value: f64) {
    let highest = series.entry(labels).or_default();
    *highest = highest.max(value);
}

fn publish(name: &'static str, node: &str, series: &BTreeMap<Labels, f64>) {
    for (labels, value) in series {
        let mut all = vec![("node", node.to_owned())];
        all.extend_from_slice(labels);
        gauge!(name, &all).set(*value);
    }
}
