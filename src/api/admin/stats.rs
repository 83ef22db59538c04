//! Cluster-wide traffic statistics.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::stats::{INTERVAL, RETENTION, Report, Sample, Values};
use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::lost_upstreams::{is_outdated, seen_down};
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::Problem;
use crate::stats as names;
use crate::stats::outage::Outage;

const WINDOW_DEFAULT_S: u64 = 900;

/// The period of the counts by operation.
const MINUTE: Millis = Millis::from_secs(60);

/// How long a sample is withheld while its reports arrive.
const REPORT_DELAY: Millis = Millis::from_secs(1);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct StatsQuery {
    /// How far back to go, in seconds: 1 to 3600, 900 by default.
    window_s: Option<u64>,
}

/// Statistics of all nodes and gateways.
#[derive(Serialize, ToSchema)]
struct Stats {
    now: String,
    interval_ms: u64,
    indeterminate: QueueSummary,
    samples: Vec<TrafficSample>,
    /// The processes that reported in the last hour.
    processes: Vec<ReportingProcess>,
    /// The disk and release of each node that is reporting them, by ID.
    nodes: BTreeMap<String, NodeStats>,
    /// By operation name. Unlisted routes have the empty name.
    operations: BTreeMap<String, OperationStats>,
    /// Whether no process has started or stopped within the last minute. Otherwise the counts of
    /// `operations` may lack requests, or include older ones.
    operations_complete: bool,
    /// The replicas of the API.
    upstreams: Vec<UpstreamStats>,
    /// The last minute's calls to the auth endpoint, by result.
    auth_endpoint: BTreeMap<String, u64>,
}

/// How many gateways see a replica in each state.
#[derive(Debug, Default, PartialEq, Serialize, ToSchema)]
struct UpstreamStats {
    /// Empty for `gateway.upstream`.
    service: String,
    replica: String,
    healthy: u64,
    unhealthy: u64,
    /// Those that saw it unhealthy, and have not tried it for a while.
    untried: u64,
}

/// The current queue of indeterminate records.
#[derive(Serialize, ToSchema)]
struct QueueSummary {
    records: u64,
    oldest_since: Option<String>,
    /// Whether every shard responded. If not, `records` is a lower bound.
    complete: bool,
}

/// The requests of the interval that ended `at`.
#[derive(Serialize, ToSchema)]
struct TrafficSample {
    at: String,
    executed: u64,
    replayed: u64,
    /// Requests that were forwarded without storing a response.
    passed: u64,
    /// By problem code.
    errors: BTreeMap<String, u64>,
    /// The number of indeterminate records.
    indeterminate: u64,
    /// Whether every shard had a leader to count them. If not, that number is a lower bound.
    indeterminate_complete: bool,
    claim_p50_ms: Option<f64>,
    claim_p99_ms: Option<f64>,
}

#[derive(Serialize, ToSchema)]
struct ReportingProcess {
    name: String,
    last_report_at: String,
    /// Whether it has reported in the last three intervals.
    reporting: bool,
    /// Its release, or `null` if that is too old to report it.
    version: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct NodeStats {
    version: Option<String>,
    disk_free_bytes: Option<u64>,
    /// The free space that the node needs to accept claims.
    disk_reserve_bytes: Option<u64>,
    store_bytes: u64,
}

#[derive(Default, Serialize, ToSchema)]
struct OperationStats {
    /// The last minute's requests, by outcome.
    requests: BTreeMap<String, u64>,
    /// Those among the `passed` ones that a retry would run again.
    unprotected: u64,
    /// The last minute's errors, by problem code.
    errors: BTreeMap<String, u64>,
    /// Those among them whose requests also count as `passed`.
    passed_errors: u64,
    /// Whether the cluster status lists it among the `stopped_payments`.
    stopped: bool,
    /// Shadow mode results by verdict, since each process started.
    shadow: BTreeMap<String, u64>,
    /// The highest p99 execution time of any gateway.
    execution_p99_ms: Option<u64>,
    /// The highest p99 hold time of workers that do not renew.
    held_p99_ms: Option<u64>,
    /// The shortest lease that those workers last requested.
    lease_ms: Option<u64>,
}

/// Returns recent traffic and shadow mode results, summed over the cluster.
#[utoipa::path(
    get, path = "/v1/admin/stats", operation_id = "get_stats", params(StatsQuery),
    responses((status = 200, description = "The statistics", body = Stats))
)]
pub(in crate::api) async fn stats(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let query: StatsQuery = extract::query(request.uri())?;
    let (window, max) = (query.window_s.unwrap_or(WINDOW_DEFAULT_S), RETENTION.get() / 1000);
    if !(1..=max).contains(&window) {
        return Err(Problem::invalid(format!("\"window_s\" must be 1 to {max}")));
    }
    let now = api.backend.wall();
    let start = now.minus(Millis::from_secs(window)).unwrap_or(Timestamp::ZERO);
    let (history, queue) =
        tokio::join!(api.backend.stats(start), api.backend.indeterminate_summary());
    let complete = history.samples.iter().filter(|(at, _)| now.since(**at) >= REPORT_DELAY);
    let mut reports: Vec<_> = history.processes.values().collect();
    reports.sort_by_key(|report| (&report.name, report.at));
    let processes = reports.iter().map(|report| ReportingProcess {
        name: report.name.clone(),
        last_report_at: time(report.at),
        reporting: is_current(report, now),
        version: version(report),
    });
    let current = reports.iter().filter(|report| is_current(report, now));
    let current = Vec::from_iter(current.filter_map(|it| it.operations.get(names::PROCESS)));
    let mut auth_endpoint = Values::new();
    current.iter().for_each(|values| add(&mut auth_endpoint, values, names::AUTH));

    Ok(rendered(&Stats {
        upstreams: upstreams(&current, now),
        auth_endpoint,
        now: time(now),
        interval_ms: INTERVAL.get(),
        indeterminate: QueueSummary {
            records: queue.records,
            oldest_since: queue.oldest.map(time),
            complete: queue.complete,
        },
        samples: complete.map(traffic).collect(),
        processes: processes.collect(),
        nodes: reports.iter().filter(|it| is_current(it, now)).flat_map(|it| nodes(it)).collect(),
        operations: operations(&reports, now),
        operations_complete: covers_minute(&reports, now),
    }))
}

pub(super) fn is_current(report: &Report, now: Timestamp) -> bool {
    now.since(report.at) <= INTERVAL.times(3)
}

/// Whether every process that ran in the last minute has counted all of it.
fn covers_minute(reports: &[&Report], now: Timestamp) -> bool {
    let is_young = |report: &Report| {
        let started = report.operations.get(names::PROCESS).and_then(|it| it.get(names::STARTED));
        started.is_some_and(|started| now.since(Timestamp::from_millis(*started)) < MINUTE)
    };
    let mut recent = reports.iter().filter(|report| now.since(report.at) < MINUTE);
    reports.iter().any(|report| report.process == names::process_id())
        && recent.all(|report| is_current(report, now) && !is_young(report))
}

fn version(report: &Report) -> Option<String> {
    with_prefix(report.operations.get(names::PROCESS)?, names::VERSION).into_keys().next()
}

/// The nodes that a process hosts.
fn nodes(report: &Report) -> Vec<(String, NodeStats)> {
    let Some(values) = report.operations.get(names::PROCESS) else { return Vec::new() };
    let node = |(id, store_bytes): (String, u64)| {
        let value = |prefix: &str| values.get(&format!("{prefix}{id}")).copied();
        let (disk_free_bytes, disk_reserve_bytes) =
            (value(names::DISK_FREE), value(names::DISK_RESERVE));
        let version = version(report);
        (id, NodeStats { version, disk_free_bytes, disk_reserve_bytes, store_bytes })
    };
    with_prefix(values, names::STORE_SIZE).into_iter().map(node).collect()
}

fn upstreams(processes: &[&Values], now: Timestamp) -> Vec<UpstreamStats> {
    let mut all = BTreeMap::<String, UpstreamStats>::new();
    for values in processes {
        for (name, health) in with_prefix(values, names::UPSTREAM) {
            let Some((service, replica)) = name.split_once(' ') else { continue };
            let seen = all.entry(name.clone()).or_insert_with(|| UpstreamStats {
                service: service.to_owned(),
                replica: replica.to_owned(),
                ..UpstreamStats::default()
            });
            if health > 0 {
                seen.healthy += 1;
            } else if is_outdated(seen_down(values, &name), now) {
                seen.untried += 1;
            } else {
                seen.unhealthy += 1;
            }
        }
    }
    all.into_values().collect()
}

fn traffic((at, sample): (&Timestamp, &Sample)) -> TrafficSample {
    let value = |name| sample.series.get(name).copied().unwrap_or(0);
    let buckets = with_prefix(&sample.series, names::CLAIM_BUCKET);
    TrafficSample {
        at: time(*at),
        executed: value(names::EXECUTED),
        replayed: value(names::REPLAYED),
        passed: value(names::PASSED),
        errors: with_prefix(&sample.series, names::ERROR),
        indeterminate: value(names::INDETERMINATE),
        indeterminate_complete: value(names::UNCOUNTED_SHARDS) == 0,
        claim_p50_ms: quantile_ms(&buckets, 0.5),
        claim_p99_ms: quantile_ms(&buckets, 0.99),
    }
}

fn operations(reports: &[&Report], now: Timestamp) -> BTreeMap<String, OperationStats> {
    let mut all = BTreeMap::<String, OperationStats>::new();
    for report in reports {
        for (operation, values) in &report.operations {
            let sum = all.entry(operation.clone()).or_default();
            add(&mut sum.shadow, values, names::SHADOW);
            // The requests of a process that has stopped were made all the same.
            if now.since(report.at) < MINUTE {
                add(&mut sum.requests, values, names::OUTCOME);
                add(&mut sum.errors, values, names::ERROR);
                sum.unprotected += values.get(names::UNPROTECTED).copied().unwrap_or(0);
                sum.passed_errors += values.get(names::PASSED_ERRORS).copied().unwrap_or(0);
            }
            let gauge = |name| values.get(name).copied().filter(|_| is_current(report, now));
            sum.execution_p99_ms = sum.execution_p99_ms.max(gauge(names::EXECUTION_P99_MS));
            sum.held_p99_ms = sum.held_p99_ms.max(gauge(names::HELD_P99_MS));
            sum.lease_ms = sum.lease_ms.into_iter().chain(gauge(names::LEASE_MS)).min();
        }
    }
    for outage in Outage::all(reports.iter().copied(), now) {
        all.entry(outage.operation).or_default().stopped = true;
    }
    all
}

fn add(sums: &mut Values, values: &Values, prefix: &str) {
    for (name, count) in with_prefix(values, prefix) {
        *sums.entry(name).or_default() += count;
    }
}

/// The values whose name has `prefix`, named by the rest.
fn with_prefix(values: &Values, prefix: &str) -> Values {
    let values = values.iter();
    values.filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.into(), *value))).collect()
}

/// Interpolates a quantile from cumulative histogram buckets, named by their bound in seconds.
fn quantile_ms(buckets: &Values, quantile: f64) -> Option<f64> {
    let rank = *buckets.get("+Inf")? as f64 * quantile;
    let (mut lower, mut below) = (0.0, 0.0);
    for upper in crate::telemetry::metrics::SECONDS {
        let count = *buckets.get(&upper.to_string()).unwrap_or(&0) as f64;
        if count >= rank {
            lower += (upper - lower) * (rank - below) / (count - below);
            break;
        }
        (lower, below) = (upper, count);
    }
    Some((lower * 1e6).round() / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_of_older_releases_have_no_version_or_nodes() {
        let mut report = Report::new(1, "node 1".into(), Timestamp::ZERO);
        assert!(version(&report).is_none() && nodes(&report).is_empty());
        report.operations.insert(String::new(), [("shadow:new".to_owned(), 1)].into());
        assert!(version(&report).is_none() && nodes(&report).is_empty());
    }

    #[test]
    fn gateways_are_counted_by_how_they_see_a_replica() {
        let seen = |health| Values::from([("upstream:billing api:3000".to_owned(), health)]);
        let expected = UpstreamStats {
            service: "billing".into(),
            replica: "api:3000".into(),
            healthy: 2,
            unhealthy: 1,
            untried: 1,
        };
        let mut idle = seen(0);
        idle.insert("seen_down:billing api:3000".into(), 1);
        let now = Timestamp::from_millis(30_000);
        assert_eq!(upstreams(&[&seen(1), &seen(0), &seen(1), &idle], now), [expected]);
    }

    #[test]
    fn counts_are_incomplete_for_a_minute_after_a_start_or_a_stop() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let report = |process, started: u64, last| {
            let mut report = Report::new(process, String::new(), at(last));
            let values = [(names::STARTED.to_owned(), at(started).as_millis())];
            report.operations.insert(names::PROCESS.to_owned(), values.into());
            report
        };
        let own = report(names::process_id(), 0, 200);
        assert!(covers_minute(&[&own, &report(1, 0, 130), &report(2, 135, 200)], at(200)));
        assert!(!covers_minute(&[&own, &report(1, 0, 170)], at(200)));
        assert!(!covers_minute(&[&own, &report(2, 175, 200)], at(200)));
        assert!(!covers_minute(&[], at(200)));
    }

    #[test]
    fn quantiles_are_interpolated_within_their_bucket() {
        let buckets = [("0.002", 40), ("0.005", 70), ("0.01", 100), ("+Inf", 100)];
        let buckets = Values::from(buckets.map(|(bound, count)| (bound.to_owned(), count)));
        assert_eq!(quantile_ms(&buckets, 0.2), Some(1.5));
        assert_eq!(quantile_ms(&buckets, 0.5), Some(3.0));
        assert_eq!(quantile_ms(&[("+Inf".to_owned(), 1)].into(), 0.5), Some(60_000.0));
        assert_eq!(quantile_ms(&Values::new(), 0.5), None);
    }
}
