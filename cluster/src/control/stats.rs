//! Recent cluster-wide statistics, held in memory.
//!
//! Every process sends a [`Report`] to every node at the same wall clock times, and each node sums
//! them. Nothing is retried or stored on disk. A reader combines the copies of several nodes, which
//! fills the gaps that a restart or a partition leaves in one of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::router::Router;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Reply, Request};
use crate::types::NodeId;

/// The time between two reports of a process.
pub const INTERVAL: Millis = Millis::from_secs(5);

/// How long reports are kept.
pub const RETENTION: Millis = Millis::from_secs(3600);

const TIMEOUT: Duration = Duration::from_secs(1);

/// The number of other nodes that a reader queries.
const COPIES: usize = 2;

/// These limits keep a whole [`History`] below the frame size.
const SERIES_MAX: usize = 96;
const SERIES_NAME_BYTES_MAX: usize = 48;
const REPORT_BYTES_TOTAL_MAX: usize = 4 << 20;

/// Values by name.
pub type Values = BTreeMap<String, u64>;

/// The statistics of one process for one interval.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Identifies the process until it exits.
    pub process: u64,
    /// The name shown to operators.
    pub name: String,
    /// The end of the interval, a multiple of [`INTERVAL`].
    pub at: Timestamp,
    /// Values that are summed over all processes and kept for each interval.
    pub series: Values,
    /// Values by operation, of which only the latest are kept.
    pub operations: BTreeMap<String, Values>,
}

impl Report {
    /// An empty report.
    pub fn new(process: u64, name: String, at: Timestamp) -> Self {
        Self { process, name, at, series: Values::new(), operations: BTreeMap::new() }
    }
}

/// The sum of the reports for one interval.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// The number of processes that reported.
    pub processes: u64,
    /// The sums of [`Report::series`].
    pub series: Values,
}

/// The statistics of the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// Samples by the end of their interval.
    pub samples: BTreeMap<Timestamp, Sample>,
    /// The latest report of each process.
    pub processes: BTreeMap<u64, Report>,
}

impl History {
    /// Takes whatever is more complete in another node's copy.
    fn merge(&mut self, other: Self) {
        for (at, sample) in other.samples {
            if self.samples.get(&at).is_none_or(|own| own.processes < sample.processes) {
                self.samples.insert(at, sample);
            }
        }
        for (process, report) in other.processes {
            if self.processes.get(&process).is_none_or(|own| own.at < report.at) {
                self.processes.insert(process, report);
            }
        }
    }
}

/// The reports that this process has received.
#[derive(Default)]
struct Store {
    samples: BTreeMap<Timestamp, Sample>,
    /// Each process's latest report and its encoded size.
    latest: BTreeMap<u64, (Report, usize)>,
}

impl Store {
    fn add(&mut self, report: Report, bytes: usize, now: Timestamp) {
        let is_kept = |at: Timestamp| now.since(at) <= RETENTION && at.since(now) <= INTERVAL;
        self.samples.retain(|at, _| is_kept(*at));
        self.latest.retain(|_, (report, _)| is_kept(report.at));
        let is_new = self.latest.get(&report.process).is_none_or(|(last, _)| last.at < report.at);
        if !(is_new && is_kept(report.at) && report.at.as_millis().is_multiple_of(INTERVAL.get())) {
            return;
        }
        let sample = self.samples.entry(report.at).or_default();
        sample.processes += 1;
        for (name, value) in &report.series {
            if let Some(sum) = sample.series.get_mut(name) {
                *sum = sum.saturating_add(*value);
            } else if sample.series.len() < SERIES_MAX && name.len() <= SERIES_NAME_BYTES_MAX {
                sample.series.insert(name.clone(), *value);
            }
        }
        self.latest.remove(&report.process);
        let used: usize = self.latest.values().map(|(_, bytes)| bytes).sum();
        if used + bytes <= REPORT_BYTES_TOTAL_MAX {
            self.latest.insert(report.process, (report, bytes));
        }
    }

    fn since(&self, start: Timestamp) -> History {
        History {
            samples: self.samples.range(start..).map(|(at, it)| (*at, it.clone())).collect(),
            processes: self.processes(),
        }
    }

    fn processes(&self) -> BTreeMap<u64, Report> {
        self.latest.iter().map(|(id, (report, _))| (*id, report.clone())).collect()
    }
}

/// Sends, collects and reads reports.
pub struct Stats {
    router: Arc<Router>,
    store: Mutex<Store>,
}

impl Stats {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        Self { router, store: Mutex::default() }
    }

    /// Sends a report to every connected node. Failures are ignored.
    pub async fn publish(&self, report: Report) {
        let body = Bytes::from(codec::encode_large(codec::STATS_REPORT, &report));
        self.store().add(report, body.len(), self.router.guard().wall());
        self.call(self.router.transport().connected(), Opcode::PublishStats, body).await;
    }

    /// The samples since `start`. Needs no quorum: with no node in reach, this is the local copy.
    pub async fn history(&self, start: Timestamp) -> History {
        let mut nodes = self.router.transport().connected();
        nodes.truncate(COPIES);
        let body = codec::encode(codec::STATS_REQUEST, &start).into();
        let copies = self.call(nodes, Opcode::GetStats, body).await;
        let mut history = self.store().since(start);
        for copy in copies.iter().filter_map(|it| codec::decode(codec::STATS_HISTORY, it).ok()) {
            history.merge(copy);
        }
        history
    }

    /// The latest report that has arrived from each process.
    pub(crate) fn received(&self) -> BTreeMap<u64, Report> {
        self.store().processes()
    }

    /// Serves [`Opcode::PublishStats`].
    pub(crate) fn serve_publish(&self, body: &[u8], reply: Reply) {
        let Ok(report) = codec::decode(codec::STATS_REPORT, body) else { return reply.refuse() };
        self.store().add(report, body.len(), self.router.guard().wall());
        reply.send(Bytes::new());
    }

    /// Serves [`Opcode::GetStats`].
    pub(crate) fn serve_history(&self, body: &[u8], reply: Reply) {
        let Ok(start) = codec::decode(codec::STATS_REQUEST, body) else { return reply.refuse() };
        let history = self.store().since(start);
        reply.send(codec::encode(codec::STATS_HISTORY, &history).into());
    }

    /// Calls nodes in parallel and returns the successful responses.
    async fn call(&self, nodes: Vec<NodeId>, opcode: Opcode, body: Bytes) -> Vec<Bytes> {
        let request = Request { kind: opcode.into(), shard: NO_SHARD, body };
        let call = |node| self.router.transport().call(node, request.clone(), TIMEOUT);
        let calls: Vec<_> = nodes.into_iter().map(call).collect();
        join_all(calls).await.into_iter().flatten().collect()
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(interval: u64) -> Timestamp {
        Timestamp::ZERO.plus(INTERVAL.times(interval))
    }

    /// A store that has received these `(process, interval, value)` reports.
    fn store(reports: &[(u64, u64, u64)]) -> Store {
        let mut store = Store::default();
        for &(process, interval, value) in reports {
            let mut report = Report::new(process, String::new(), at(interval));
            report.series.insert("n".into(), value);
            store.add(report, 1, at(interval));
        }
        store
    }

    fn values(history: &History) -> Vec<u64> {
        history.samples.values().map(|sample| sample.series["n"]).collect()
    }

    #[test]
    fn each_report_counts_once_and_copies_fill_gaps() {
        let mut restarted = store(&[(1, 2, 3), (2, 2, 4), (2, 2, 4)]).since(at(0));
        assert_eq!(values(&restarted), [7]);
        restarted.merge(store(&[(1, 1, 1), (2, 1, 1), (1, 2, 3)]).since(at(0)));
        assert_eq!(values(&restarted), [2, 7]);
        assert_eq!(restarted.processes[&2].at, at(2));
    }

    #[test]
    fn expired_future_and_oversized_reports_are_dropped() {
        let mut store = store(&[(1, 1, 1), (2, 1000, 5)]);
        store.add(Report::new(3, String::new(), at(2000)), 1, at(1000));
        store.add(Report::new(4, String::new(), at(1000)), REPORT_BYTES_TOTAL_MAX, at(1000));
        let history = store.since(at(0));
        assert_eq!(values(&history), [5]);
        assert_eq!(Vec::from_iter(history.processes.into_keys()), [2]);
    }
}
