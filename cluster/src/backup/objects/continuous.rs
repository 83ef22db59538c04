//! The continuous backup. The metadata leader writes it, and the other nodes follow its status.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures_util::future::join3;

use super::location::check_for_predecessor;
use super::shard_copy::Mode;
use super::writer::Writer;
use super::{ObjectStore, outdated, predecessor};
use crate::backup::BackupError;
use crate::client::Client;
use crate::clock;
use crate::control::queries::{Answer, BackupAnswer, Query};
use crate::control::report::BackupStatus;
use crate::control::status::Predecessor;
use crate::meta::Hold;
use crate::runtime::metric_names::{BACKUP_BYTES, BACKUP_FAILURES, BACKUP_LAG, BACKUP_STOPPED};
use crate::types::ShardId;

const ROUND: Duration = Duration::from_secs(2);

/// What all sweeps together may read in a round.
const SWEEP_BYTES: u64 = 64 << 20;

/// How long a restored cluster leaves the store alone. If the cluster that was backed up still
/// runs, it notices the restore within a round and commits again, and so keeps its location.
const TAKEOVER_DELAY: Duration = Duration::from_secs(6);

/// How long the other nodes of a running cluster take to dial a node that has come back.
const REDIAL_WAIT: Duration = Duration::from_secs(3);

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// The state of the continuous backup, from the metadata leader or else as this node last knew
    /// it. `None` if neither is configured for one.
    pub async fn backup_status(&self) -> Option<BackupStatus> {
        match self.leaders_backup_status(clock::now() + STATUS_TIMEOUT).await {
            Some(Some(status)) => Some(status),
            _ => self.control().queries.backup.lock().expect("no holder panics").clone(),
        }
    }

    /// `None` if the leader does not respond.
    async fn leaders_backup_status(&self, until: Instant) -> Option<Option<BackupStatus>> {
        match self.control().queries.ask_once(ShardId::META, &Query::BackupStatus, until).await {
            Ok(Answer::BackupStatus(status)) => Some(status),
            Ok(Answer::Backup(BackupAnswer::Stopped(status))) => {
                Some(Some(BackupStatus { is_stopped: true, ..status }))
            }
            _ => None,
        }
    }
}

/// Keeps the backup of the cluster named `cluster` in `store` up to date while this node leads the
/// metadata. Every node should run it, and [track changes](crate::NodeConfig::tracks_changes).
///
/// It only reads from the shards, so a slow or unreachable store delays nothing else, except the
/// [start](crate::NodeConfig::checks_backup) of a new cluster, and that of a node by a second.
pub async fn run_continuously(
    client: &Client,
    cluster: &str,
    store: &dyn ObjectStore,
) -> Infallible {
    let (location, started_at) = (store.to_string(), client.time());
    let mut status = BackupStatus { location, started_at, ..BackupStatus::default() };
    let (published, mut writer) = (&client.control().queries.backup, None);
    let may_have_had_peers = client.control().status.predecessor() == Predecessor::Suspected;
    let work = async {
        *published.lock().expect("no holder panics") = Some(status.clone());
        // A new cluster waits for this node's check, which must not wait for the next round.
        drop(client.meta().wait_for(|metadata| metadata.version > 0).await);
        if may_have_had_peers && matches!(client.hold(), Some(Hold::Unchecked(_))) {
            // An empty location does not prove a first start: it may have been lost too.
            tokio::time::sleep(REDIAL_WAIT).await;
        }
        loop {
            let next_round = clock::now() + ROUND;
            if let Err(error) = check_for_predecessor(client, store).await {
                note_result(&mut status, Err(error));
            } else if client.leads_metadata() {
                let result = lead(client, cluster, store, &mut writer, &mut status).await;
                status.is_stopped = writer.as_ref().is_some_and(Writer::is_stopped);
                note_result(&mut status, result);
            } else {
                writer = None;
                follow(client, &mut status).await;
            }
            *published.lock().expect("no holder panics") = Some(status.clone());
            tokio::time::sleep_until(next_round.into()).await;
        }
    };
    // The lag must grow while a round hangs.
    let report = async {
        let node = [("node", client.router().own().to_string())];
        metrics::counter!(BACKUP_FAILURES).increment(0);
        loop {
            let status = published.lock().expect("no holder panics").clone();
            if let Some(status) = status {
                metrics::gauge!(BACKUP_LAG, &node).set(status.lag(client.time()));
                metrics::gauge!(BACKUP_BYTES, &node).set(status.bytes as f64);
                metrics::gauge!(BACKUP_STOPPED, &node).set(u8::from(status.is_stopped));
            }
            tokio::time::sleep(ROUND / 4).await;
        }
    };
    let watch = predecessor::watch(client, store);
    tokio::select! {
        never = work => never,
        (never, (), ()) = join3(report, watch, outdated::look_at_start(client, store)) => never,
    }
}

async fn lead<'a>(
    client: &'a Client,
    cluster: &str,
    store: &'a dyn ObjectStore,
    writer: &mut Option<Writer<'a>>,
    status: &mut BackupStatus,
) -> Result<(), BackupError> {
    let age = |since| client.time().since(since).to_std();
    let restored =
        client.with_quarantine(|it, _| (it.since <= client.time()).then(|| age(it.since)));
    if restored.flatten().is_some_and(|age| age < TAKEOVER_DELAY) {
        return Ok(());
    }
    match client.hold() {
        Some(Hold::Unchecked(_)) => return Ok(()),
        // Opening fails with the reason.
        Some(_) => *writer = None,
        None => {}
    }
    // This also keeps the shards from being read while the store is unreachable.
    if let Some(open) = writer
        && open.has_its_index().await?
    {
        let before = open.number;
        let result = open.round(SWEEP_BYTES).await;
        // A commit shows that nobody else has written, and so saves a request.
        if open.number > before || open.is_current().await? {
            (status.complete_until, status.bytes) = (open.complete_until, open.bytes);
            return result.map(drop);
        }
    }
    *writer = None;
    let opened = Writer::open(client, cluster, store, Mode::Continuous).await?;
    let writer = writer.insert(opened);
    let result = writer.round(SWEEP_BYTES).await;
    (status.complete_until, status.bytes) = (writer.complete_until, writer.bytes);
    result.map(drop)
}

fn note_result(status: &mut BackupStatus, result: Result<(), BackupError>) {
    let error = result.err().map(|error| error.to_string());
    match (&status.error, &error) {
        (None, Some(error)) => tracing::warn!(error, "continuous backup is failing"),
        (Some(_), None) => tracing::info!("continuous backup has resumed"),
        _ => {}
    }
    metrics::counter!(BACKUP_FAILURES).increment(u64::from(error.is_some()));
    status.error = error;
}

async fn follow(client: &Client, status: &mut BackupStatus) {
    match client.leaders_backup_status(clock::now() + STATUS_TIMEOUT).await {
        Some(Some(leaders)) => {
            *status = BackupStatus { location: status.location.clone(), ..leaders }
        }
        Some(None) => status.error = Some("the metadata leader has no [backup] setting".to_owned()),
        None => {}
    }
}
