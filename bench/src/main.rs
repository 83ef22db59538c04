//! The load generator of the peer benchmark. See README.md.

mod cost;
mod http;
mod keys;
mod load;
mod metrics;
mod options;
mod procfs;
mod server;
mod stores;
mod workloads;

use anyhow::Result;
use clap::Parser;
use serde::Serialize;
use tokio::time::Instant;

use cost::Cost;
use load::with_timeout;
use options::{Case, Options};
use server::Server;
use workloads::Workload;
use workloads::contend::Race;

/// One measurement. If no operation succeeded, the per-operation values are `null`.
#[derive(Serialize)]
struct Row<'a> {
    suite: &'a str,
    server: &'a str,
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
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    let mut server = Server::connect(&options).await?;
    for &case in &options.cases {
        server.preload(case.workload, options.replay_keys.get()).await?;
        let row = measure(&options, &server, case).await?;
        println!("{}", serde_json::to_string(&row)?);
        eprintln!(
            "  {:?} x{}: {:.0} ops/s, p50 {:.2} ms, p99 {:.2} ms, {:.1} CPU us/op, {} errors",
            row.workload,
            row.clients,
            row.ops_per_s,
            row.p50_ms,
            row.p99_ms,
            row.cost.server_cpu_us_per_op,
            row.errors
        );
    }
    Ok(())
}

async fn measure<'a>(options: &'a Options, server: &Server, case: Case) -> Result<Row<'a>> {
    let race = Race::new(case.clients);
    let mut clients = Vec::new();
    for index in 0..case.clients {
        clients.push(with_timeout(server.client(case.workload, index, &race)).await?);
    }
    let trees = procfs::trees(&options.pids);
    // A scrape under load would add latency, so the log counters also span the warm-up.
    let log_before = with_timeout(metrics::scrape(&options.metrics)).await?;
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
    let latency_ms = |quantile| outcome.latency.value_at_quantile(quantile) as f64 / 1000.0;
    let per_op = |before: Option<f64>, after: Option<f64>| {
        Some((after? - before.unwrap_or(0.0)) / ops(outcome.successes))
    };
    Ok(Row {
        suite: &options.suite,
        server: &options.server,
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
    })
}
