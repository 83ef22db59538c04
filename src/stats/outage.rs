//! Notices that the payments of an operation have stopped. Nothing here affects a request.
//!
//! Each process reports its latest success, and a sample of its failures since then. A reader drops
//! the failures from before the latest success of any process, and judges the rest. So an outage
//! ends with one payment, although some gateway may never get another request.

mod cause;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use cluster::stats::{INTERVAL, RETENTION, Report, Values};
use cluster::{Clock, SystemClock};
use metrics::gauge;
use protocol::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) use self::cause::Cause;
use crate::telemetry::metrics::api::MONEY_STOPPED;

/// How many server errors in a row are an outage, whoever has sent the requests.
const ERRORS_MIN: usize = 5;

/// A 4xx is usually about its caller. So one process must see this many, of which only a few count
/// for each caller.
const REJECTIONS_MIN: usize = 10;
const CALLER_REJECTIONS_MAX: usize = 3;

/// The size of a process's sample for one operation.
const SAMPLE_MAX: usize = 16;

/// Starts a name in the report of an operation. The rest is a [`Run`] in JSON.
const REPORTED: &str = "run:";

/// A run outlives a change of the policy, unless its operation no longer has `money`.
static RUNS: Mutex<BTreeMap<String, Weak<Mutex<Run>>>> = Mutex::new(BTreeMap::new());

/// Collects the results of one operation in this process.
#[derive(Debug)]
pub(super) struct Watch(Arc<Mutex<Run>>);

/// The latest success that a process knows of, and its failures since then, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Run {
    succeeded_at: Option<Timestamp>,
    failures: Vec<Failure>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Failure {
    at: Timestamp,
    cause: Cause,
    /// A few bits of a digest, which compare only within one process.
    caller: u16,
}

/// An operation whose payments have stopped.
#[derive(Debug, PartialEq)]
pub(crate) struct Outage {
    pub(crate) operation: String,
    pub(crate) since: Timestamp,
    pub(crate) last_failure: Timestamp,
    /// In the order in which they appeared.
    pub(crate) causes: Vec<Cause>,
}

impl Watch {
    pub(super) fn of(operation: &str) -> Self {
        let mut runs = lock(&RUNS);
        let run = runs.get(operation).and_then(Weak::upgrade).unwrap_or_default();
        runs.insert(operation.to_owned(), Arc::downgrade(&run));
        Self(run)
    }

    pub(super) fn succeeded(&self) {
        *lock(&self.0) = Run { succeeded_at: Some(SystemClock.wall()), failures: Vec::new() };
    }

    pub(super) fn failed(&self, cause: Cause, caller: u64) {
        lock(&self.0).add(Failure { at: SystemClock.wall(), cause, caller: caller as u16 });
    }
}

impl Run {
    /// A full sample keeps its first failure, and drops the oldest one that tells the least.
    fn add(&mut self, new: Failure) {
        if self.failures.len() == SAMPLE_MAX {
            let novelty = |old: &Failure| (old.cause != new.cause, old.caller != new.caller);
            let dropped = (1..SAMPLE_MAX).min_by_key(|index| novelty(&self.failures[*index]));
            self.failures.remove(dropped.unwrap_or_default());
        }
        self.failures.push(new);
    }

    /// Notes a success of any process.
    fn forget_until(&mut self, succeeded_at: Option<Timestamp>) {
        self.succeeded_at = self.succeeded_at.max(succeeded_at);
        self.failures.retain(|failure| Some(failure.at) > succeeded_at);
    }

    fn rejects_many_callers(&self) -> bool {
        let mut by_caller = BTreeMap::<u16, usize>::new();
        for failure in self.failures.iter().filter(|failure| failure.cause.is_rejection()) {
            *by_caller.entry(failure.caller).or_default() += 1;
        }
        let counted = by_caller.into_values().map(|count| count.min(CALLER_REJECTIONS_MAX));
        counted.sum::<usize>() >= REJECTIONS_MIN
    }

    fn to_value(&self) -> (String, u64) {
        (format!("{REPORTED}{}", serde_json::to_string(self).unwrap_or_default()), 1)
    }

    /// Drops a success from a clock that was ahead, which would hide every failure until its time.
    fn of(values: &Values, now: Timestamp) -> Option<Self> {
        let json = values.keys().find_map(|name| name.strip_prefix(REPORTED))?;
        let mut run: Self = serde_json::from_str(json).ok()?;
        run.succeeded_at.take_if(|at| at.since(now) > INTERVAL);
        Some(run)
    }
}

impl Outage {
    /// The outages that the latest reports of the processes show, also of those that have stopped.
    pub(crate) fn all<'a>(reports: impl Iterator<Item = &'a Report>, now: Timestamp) -> Vec<Self> {
        let mut runs = BTreeMap::<&str, Vec<Run>>::new();
        for (operation, values) in reports.flat_map(|report| &report.operations) {
            runs.entry(operation).or_default().extend(Run::of(values, now));
        }
        runs.into_iter().filter_map(|(operation, runs)| Self::of(operation, runs, now)).collect()
    }

    fn of(operation: &str, mut runs: Vec<Run>, now: Timestamp) -> Option<Self> {
        let succeeded_at = runs.iter().filter_map(|run| run.succeeded_at).max();
        runs.iter_mut().for_each(|run| run.forget_until(succeeded_at));
        let mut failures = Vec::from_iter(runs.iter().flat_map(|run| &run.failures));
        failures.sort_by_key(|failure| failure.at);
        let (first, last) = (failures.first()?, failures.last()?);

        let errors = failures.iter().filter(|failure| !failure.cause.is_rejection()).count();
        // Without a success, nothing says that the route's requests are meant to have one.
        let is_outage = errors >= ERRORS_MIN
            || (succeeded_at.is_some() && runs.iter().any(Run::rejects_many_callers));
        if !is_outage || now.since(last.at) > RETENTION {
            return None;
        }

        let mut causes = Vec::new();
        for failure in &failures {
            if !causes.contains(&failure.cause) {
                causes.push(failure.cause);
            }
        }
        let operation = operation.to_owned();
        Some(Self { operation, since: first.at, last_failure: last.at, causes })
    }
}

/// Adds this process's runs to its report. Earlier releases ignore them.
pub(super) fn report(operations: &mut BTreeMap<String, Values>) {
    for (operation, run) in lock(&RUNS).iter() {
        let Some(run) = run.upgrade() else { continue };
        let run = lock(&run);
        if run.succeeded_at.is_some() || !run.failures.is_empty() {
            operations.entry(operation.clone()).or_default().extend([run.to_value()]);
        }
    }
}

/// Takes over the successes of other processes, whose reports do not outlast a rolling restart.
pub(super) fn learn<'a>(reports: impl Iterator<Item = &'a Report>, now: Timestamp) {
    let runs = lock(&RUNS);
    for (operation, values) in reports.flat_map(|report| &report.operations) {
        if let Some((own, other)) =
            runs.get(operation).and_then(Weak::upgrade).zip(Run::of(values, now))
        {
            lock(&own).forget_until(other.succeeded_at);
        }
    }
}

/// Exports the verdict on each operation that has, or had, `money`.
pub(super) fn publish(outages: &[Outage]) {
    for operation in lock(&RUNS).keys() {
        let is_stopped = outages.iter().any(|outage| outage.operation == *operation);
        gauge!(MONEY_STOPPED, "operation" => operation.clone()).set(u8::from(is_stopped));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
