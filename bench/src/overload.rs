//! Offers a gateway fixed multiples of its capacity, and checks what becomes of the excess.

mod arrivals;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::load::{self, with_timeout};
use crate::metrics;
use crate::options::{Case, Options};
use crate::server::Server;
use crate::workloads::proxy::{Answer, ProxyClient};

const LOADS: [f64; 5] = [0.25, 0.5, 0.8, 2.0, 5.0];

/// Bounds each measurement at or above capacity. Only the tail needs longer steps.
const SATURATED_MAX: Duration = Duration::from_secs(5);

/// Longer than the default lease, after which an abandoned key becomes indeterminate.
const LEASE_WAIT: Duration = Duration::from_secs(12);

#[derive(Serialize)]
pub struct Row {
    steps: Vec<Step>,
    /// Refused requests that were sent again after the load.
    retries: usize,
    /// Those that were not then executed for the first time.
    failed_retries: usize,
    indeterminate: f64,
}

#[derive(Serialize)]
struct Step {
    /// Requests per second in a closed loop just before, because a machine's speed can drift.
    capacity: f64,
    /// The offered rate as a multiple of the capacity.
    load: f64,
    goodput: f64,
    p50_ms: f64,
    p99_ms: f64,
    refused_per_s: f64,
    refusal_p50_ms: f64,
    refusal_p99_ms: f64,
    /// Requests that found all of the generator's connections busy.
    unsent_per_s: f64,
    errors: u64,
    first_error: Option<String>,
}

pub async fn measure(options: &Options, server: &Server, case: Case) -> Result<Row> {
    let endpoint = &options.endpoints[0];
    let short = options.seconds.min(SATURATED_MAX);
    let window = |length| {
        let start = Instant::now() + options.warm_up;
        start..start + length
    };

    let (mut steps, mut refused) = (Vec::new(), Vec::new());
    let mut pool = arrivals::Pool::connect(endpoint).await?;
    for load in LOADS {
        let clients = server.clients(case).await?.0;
        let completed = load::run(clients, window(short)).await?.latency.len();
        let capacity = completed as f64 / short.as_secs_f64();
        ensure!(capacity > 0.0, "no protected request succeeded");
        let length = if load < 1.0 { options.seconds } else { short };
        let rate = |count: u64| count as f64 / length.as_secs_f64();
        let outcome = pool.offer(load * capacity, window(length)).await?;
        steps.push(Step {
            capacity,
            load,
            goodput: rate(outcome.executed.len()),
            p50_ms: load::milliseconds(&outcome.executed, 0.5),
            p99_ms: load::milliseconds(&outcome.executed, 0.99),
            refused_per_s: rate(outcome.refused.len()),
            refusal_p50_ms: load::milliseconds(&outcome.refused, 0.5),
            refusal_p99_ms: load::milliseconds(&outcome.refused, 0.99),
            unsent_per_s: rate(outcome.unsent),
            errors: outcome.errors,
            first_error: outcome.first_error,
        });
        refused.extend(outcome.refused_keys);
    }
    drop(pool);

    sleep(LEASE_WAIT).await;
    let (mut client, mut failed_retries) = (ProxyClient::passthrough(endpoint).await?, 0);
    for key in &refused {
        let answer = with_timeout(client.attempt(key)).await;
        failed_retries += usize::from(!matches!(answer, Ok(Answer::Executed)));
    }
    let indeterminate = with_timeout(metrics::scrape(&options.metrics)).await?.indeterminate;
    let indeterminate = indeterminate.context("no node reports its indeterminate keys")?;
    Ok(Row { steps, retries: refused.len(), failed_retries, indeterminate })
}
