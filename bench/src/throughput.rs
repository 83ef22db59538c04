//! Measures throughput, latency and cost in a closed loop.

use std::path::Path;

use anyhow::Result;
use serde::Serialize;
use tokio::time::Instant;

use crate::cost::{self, Cost};
use crate::load::{self, with_timeout};
use crate::options::{Case, Options};
use crate::server::Server;
use crate::workloads::Workload;
use crate::{metrics, procfs};

/// One measurement. If no operation succeeded, the per-operation values are `null`.
#[derive(Serialize)]
pub struct Row {
    workload: Workload,
    clients: usize,
    batch_size: usize,
    ops_per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    errors: u64,
    first_error: Option<String>,
    contended_keys: usize,
    violations: usize,
    #[serde(flatten)]
    cost: Cost,
    node_peak_rss_mib: Vec<f64>,
    fsyncs_per_op: Option<f64>,
    entries_per_op: Option<f64>,
    disk_reads_per_op: Option<f64>,
    disk_bytes_per_op: Option<f64>,
}

impl Row {
    pub fn summary(&self) -> String {
        format!(
            "{:.0} ops/s, p50 {:.2} ms, p99 {:.2} ms, {:.1} CPU us/op, {} errors",
            self.ops_per_s, self.p50_ms, self.p99_ms, self.cost.server_cpu_us_per_op, self.errors
        )
    }
}

pub async fn measure(options: &Options, server: &Server, case: Case) -> Result<Row> {
    let (clients, race) = server.clients(case).await?;
    let trees = procfs::trees(&options.pids);
    // A scrape under load would add latency, so the log counters also span the warm-up.
    let log_before = with_timeout(metrics::scrape(&options.metrics)).await?;
    let records = options.records.as_deref().filter(|_| case.workload == Workload::Cycle);
    let disk_before = records.and_then(bytes_in);
    let start = Instant::now() + options.warm_up;
    let end = start + options.seconds;
    let (outcome, before, after) = tokio::try_join!(
        load::run(clients, start..end),
        cost::sample_at(start, trees.clone()),
        cost::sample_at(end, trees.clone()),
    )?;
    let log_after = with_timeout(metrics::scrape(&options.metrics)).await?;

    let batch_size = if case.workload == Workload::Batch { options.batch_size.get() } else { 1 };
    let ops = |iterations: u64| iterations as f64 * batch_size as f64;
    let ops_per_s = ops(outcome.latency.len()) / options.seconds.as_secs_f64();
    let latency_ms = |quantile| load::milliseconds(&outcome.latency, quantile);
    let per_op = |before: Option<f64>, after: Option<f64>| {
        Some((after? - before.unwrap_or(0.0)) / ops(outcome.successes))
    };
    Ok(Row {
        workload: case.workload,
        clients: case.clients,
        batch_size,
        ops_per_s,
        p50_ms: latency_ms(0.5),
        p99_ms: latency_ms(0.99),
        max_ms: latency_ms(1.0),
        errors: outcome.errors,
        first_error: outcome.first_error,
        contended_keys: race.rounds(),
        violations: race.violations(),
        cost: Cost::between(&before, &after, ops_per_s),
        node_peak_rss_mib: trees.iter().map(|pids| procfs::peak_memory_mib(pids)).collect(),
        fsyncs_per_op: per_op(log_before.fsyncs, log_after.fsyncs),
        entries_per_op: per_op(log_before.entries, log_after.entries),
        disk_reads_per_op: per_op(log_before.disk_reads, log_after.disk_reads),
        disk_bytes_per_op: per_op(disk_before, records.and_then(bytes_in)),
    })
}

/// The size of a file or directory; `None` if it is gone, as files are after a compaction.
fn bytes_in(path: &Path) -> Option<f64> {
    let metadata = path.metadata().ok()?;
    if !metadata.is_dir() {
        return Some(metadata.len() as f64);
    }
    Some(path.read_dir().ok()?.flatten().filter_map(|entry| bytes_in(&entry.path())).sum())
}
