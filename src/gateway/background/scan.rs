//! Lists the stored requests that this gateway may resend.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use cluster::ShardId;
use futures_util::future::join_all;
use metrics::gauge;
use protocol::background::Candidate;
use protocol::{RecordName, Timestamp};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::Active;
use crate::gateway::{Gateway, Shared};
use crate::store::encryption::NO_REQUEST_KEY;
use crate::telemetry::metrics::gateway::{STORED_AGE, STORED_REQUESTS};

/// The pause between scans grows with their result. Its maximum is well below the silence after
/// which leaders give a region's requests to others.
const PAUSE_PER_RECORD: Duration = Duration::from_micros(500);
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A scan that reaches either limit in a shard continues from there the next time.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3);
const SHARD_RECORDS_MAX: usize = 20_000;

/// Sends the result of each scan to `results`. A new policy starts a scan at once.
pub(super) async fn keep_scanning(
    mut active: watch::Receiver<Active>,
    results: mpsc::Sender<Vec<Candidate>>,
) {
    let mut scanner = Scanner::default();
    while active.has_changed().is_ok() {
        let gateway = active.borrow_and_update().clone().map(|(gateway, _)| gateway);
        let Some(gateway) = gateway.filter(Gateway::has_request_key) else {
            drop(active.changed().await);
            continue;
        };

        let found = scanner.scan(&gateway).await;
        let pause = match found.len() as u32 {
            0 if !gateway.shared.policy.stores_requests() => PAUSE_MAX,
            records => (PAUSE_PER_RECORD * records).clamp(PAUSE_MIN, PAUSE_MAX),
        };
        if results.send(found).await.is_err() {
            return;
        }
        drop(timeout(pause, active.changed()).await);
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
        self.cursors = shards.map(|shard| (shard, self.cursors.remove(&shard).flatten())).collect();

        let mut scans = Vec::new();
        for (shard, after) in &mut self.cursors {
            scans.push(gateway.scan_shard(*shard, after));
        }
        let found = Vec::from_iter(join_all(scans).await.into_iter().flatten());
        self.export(&found, store.time());
        found
    }

    fn export(&mut self, found: &[Candidate], now: Timestamp) {
        self.gauges.values_mut().for_each(|values| *values = (0, 0));
        for Candidate { kind, since, .. } in found {
            let (count, age) = self.gauges.entry(kind.operation.clone()).or_default();
            *count += 1;
            *age = (*age).max(now.since(*since).get() / 1000);
        }
        for (operation, (count, age)) in &self.gauges {
            gauge!(STORED_REQUESTS, "operation" => operation.clone()).set(*count);
            gauge!(STORED_AGE, "operation" => operation.clone()).set(*age as f64);
        }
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
        let Shared { backend, forecast, settings, .. } = &*self.shared;
        let deadline = Instant::now() + SCAN_TIMEOUT;
        let mut found = Vec::new();
        while let Ok(page) =
            backend.scheduled(shard, &settings.region, after.clone(), deadline).await
        {
            let now = backend.time();
            found.extend(page.records.into_iter().filter_map(|(name, record)| {
                let (operation_name, operation) = forecast.operation(&name, &record)?;
                Candidate::of(name, &record, operation_name, &operation, now)
            }));
            *after = page.next;
            if after.is_none() || found.len() >= SHARD_RECORDS_MAX {
                break;
            }
        }
        found
    }
}
