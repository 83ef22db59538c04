//! What a process observes of its requests: their `traffic`, their `latency` and the `request_log`.
//!
//! This file shares a summary of the metrics with the cluster, for `GET /v1/admin/stats`. It reads
//! them once per interval, so it adds nothing to the request path.

pub(crate) mod certificates;
pub(crate) mod check_failures;
pub(crate) mod latency;
pub(crate) mod outage;
pub(crate) mod request_log;
pub(crate) mod resources;
pub(crate) mod traffic;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{LazyLock, Once};

use cluster::stats::{INTERVAL, Report, Values};
use cluster::{Client, received_reports};
use metrics_exporter_prometheus::PrometheusHandle;
use protocol::Timestamp;

use self::outage::Outage;
use crate::request::details;
use crate::telemetry::metrics::{api, gateway, process};

// Names in a report. Processes of different releases exchange them, so they must not change.
pub(crate) const EXECUTED: &str = "executed";
pub(crate) const REPLAYED: &str = "replayed";
pub(crate) const PASSED: &str = "passed";
pub(crate) const INDETERMINATE: &str = "indeterminate";
/// Set by a node that sees a shard without a working leader, whose records nobody has counted.
pub(crate) const UNCOUNTED_SHARDS: &str = "uncounted_shards";
/// The last minute's unprotected requests of an operation.
pub(crate) const UNPROTECTED: &str = "unprotected";
/// Those of the last minute's errors whose requests also count as passed.
pub(crate) const PASSED_ERRORS: &str = "passed_errors";
/// When the process started, in milliseconds since the epoch.
pub(crate) const STARTED: &str = "started";
pub(crate) const EXECUTION_P99_MS: &str = "execution_p99_ms";
pub(crate) const HELD_P99_MS: &str = "held_p99_ms";
pub(crate) const LEASE_MS: &str = "lease_ms";
/// Followed by a problem code.
pub(crate) const ERROR: &str = "error:";
/// Followed by a histogram bucket's upper bound in seconds.
pub(crate) const CLAIM_BUCKET: &str = "claim:";
/// Followed by a shadow mode verdict.
pub(crate) const SHADOW: &str = "shadow:";
/// Followed by an outcome. Like an operation's errors, it counts the last minute.
pub(crate) const OUTCOME: &str = "outcome:";
/// Followed by the result of calls to the auth endpoint, which are counted for a minute too.
pub(crate) const AUTH: &str = "auth:";
/// Followed by a service, a space and a replica. The value is 1 if that is healthy.
pub(crate) const UPSTREAM: &str = "upstream:";
/// Followed by a role, a service and a replica, with spaces between. 1 if that is available.
pub(crate) const AVAILABLE: &str = "available:";
/// Followed by a service, a space and a replica. When that was last seen to be down, in seconds.
pub(crate) const SEEN_DOWN: &str = "seen_down:";
/// Followed by the name that the process's gateway has in records.
pub(crate) const GATEWAY: &str = "gateway:";
/// Followed by the region of that gateway.
pub(crate) const REGION: &str = "region:";
/// Followed by the process's release.
pub(crate) const VERSION: &str = "version:";
// Each is followed by a node's ID, because a process can host several.
pub(crate) const DISK_FREE: &str = "disk_free:";
pub(crate) const DISK_RESERVE: &str = "disk_reserve:";
pub(crate) const STORE_SIZE: &str = "store_size:";

/// The operation whose values include the version and the disks. It is that of unlisted routes, so
/// that releases which do not know these values list no false operation.
pub(crate) const PROCESS: &str = "";

/// A report has only the latest values of an operation, so it carries a minute of traffic.
const INTERVALS_PER_MINUTE: usize = (60_000 / INTERVAL.get()) as usize;

/// Starts reporting on the current runtime. Later calls do nothing, because the nodes of one
/// process share a metrics recorder.
///
/// `advice` returns the counts that advice on the policy is drawn from.
pub(crate) fn start(client: &Client, metrics: &PrometheusHandle, advice: fn() -> Values) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| drop(tokio::spawn(report(client.clone(), metrics.clone(), advice))));
}

async fn report(client: Client, metrics: PrometheusHandle, advice: fn() -> Values) {
    let name = process_name(&client);
    let started = client.wall();
    let mut recent = RecentReadings::default();
    let mut reminder = certificates::Reminder::default();
    loop {
        // The margin keeps a timer that fires early from reporting an interval twice.
        let earliest = client.wall().as_millis() + INTERVAL.get() / 10;
        let at = Timestamp::from_millis(earliest.next_multiple_of(INTERVAL.get()));
        tokio::time::sleep(at.since(client.wall()).to_std()).await;
        let metrics = metrics.clone();
        let reading = tokio::task::spawn_blocking(move || Reading::parse(&metrics.render()));
        let Ok(reading) = reading.await else { return };
        let mut report = Report::new(process_id(), name.clone(), at);
        (report.series, report.operations) = recent.add(reading);
        outage::report(&mut report.operations);
        let own = report.operations.entry(PROCESS.to_owned()).or_default();
        own.insert(STARTED.to_owned(), started.as_millis());
        own.extend(advice());
        own.extend(check_failures::to_values());
        resources::update(own);
        let expiring = certificates::expiring(at);
        reminder.remind(&expiring, at);
        own.extend(expiring);
        client.stats().publish(report).await;
        // A standalone gateway does not see the successes of other processes.
        if client.status().id.is_some() {
            let reports = received_reports(&client);
            outage::learn(reports.values(), at);
            outage::publish(&Outage::all(reports.values(), at));
        }
    }
}

/// Identifies this process in its reports.
pub(crate) fn process_id() -> u64 {
    static ID: LazyLock<u64> = LazyLock::new(rand::random);
    *ID
}

fn process_name(client: &Client) -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    match client.status().id {
        Some(node) => format!("node {node}"),
        None => format!("gateway on {} (pid {})", host.display(), std::process::id()),
    }
}

/// The last minute's readings, oldest first.
struct RecentReadings(VecDeque<Reading>);

impl Default for RecentReadings {
    fn default() -> Self {
        Self([Reading::default()].into())
    }
}

impl RecentReadings {
    /// Returns the series and the operations to report for `reading`.
    fn add(&mut self, reading: Reading) -> (Values, BTreeMap<String, Values>) {
        let (minute_ago, previous) = (&self.0[0], &self.0[self.0.len() - 1]);
        let report = (reading.series_since(previous), reading.operations_since(minute_ago));
        if self.0.len() == INTERVALS_PER_MINUTE {
            self.0.pop_front();
        }
        self.0.push_back(reading);
        report
    }
}

/// The reported metrics at one point in time.
#[derive(Default)]
struct Reading {
    counters: Values,
    indeterminate: u64,
    uncounted_shards: u64,
    operations: BTreeMap<String, Values>,
    /// Counters by operation and name.
    traffic: BTreeMap<(String, String), u64>,
}

impl Reading {
    fn parse(text: &str) -> Self {
        let mut reading = Self::default();
        let mut process = Values::from([(format!("{VERSION}{}", env!("CARGO_PKG_VERSION")), 1)]);
        if let Some(gateway) = details::own_gateway() {
            process.insert(format!("{GATEWAY}{}", gateway.name), 1);
            process.insert(format!("{REGION}{}", gateway.region), 1);
        }
        for line in text.lines().filter_map(Line::parse) {
            let operation = || line.label("operation").unwrap_or_default();
            if let Some(name) = disk_name(&line).or_else(|| upstream_name(&line)) {
                process.insert(name, line.value as u64);
            } else if line.value <= 0.0 {
                continue;
            } else if line.name == "oncegate_indeterminate_records" {
                reading.indeterminate += line.value as u64;
            } else if line.name == "oncegate_shards_without_quorum" {
                reading.uncounted_shards += line.value as u64;
            } else if let Some(name) = counter_name(&line) {
                *reading.counters.entry(name).or_default() += line.value as u64;
            } else if let Some((name, value)) = operation_value(&line) {
                reading.operations.entry(operation()).or_default().insert(name, value);
            } else if let Some(name) = traffic_name(&line) {
                reading.traffic.insert((operation(), name), line.value as u64);
            }
        }
        reading.operations.entry(PROCESS.to_owned()).or_default().append(&mut process);
        reading
    }

    fn operations_since(&self, earlier: &Self) -> BTreeMap<String, Values> {
        let mut operations = self.operations.clone();
        for (key @ (operation, name), total) in &self.traffic {
            let increase = total.saturating_sub(*earlier.traffic.get(key).unwrap_or(&0));
            if increase > 0 {
                operations.entry(operation.clone()).or_default().insert(name.clone(), increase);
            }
        }
        operations
    }

    fn series_since(&self, previous: &Self) -> Values {
        let increases = self.counters.iter().map(|(name, total)| {
            (name.clone(), total.saturating_sub(*previous.counters.get(name).unwrap_or(&0)))
        });
        let gauges = [
            (INDETERMINATE.to_owned(), self.indeterminate),
            (UNCOUNTED_SHARDS.to_owned(), self.uncounted_shards),
        ];
        increases.chain(gauges).filter(|(_, value)| *value > 0).collect()
    }
}

fn counter_name(line: &Line<'_>) -> Option<String> {
    match (line.name, line.name.strip_suffix("_bucket")) {
        (gateway::EXECUTED | api::GRANTED, _) => Some(EXECUTED.into()),
        (gateway::REPLAYED | api::REPLAYED, _) => Some(REPLAYED.into()),
        (gateway::PASSED | gateway::RELEASED, _) => Some(PASSED.into()),
        (api::PROBLEMS, _) => Some(format!("{ERROR}{}", line.label("code")?)),
        (_, Some(gateway::CLAIM_SECONDS | api::CLAIM_SECONDS)) => {
            Some(format!("{CLAIM_BUCKET}{}", line.label("le")?))
        }
        _ => None,
    }
}

fn traffic_name(line: &Line<'_>) -> Option<String> {
    match line.name {
        api::OPERATION_REQUESTS => Some(format!("{OUTCOME}{}", line.label("outcome")?)),
        api::OPERATION_PROBLEMS => Some(format!("{ERROR}{}", line.label("code")?)),
        api::UNPROTECTED_REQUESTS => Some(UNPROTECTED.into()),
        api::PASSED_PROBLEMS => Some(PASSED_ERRORS.into()),
        process::OVERLOAD => Some(format!("{}{}", resources::REFUSED, line.label("resource")?)),
        gateway::AUTH_CALLS => Some(format!("{AUTH}{}", line.label("result")?)),
        _ => None,
    }
}

fn upstream_name(line: &Line<'_>) -> Option<String> {
    let prefix = match line.name {
        gateway::UPSTREAM_HEALTHY => UPSTREAM.to_owned(),
        gateway::UPSTREAM_SEEN_DOWN => SEEN_DOWN.to_owned(),
        gateway::UPSTREAM_AVAILABLE => format!("{AVAILABLE}{} ", line.label("role")?),
        _ => return None,
    };
    Some(format!("{prefix}{} {}", line.label("service")?, line.label("replica")?))
}

fn disk_name(line: &Line<'_>) -> Option<String> {
    let prefix = match line.name {
        "oncegate_disk_free_bytes" => DISK_FREE,
        "oncegate_disk_reserve_bytes" => DISK_RESERVE,
        "oncegate_store_bytes" => STORE_SIZE,
        _ => return None,
    };
    Some(format!("{prefix}{}", line.label("node")?))
}

fn operation_value(line: &Line<'_>) -> Option<(String, u64)> {
    let millis = (line.value * 1000.0).ceil() as u64;
    match line.name {
        gateway::SHADOW => Some((format!("{SHADOW}{}", line.label("verdict")?), line.value as u64)),
        gateway::EXECUTION_P99 => Some((EXECUTION_P99_MS.into(), millis)),
        api::HELD_P99 => Some((HELD_P99_MS.into(), millis)),
        api::LEASE => Some((LEASE_MS.into(), millis)),
        _ => None,
    }
}

/// One sample line.
struct Line<'a> {
    name: &'a str,
    labels: &'a str,
    value: f64,
}

impl<'a> Line<'a> {
    /// Returns `None` for comments and empty lines.
    fn parse(line: &'a str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        Some(Self { name, labels, value: value.parse().ok()? })
    }

    /// The unescaped value of a label.
    fn label(&self, wanted: &str) -> Option<String> {
        let mut rest = self.labels;
        loop {
            let (name, quoted) = rest.trim_start_matches(',').split_once("=\"")?;
            let (mut value, mut chars) = (String::new(), quoted.chars());
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => value.push(chars.next().map(|c| if c == 'n' { '\n' } else { c })?),
                    c => value.push(c),
                }
            }
            if name == wanted {
                return Some(value);
            }
            rest = chars.as_str();
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics::counter;
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn reports_increases_and_preserves_operation_names() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let operation = r#"POST /a/{id} ",verdict="x"#;
        let record = |count| {
            metrics::with_local_recorder(&recorder, || {
                counter!(gateway::EXECUTED).increment(count);
                counter!(api::GRANTED).increment(1);
                counter!(api::PROBLEMS, "code" => "key-reused").increment(count);
                counter!(gateway::SHADOW, "operation" => operation, "verdict" => "new")
                    .increment(count);
            });
            Reading::parse(&recorder.handle().render())
        };
        let (first, second) = (record(5), record(2));
        let expected = Values::from([(EXECUTED.into(), 3), ("error:key-reused".into(), 2)]);
        assert_eq!(second.series_since(&first), expected);
        assert_eq!(second.operations[operation]["shadow:new"], 7);
    }

    #[test]
    fn traffic_is_reported_for_one_minute() {
        let text = format!("{}{{operation=\"a\",outcome=\"passed\"}} 7", api::OPERATION_REQUESTS);
        let mut recent = RecentReadings::default();
        for _ in 0..INTERVALS_PER_MINUTE {
            assert_eq!(recent.add(Reading::parse(&text)).1["a"]["outcome:passed"], 7);
        }
        assert!(!recent.add(Reading::parse(&text)).1.contains_key("a"));
    }

    #[test]
    fn each_node_of_a_process_reports_its_disk_even_when_full() {
        let text = "oncegate_disk_free_bytes{node=\"1\"} 0\noncegate_disk_free_bytes{node=\"2\"} 9";
        let values = &Reading::parse(text).operations[PROCESS];
        assert_eq!((values["disk_free:1"], values["disk_free:2"]), (0, 9));
    }
}
