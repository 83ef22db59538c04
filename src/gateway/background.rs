//! Finishes [stored requests](protocol::internal::stored) whose clients have left.
//!
//! Every gateway lists them, and chooses among those that are due. Gateways do not coordinate: an
//! attempt names the grant that it succeeds, so only one of them gets it.
//!
//! Attempts start only at the beginning of each second of cluster time. Most live requests
//! therefore meet no background work, however many gateways share the cluster and the API.

mod attempt;
mod queue;

use std::collections::HashMap;
use std::time::Duration;

use cluster::ShardId;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use metrics::gauge;
use protocol::RecordName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::attempt::Conclusion;
use self::queue::{Candidate, Kind, Queue};
use super::Gateway;
use crate::net::shutdown::Stop;
use crate::service::encryption::NO_REQUEST_KEY;
use crate::service::journal;
use crate::telemetry::metrics::gateway::{STORED_AGE, STORED_REQUESTS};

/// The pause between scans grows with their result. Its maximum is well below the silence after
/// which leaders give a region's requests to others.
const SCAN_PAUSE_PER_RECORD: Duration = Duration::from_micros(500);
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(8);

/// A scan that reaches either limit in a shard continues from there the next time.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3);
const SHARD_RECORDS_MAX: usize = 20_000;

/// The part of each second in which attempts start.
const WINDOW: Duration = Duration::from_millis(80);

/// If more than a few attempts still run this long after the window, the API may be saturated, and
/// only every other second is used.
const OVERRUN: Duration = Duration::from_millis(170);
const STRAGGLERS_MAX: usize = 8;

/// The gateway of the latest policy, and that policy's version.
pub(crate) type Active = Option<(Gateway, u64)>;

/// Makes background attempts until `stop`. Those that have begun then drain like any execution.
pub(crate) async fn run(active: watch::Receiver<Active>, mut stop: Stop) {
    tokio::select! {
        () = keep_resending(active) => {}
        () = stop.requested() => {}
    }
}

async fn keep_resending(mut active: watch::Receiver<Active>) {
    let (mut scanner, mut attempts) = (Scanner::default(), Attempts::default());
    let mut next_scan = Instant::now();
    while let Ok(is_new) = active.has_changed() {
        let current = active.borrow_and_update().clone();
        let Some((gateway, version)) = current.filter(|it| it.0.has_request_key()) else {
            drop(active.changed().await);
            continue;
        };
        let store = &gateway.shared.backend;
        if is_new || next_scan <= Instant::now() {
            let found = scanner.scan(&gateway).await;
            let is_unused = found.is_empty() && !gateway.shared.policy.stores_requests();
            let pause = SCAN_PAUSE_MAX.min(SCAN_PAUSE_PER_RECORD * found.len() as u32);
            next_scan = Instant::now() + if is_unused { SCAN_PAUSE_MAX } else { pause };
            attempts.queue.refresh(found);
        }
        let end = Instant::now() + WINDOW;
        attempts.start(&gateway, version);
        while attempts.conclude_one(end).await && Instant::now() < end {
            attempts.start(&gateway, version);
        }
        while attempts.conclude_one(end + OVERRUN).await {}
        let period = if attempts.running.len() > STRAGGLERS_MAX { 2000 } else { 1000 };
        let next =
            Instant::now() + Duration::from_millis(period - store.time().as_millis() % period);
        while attempts.conclude_one(next).await {}
        sleep_until(next).await;
    }
}

#[derive(Default)]
struct Attempts {
    queue: Queue,
    running: FuturesUnordered<BoxFuture<'static, (Kind, Conclusion)>>,
}

impl Attempts {
    /// Starts as many as the queue allows, each in a task of its own.
    fn start(&mut self, gateway: &Gateway, version: u64) {
        let is_busy = gateway.shared.resources.executions.is_overloaded();
        for candidate in self.queue.wave(gateway.shared.backend.time(), is_busy) {
            let (kind, gateway) = (candidate.kind.clone(), gateway.clone());
            let task = tokio::spawn(async move { gateway.resend(&candidate, version).await });
            self.running.push(Box::pin(async { (kind, task.await.unwrap_or(Conclusion::Failed)) }));
        }
    }

    /// Returns whether an attempt has ended before `deadline`.
    async fn conclude_one(&mut self, deadline: Instant) -> bool {
        let Ok(Some((kind, conclusion))) = timeout_at(deadline, self.running.next()).await else {
            return false;
        };
        self.queue.conclude(&kind, conclusion);
        journal::background_attempts(&kind.operation, conclusion.name()).increment(1);
        true
    }
}

#[derive(Default)]
struct Scanner {
    /// Where each shard's next scan begins.
    cursors: HashMap<ShardId, Option<RecordName>>,
    /// The number of requests of each operation, and the seconds since the oldest began.
    gauges: HashMap<String, (u32, u64)>,
}

impl Scanner {
    /// Lists the stored requests of every shard that responds.
    async fn scan(&mut self, gateway: &Gateway) -> Vec<Candidate> {
        let store = &gateway.shared.backend;
        let shards = store.shards_with_requests().into_iter();
        self.cursors = shards.map(|it| (it, self.cursors.remove(&it).flatten())).collect();
        let mut scans = Vec::new();
        for (shard, after) in &mut self.cursors {
            scans.push(gateway.scan_shard(*shard, after));
        }
        let found = Vec::from_iter(join_all(scans).await.into_iter().flatten());
        self.gauges.values_mut().for_each(|it| *it = (0, 0));
        let now = store.time();
        for Candidate { kind, since, .. } in &found {
            let (count, age) = self.gauges.entry(kind.operation.clone()).or_default();
            (*count, *age) = (*count + 1, (*age).max(now.since(*since).get() / 1000));
        }
        for (operation, (count, age)) in &self.gauges {
            gauge!(STORED_REQUESTS, "operation" => operation.clone()).set(*count);
            gauge!(STORED_AGE, "operation" => operation.clone()).set(*age as f64);
        }
        found
    }
}

impl Gateway {
    /// Logs an error if the policy needs a key that this process lacks.
    fn has_request_key(&self) -> bool {
        let has_key = self.shared.backend.seals_requests();
        if !has_key && self.shared.policy.stores_requests() {
            tracing::error!(error = NO_REQUEST_KEY, "requests of such operations get 503");
        }
        has_key
    }

    async fn scan_shard(&self, shard: ShardId, after: &mut Option<RecordName>) -> Vec<Candidate> {
        let super::Shared { backend, policy, settings, .. } = &*self.shared;
        let (mut found, deadline) = (Vec::new(), std::time::Instant::now() + SCAN_TIMEOUT);
        while let Ok(page) =
            backend.scheduled(shard, &settings.region, after.clone(), deadline).await
        {
            let records = page.records.into_iter();
            found.extend(records.filter_map(|(name, it)| Candidate::of(name, &it, policy)));
            *after = page.next;
            if after.is_none() || found.len() >= SHARD_RECORDS_MAX {
                break;
            }
        }
        found
    }
}
