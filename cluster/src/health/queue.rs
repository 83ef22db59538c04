//! The cluster-wide size of the indeterminate queue, and who reports its growth.
//!
//! Of the nodes that watch for growth, the reachable one with the lowest id reports it. Watchers
//! copy each other's per-shard marks of what has been reported, so a successor continues where its
//! predecessor stopped. The marks are not durable: losing them repeats a report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::Timestamp;
use protocol::lease::MAX_CLOCK_SKEW;
use serde::{Deserialize, Serialize};

use super::report::TIMEOUT;
use crate::codec;
use crate::router::Router;
use crate::storage::records::Backlog;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Reply, Request};
use crate::types::NodeId;

/// The size and age of the queue of indeterminate records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndeterminateSummary {
    /// The number of records.
    pub records: u64,
    /// When the oldest became indeterminate, to the second.
    pub oldest: Option<Timestamp>,
    /// Whether every shard is included. If not, `records` is a lower bound.
    pub complete: bool,
}

impl IndeterminateSummary {
    pub(crate) fn of(shards: &[Backlog], router: &Router) -> Self {
        Self {
            records: shards.iter().map(|it| it.records).fold(0, u64::saturating_add),
            oldest: shards.iter().filter_map(|it| it.oldest_ms).min().map(Timestamp::from_millis),
            complete: shards.len() == router.shard_ids().count(),
        }
    }
}

/// Additions to the indeterminate queue that have not been reported.
#[derive(Clone, Debug)]
pub struct QueueGrowth {
    /// The whole queue.
    pub summary: IndeterminateSummary,
    /// The time of the latest addition.
    pub latest: Timestamp,
    marks: Marks,
}

/// The time of the latest reported addition, by shard.
type Marks = BTreeMap<u16, u64>;

/// A node's response to [`Opcode::IndeterminateQueue`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueueReport {
    /// The shards that it leads.
    shards: BTreeMap<u16, Backlog>,
    /// `None` unless it watches for growth.
    reported: Option<Marks>,
}

pub(crate) struct QueueWatch {
    router: Arc<Router>,
    reported: Mutex<Option<Marks>>,
}

impl QueueWatch {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self { router, reported: Mutex::default() }
    }

    pub(crate) fn serve(&self, reply: Reply) {
        reply.send(codec::encode(codec::QUEUE_REPORT, &self.report()).into());
    }

    pub(crate) async fn summary(&self) -> IndeterminateSummary {
        let reports = self.fetch_reports().await.into_iter();
        self.summarize(&reports.flat_map(|(_, report)| report.shards).collect())
    }

    pub(crate) async fn growth(&self) -> Option<QueueGrowth> {
        self.reported().get_or_insert_default();
        let (mut shards, mut watchers) = (BTreeMap::new(), Vec::new());
        for (node, report) in self.fetch_reports().await {
            shards.extend(report.shards);
            if let Some(marks) = report.reported {
                self.advance(&marks);
                watchers.push(node);
            }
        }
        if watchers.into_iter().min() != Some(self.router.own()) {
            return None;
        }
        let reported = self.reported().clone()?;
        let waiting = shards.iter().filter(|(_, backlog)| backlog.records > 0);
        let mut marks: Marks = waiting.map(|(id, backlog)| (*id, backlog.latest_ms)).collect();
        marks.retain(|id, latest| reported.get(id).is_none_or(|mark| *mark < *latest));
        marks.retain(|_, latest| *latest <= self.latest_possible_ms());
        let latest = Timestamp::from_millis(*marks.values().max()?);
        Some(QueueGrowth { summary: self.summarize(&shards), latest, marks })
    }

    pub(crate) fn acknowledge(&self, growth: &QueueGrowth) {
        self.advance(&growth.marks);
    }

    fn advance(&self, marks: &Marks) {
        let (limit, mut reported) = (self.latest_possible_ms(), self.reported());
        for (shard, time_ms) in marks.iter().filter(|(_, time_ms)| **time_ms <= limit) {
            let mark = reported.get_or_insert_default().entry(*shard).or_default();
            *mark = (*mark).max(*time_ms);
        }
        reported.iter_mut().for_each(|marks| marks.retain(|_, mark| *mark <= limit));
    }

    /// A later mark dates from before a step back, and would hide every addition until then.
    fn latest_possible_ms(&self) -> u64 {
        self.router.guard().time().plus(MAX_CLOCK_SKEW.times(2)).as_millis()
    }

    fn summarize(&self, shards: &BTreeMap<u16, Backlog>) -> IndeterminateSummary {
        IndeterminateSummary::of(&Vec::from_iter(shards.values().copied()), &self.router)
    }

    fn report(&self) -> QueueReport {
        let shards = self.router.shards().into_iter();
        let shards = shards.filter_map(|(id, it)| Some((id.0, it.replica().backlog_if_leader()?)));
        QueueReport { shards: shards.collect(), reported: self.reported().clone() }
    }

    /// The reports of the nodes that respond.
    async fn fetch_reports(&self) -> Vec<(NodeId, QueueReport)> {
        let fetch = |node: NodeId| async move {
            if node == self.router.own() {
                return Some((node, self.report()));
            }
            let kind = Opcode::IndeterminateQueue.into();
            let request = Request { kind, shard: NO_SHARD, body: Bytes::new() };
            let body = self.router.transport().call(node, request, TIMEOUT).await.ok()?;
            Some((node, codec::decode(codec::QUEUE_REPORT, &body).ok()?))
        };
        let meta = self.router.metadata();
        join_all(meta.nodes.keys().copied().map(fetch)).await.into_iter().flatten().collect()
    }

    fn reported(&self) -> MutexGuard<'_, Option<Marks>> {
        self.reported.lock().expect("no holder panics")
    }
}
