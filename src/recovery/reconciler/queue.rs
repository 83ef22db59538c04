//! Schedules the lookups of one operation within its rate.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use protocol::reconcile::Reconciliation;
use protocol::{RecordName, Timestamp};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::attempt::Worker;

/// The minimum time between two warnings about an operation's lookups.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

const IN_FLIGHT_MAX: usize = 100;

/// Indeterminate records with their progress.
pub(super) type Candidates = HashMap<RecordName, Reconciliation>;

#[derive(Default)]
struct Queue {
    progress: Candidates,
    /// The records that were due at the last scan, the most overdue last.
    due: Vec<(RecordName, Reconciliation)>,
    in_flight: HashSet<RecordName>,
}

impl Queue {
    /// Adopts a scan, keeping the progress of records whose grant is unchanged.
    fn refresh(&mut self, mut scanned: Candidates, now: Timestamp) {
        self.due.clear();
        for (name, progress) in &mut scanned {
            let known = self.progress.get(name).filter(|it| it.has_same_grant(progress));
            *progress = known.copied().unwrap_or(*progress);
            if progress.due_at() <= now && !self.in_flight.contains(name) {
                self.due.push((name.clone(), *progress));
            }
        }
        self.due.sort_by_key(|(_, progress)| std::cmp::Reverse(progress.due_at()));
        self.progress = scanned;
    }
}

/// Reconciles the records that arrive on `scans` until it closes.
pub(super) async fn run(worker: Worker<'_>, rate: u32, mut scans: watch::Receiver<Candidates>) {
    let worker = &worker;
    let (mut queue, mut attempts) = (Queue::default(), FuturesUnordered::new());
    let (mut next_start, mut next_warning) = (Instant::now(), Instant::now());
    let attempt = |name: RecordName, mut progress: Reconciliation| async move {
        let result = worker.reconcile(&name, &mut progress).await;
        (name, progress, result)
    };
    loop {
        let may_start =
            !queue.due.is_empty() && queue.in_flight.len() < IN_FLIGHT_MAX.min(rate as usize);
        tokio::select! {
            changed = scans.changed() => match changed {
                Ok(()) => queue.refresh(scans.borrow_and_update().clone(), worker.backend.time()),
                Err(_closed) => return,
            },
            () = sleep_until(next_start), if may_start => {
                next_start = Instant::now() + Duration::from_secs(1) / rate;
                if let Some((name, progress)) = queue.due.pop() {
                    queue.in_flight.insert(name.clone());
                    attempts.push(attempt(name, progress));
                }
            }
            Some((name, progress, result)) = attempts.next() => {
                queue.in_flight.remove(&name);
                if let Err(error) = result && Instant::now() >= next_warning {
                    next_warning = Instant::now() + WARNING_INTERVAL;
                    warn(&worker.target.operation, &name, error);
                }
                queue.progress.insert(name, progress);
            }
        }
    }
}

fn warn(operation: &str, name: &RecordName, error: String) {
    tracing::warn!(
        operation,
        log_id = name.log_id(),
        error,
        "cannot reconcile a record; will retry"
    );
}
