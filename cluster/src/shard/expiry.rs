//! Finds the records of a shard that are due.
//!
//! A scan reads the record store, and may wait for a flush or a compaction. It therefore runs
//! beside the shard's commands. Its result may be stale, since an expiry checks its record again.

use std::time::Duration;

use protocol::RecordName;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::runtime::task;

/// How often a leader scans for due records. Correctness does not depend on it, since every command
/// checks expiry itself. The scan only frees space and updates idle records.
const INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of expiries per entry, which limits the delay to claims.
pub(super) const EXPIRY_MAX: usize = 256;

pub(super) struct Expiry {
    interval: Interval,
    scan: Option<JoinHandle<Vec<RecordName>>>,
}

pub(super) enum ExpiryStep {
    /// It is time for [`Expiry::begin`].
    Scan,
    Found(Vec<RecordName>),
}

impl Expiry {
    pub(super) fn new() -> Self {
        let mut interval = interval(INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { interval, scan: None }
    }

    /// Waits for the running scan, or for the time of the next one. Cancelling loses nothing.
    pub(super) async fn next(&mut self) -> ExpiryStep {
        let Some(scan) = &mut self.scan else {
            self.interval.tick().await;
            return ExpiryStep::Scan;
        };
        let found = scan.await.unwrap_or_default();
        self.scan = None;
        ExpiryStep::Found(found)
    }

    pub(super) fn begin(&mut self, scan: impl Future<Output = Vec<RecordName>> + Send + 'static) {
        self.scan = Some(task::spawn(scan));
    }

    /// Skips the pause before the next scan.
    pub(super) fn hurry(&mut self) {
        self.interval.reset_immediately();
    }
}
