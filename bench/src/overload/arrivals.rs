//! An open loop: requests leave on a schedule, whether or not earlier ones have been answered.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::keys::NewKeys;
use crate::load::with_timeout;
use crate::workloads::proxy::{Answer, ProxyClient};

/// Twice as many as a gateway has execution slots.
const CONNECTIONS: usize = 4096;

/// One in this many refused keys is kept for a retry.
const RETRY_SAMPLE: u32 = 200;

/// The generator's idle connections.
pub struct Pool {
    endpoint: String,
    /// `None` stands for a connection that has failed, and is opened again on its next use.
    idle: Vec<Option<ProxyClient>>,
}

/// The requests that ended within the window. Latency is in microseconds from the scheduled time,
/// so it includes any delay of the generator.
pub struct Outcome {
    pub executed: Histogram<u64>,
    pub refused: Histogram<u64>,
    pub refused_keys: Vec<String>,
    pub unsent: u64,
    pub errors: u64,
    pub first_error: Option<String>,
}

struct Finished {
    key: String,
    time: Range<Instant>,
    result: Result<(ProxyClient, Answer)>,
}

impl Pool {
    pub async fn connect(endpoint: &str) -> Result<Self> {
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS {
            idle.push(Some(with_timeout(ProxyClient::warmed_up(endpoint)).await?));
        }
        Ok(Self { endpoint: endpoint.to_owned(), idle })
    }

    /// Sends `rate` requests per second, as a Poisson process, until `window` ends.
    pub async fn offer(&mut self, rate: f64, window: Range<Instant>) -> Result<Outcome> {
        let (mut outcome, mut running) = (Outcome::new()?, JoinSet::new());
        let (mut keys, mut due) = (NewKeys::new(), Instant::now());
        while due < window.end {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            while let Some(finished) = running.try_join_next() {
                self.idle.push(outcome.record(finished?, &window));
            }
            match self.idle.pop() {
                Some(client) => {
                    running.spawn(send(client, self.endpoint.clone(), keys.next().id, due));
                }
                None => outcome.unsent += u64::from(window.contains(&due)),
            }
            due += Duration::from_secs_f64(-(1.0 - fastrand::f64()).ln() / rate);
        }
        for finished in running.join_all().await {
            self.idle.push(outcome.record(finished, &window));
        }
        Ok(outcome)
    }
}

async fn send(idle: Option<ProxyClient>, endpoint: String, key: String, due: Instant) -> Finished {
    let result = with_timeout(async {
        let mut client = match idle.filter(ProxyClient::is_open) {
            Some(client) => client,
            None => ProxyClient::passthrough(&endpoint).await?,
        };
        let answer = client.attempt(&key).await?;
        Ok((client, answer))
    });
    let result = result.await;
    Finished { key, time: due..Instant::now(), result }
}

impl Outcome {
    fn new() -> Result<Self> {
        Ok(Self {
            executed: Histogram::new(3)?,
            refused: Histogram::new(3)?,
            refused_keys: Vec::new(),
            unsent: 0,
            errors: 0,
            first_error: None,
        })
    }

    /// Counts a request, and returns its connection unless that has failed.
    fn record(&mut self, finished: Finished, window: &Range<Instant>) -> Option<ProxyClient> {
        let Finished { key, time, result } = finished;
        let failed = |error: &anyhow::Error| {
            self.errors += 1;
            self.first_error.get_or_insert_with(|| format!("{error:#}"));
        };
        let (client, answer) = result.inspect_err(failed).ok()?;
        if answer == Answer::Refused && fastrand::u32(..RETRY_SAMPLE) == 0 {
            self.refused_keys.push(key);
        }
        if window.contains(&time.end) {
            let latency = match answer {
                Answer::Executed => &mut self.executed,
                Answer::Refused => &mut self.refused,
            };
            *latency += (time.end - time.start).as_micros() as u64;
        }
        Some(client)
    }
}
