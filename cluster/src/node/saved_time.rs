//! The file `clock` of a data directory, which carries cluster time across a restart.
//!
//! No retention or lease depends on it. Without it, a node takes cluster time from a peer or, if
//! none has one, from the wall clocks. A missing or damaged file is therefore ignored.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use protocol::Millis;
use serde::{Deserialize, Serialize};

use super::Inner;
use crate::clock::{self, Clock, ClockGuard, TimeReport};
use crate::codec;
use crate::codec::sealed::{seal, unseal};
use crate::config::NodeConfig;
use crate::runtime::task;
use crate::storage::disk::{Disk, replace};

const FILE: &str = "clock";
const MAGIC: &[u8; 8] = b"oncegclk";

/// How often the file is rewritten within an era.
const SAVE_INTERVAL: Millis = Millis::from_secs(60);

/// How soon a new era is saved.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedTime {
    report: TimeReport,
    /// The machine's boot, and its boot-time clock at the time of the report.
    boot_id: Option<String>,
    boot: Millis,
}

/// Creates a node's guard, with the cluster time that its last process saved.
pub(super) fn resumed_guard(
    disk: &dyn Disk,
    config: &NodeConfig,
    clock: Arc<dyn Clock>,
) -> Arc<ClockGuard> {
    let guard = ClockGuard::new(clock, config.id, config.peers.iter().map(|it| it.id).collect());
    load(disk, &config.data_dir, &guard);
    Arc::new(guard)
}

fn load(disk: &dyn Disk, dir: &Path, guard: &ClockGuard) {
    let path = dir.join(FILE);
    let saved = match disk.read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        read => read.and_then(|it| unseal(MAGIC, codec::SAVED_TIME, &it).map_err(io::Error::other)),
    };
    match saved {
        Ok(SavedTime { report, boot_id, boot: then }) => {
            let (is_same_boot, now) =
                (boot_id.is_some() && boot_id == guard.boot_id(), boot(guard));
            let downtime = (is_same_boot && then <= now).then(|| now.minus(then));
            guard.resume(report, downtime, SAVE_INTERVAL);
        }
        Err(error) => tracing::warn!(file = %path.display(), %error, "ignoring the saved clock"),
    }
}

/// Saves cluster time until the future is dropped.
pub(super) async fn run(inner: Arc<Inner>) {
    let (mut saved_era, mut due) = (None, clock::now());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let era = inner.guard.report().era();
        if era.is_none() || (era == saved_era && clock::now() < due) {
            continue;
        }
        (saved_era, due) = (era, clock::now() + SAVE_INTERVAL.to_std());
        let (disk, dir) = (inner.files.clone(), inner.config.data_dir.clone());
        let guard = inner.guard.clone();
        if let Ok(Err(error)) = task::blocking(move || save(&*disk, &dir, &guard)).await {
            tracing::warn!(%error, "cannot save the clock");
        }
    }
}

fn save(disk: &dyn Disk, dir: &Path, guard: &ClockGuard) -> io::Result<()> {
    // The boot time is read last, so that a delay here understates the downtime.
    let saved = SavedTime { boot_id: guard.boot_id(), report: guard.report(), boot: boot(guard) };
    replace(disk, dir, FILE, &seal(MAGIC, codec::SAVED_TIME, &saved))
}

fn boot(guard: &ClockGuard) -> Millis {
    Millis::new(guard.boot().as_millis() as u64)
}
