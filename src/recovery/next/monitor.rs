//! Counts the unfinished requests in the shards that this node leads, for its gauges and its log.
//!
//! Nothing that it reads is encrypted, so it also works on a node that lacks a key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Client, SubmitError};
use metrics::gauge;
use protocol::cause::Cause;
use protocol::next::{Actor, next};
use protocol::record::Generation;
use protocol::{Millis, Record, RecordName, Timestamp};
use tokio::sync::watch;

use super::{Forecast, is_listed_as_retried};
use crate::net::shutdown::Stop;
use crate::schemes::ClusterPolicy;
use crate::telemetry::metrics::reconciler::{UNFINISHED, UNFINISHED_AGE};

/// Bounds on the pause between counts, which is twenty times as long as the last one took.
const PAUSE_MIN: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(60);

const PAGE: usize = 100;
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A step is logged at most this often, and only while it has had an attempt within this time.
const LOG_INTERVAL: Millis = Millis::from_secs(60);

/// The most steps that are logged in that time. Applications may put IDs into their names.
const STEPS_MAX: usize = 20;

/// An operation's name, and that of the step if the handler has reported one.
type StepName = (String, Option<String>);

/// The result of one count.
#[derive(Default)]
struct Tally {
    actors: BTreeMap<(String, Actor), Waiting>,
    steps: BTreeMap<StepName, FailingStep>,
}

#[derive(Clone, Copy, Default)]
struct Waiting {
    requests: u32,
    oldest: Millis,
}

/// The requests that have recently failed at one step, with the details of one of them.
struct FailingStep {
    requests: u32,
    cause: &'static str,
    error: Option<String>,
    log_id: String,
}

struct Monitor {
    /// A label of the gauges, because `oncegate dev` runs several nodes in one process.
    node: String,
    /// The operations with gauges, which must return to zero.
    exported: BTreeSet<String>,
    logged_at: BTreeMap<StepName, Timestamp>,
}

/// Runs until `stop`. It is idle until a policy is loaded.
pub(crate) async fn run(
    client: Client,
    policy: watch::Receiver<Option<Arc<ClusterPolicy>>>,
    mut stop: Stop,
) {
    // A standalone gateway leads no shard.
    let Some(node) = client.status().id else { return };
    let mut monitor = Monitor {
        node: node.to_string(),
        exported: [String::new()].into(),
        logged_at: BTreeMap::new(),
    };
    monitor.export(&Tally::default());

    loop {
        let started = Instant::now();
        let active = policy.borrow().clone();
        if let Some(active) = active {
            let forecast = Forecast::new(&client.clone().into(), &active);
            match Tally::count(&client, &forecast).await {
                Ok(tally) => {
                    monitor.export(&tally);
                    monitor.log(tally, client.time());
                }
                Err(error) => tracing::debug!(%error, "cannot count the unfinished requests"),
            }
        }

        tokio::select! {
            () = tokio::time::sleep((started.elapsed() * 20).clamp(PAUSE_MIN, PAUSE_MAX)) => {}
            () = stop.requested() => return,
        }
    }
}

impl Tally {
    async fn count(records: &Client, forecast: &Forecast) -> Result<Self, SubmitError> {
        let mut tally = Self::default();

        let mut after = None;
        loop {
            let page = records.indeterminate_led(after, PAGE).await?;
            for queued in page.iter().filter(|queued| !is_listed_as_retried(&queued.record)) {
                tally.add(forecast, &queued.name, &queued.record);
            }
            let Some(last) = page.get(PAGE - 1) else { break };
            after = Some((last.since, last.name.clone()));
        }

        for shard in records.led_shards() {
            let mut after = None;
            loop {
                let deadline = Instant::now() + PAGE_TIMEOUT;
                let page = records.retried(vec![shard], after, deadline).await?;
                for (name, record) in &page.records {
                    if is_listed_as_retried(record) {
                        tally.add(forecast, name, record);
                    }
                }
                let Some(last) = page.next else { break };
                after = Some(last);
            }
        }
        Ok(tally)
    }

    fn add(&mut self, forecast: &Forecast, name: &RecordName, record: &Record) {
        let now = forecast.store.time();
        let Some((label, operation)) = forecast.operation(name, record) else { return };
        let Some(next) = next(record, &operation, now) else { return };
        let Some(generation) = record.generation() else { return };

        let waiting = self.actors.entry((label.to_owned(), next.actor())).or_default();
        waiting.requests += 1;
        // Age pages a person, who can do nothing about a key that is still open to takeover, and
        // need do nothing about one that expires.
        let is_queued = record.indeterminate_since().is_some() && !generation.terms.expires_unknown;
        if generation.journal.is_some() || is_queued {
            waiting.oldest = waiting.oldest.max(now.since(generation.began_at()));
        }

        // A healthy gateway learns its database's identity from one attempt that runs nothing.
        let has_run_nothing = generation.journal.iter().any(|journal| journal.has_run_nothing());
        let is_finding_database = generation.cause() == Cause::WrongDatabase
            && (has_run_nothing || next.actor() == Actor::Attempt);

        let is_recent = now.since(generation.granted_at) < LOG_INTERVAL;
        if is_recent && !generation.is_held() && !is_finding_database {
            self.add_failure(label, name, generation);
        }
    }

    /// A request without a journal is left out, because it is logged when it enters the queue.
    fn add_failure(&mut self, operation: &str, name: &RecordName, generation: &Generation) {
        let Some(journal) = &generation.journal else { return };
        let report = journal.steps.report.as_deref();
        let step = (operation.to_owned(), report.and_then(|report| report.step.clone()));

        if let Some(known) = self.steps.get_mut(&step) {
            known.requests += 1;
        } else if self.steps.len() < STEPS_MAX {
            let failing = FailingStep {
                requests: 1,
                cause: generation.cause().name(),
                error: report.and_then(|report| report.error.clone()),
                log_id: name.log_id(),
            };
            self.steps.insert(step, failing);
        }
    }
}

impl Monitor {
    fn export(&mut self, tally: &Tally) {
        self.exported.extend(tally.actors.keys().map(|(operation, _)| operation.clone()));
        for operation in &self.exported {
            for actor in Actor::ALL {
                let waiting = tally.actors.get(&(operation.clone(), actor));
                let Waiting { requests, oldest } = waiting.copied().unwrap_or_default();
                let labels = [
                    ("node", self.node.clone()),
                    ("operation", operation.clone()),
                    ("actor", actor.name().into()),
                ];
                gauge!(UNFINISHED, &labels).set(requests);
                gauge!(UNFINISHED_AGE, &labels).set((oldest.get() / 1000) as f64);
            }
        }
    }

    fn log(&mut self, tally: Tally, now: Timestamp) {
        self.logged_at.retain(|_, at| (*at..at.plus(LOG_INTERVAL)).contains(&now));
        for (name, FailingStep { requests, cause, error, log_id }) in tally.steps {
            if self.logged_at.len() >= STEPS_MAX || self.logged_at.contains_key(&name) {
                continue;
            }
            let (operation, step) = &name;
            tracing::warn!(
                operation,
                step,
                error,
                cause,
                requests,
                log_id,
                "requests are failing; see `oncegate records list --by-step`"
            );
            self.logged_at.insert(name, now);
        }
    }
}
