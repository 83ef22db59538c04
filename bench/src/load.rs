//! Runs clients in closed loops and records their latency.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use async_trait::async_trait;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

#[async_trait]
pub trait Client: Send {
    /// Performs one timed iteration of the workload and checks its result.
    async fn execute(&mut self) -> Result<()>;

    /// Runs after each iteration, untimed. Returns whether to continue.
    async fn proceed(&mut self, deadline: Instant) -> bool {
        Instant::now() < deadline
    }
}

pub struct Outcome {
    /// Microseconds per successful iteration that ended within the window.
    pub latency: Histogram<u64>,
    /// Successful iterations, including those outside the window.
    pub successes: u64,
    pub errors: u64,
    pub first_error: Option<String>,
    /// Kept open until cost is sampled: a PostgreSQL backend exits with its connection.
    pub clients: Vec<Box<dyn Client>>,
}

impl Outcome {
    fn new() -> Result<Self> {
        let latency = Histogram::new(3)?;
        Ok(Self { latency, successes: 0, errors: 0, first_error: None, clients: Vec::new() })
    }

    fn merge(&mut self, other: Self) -> Result<()> {
        self.successes += other.successes;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
        self.clients.extend(other.clients);
        Ok(self.latency.add(other.latency)?)
    }
}

/// Runs the clients until `window` ends. The time before it is the warm-up.
pub async fn run(clients: Vec<Box<dyn Client>>, window: Range<Instant>) -> Result<Outcome> {
    let tasks: JoinSet<_> =
        clients.into_iter().map(|client| run_client(client, window.clone())).collect();
    let mut total = Outcome::new()?;
    for outcome in tasks.join_all().await {
        total.merge(outcome?)?;
    }
    Ok(total)
}

/// Runs one iteration of every client, waits for them all, and repeats that.
pub async fn run_rounds(clients: Vec<Box<dyn Client>>, rounds: u32) -> Result<Outcome> {
    let mut total = Outcome { clients, ..Outcome::new()? };
    for _ in 0..rounds {
        let (clients, now) = (std::mem::take(&mut total.clients), Instant::now());
        total.merge(run(clients, now..now).await?)?;
    }
    Ok(total)
}

/// A quantile of a histogram of microseconds.
pub fn milliseconds(latency: &Histogram<u64>, quantile: f64) -> f64 {
    latency.value_at_quantile(quantile) as f64 / 1000.0
}

async fn run_client(mut client: Box<dyn Client>, window: Range<Instant>) -> Result<Outcome> {
    let mut outcome = Outcome::new()?;
    loop {
        let start = Instant::now();
        match with_timeout(client.execute()).await {
            Ok(()) => {
                let end = Instant::now();
                outcome.successes += 1;
                if window.contains(&end) {
                    outcome.latency += (end - start).as_micros() as u64;
                }
            }
            Err(error) => {
                outcome.errors += 1;
                outcome.first_error.get_or_insert_with(|| format!("{error:#}"));
                sleep(ERROR_BACKOFF).await;
            }
        }
        if !client.proceed(window.end).await {
            outcome.clients.push(client);
            return Ok(outcome);
        }
    }
}

pub async fn with_timeout<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(REQUEST_TIMEOUT, request).await.context("request timed out")?
}
