//! The thread that moves each shard's write buffer to its tree.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::sync::watch;

use super::RecordsError;
use super::shard::Shard;
use crate::types::ShardId;

/// How often each shard is flushed. Longer than most executions, so that a claim and its completion
/// reach the tree as one write.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The shards to flush. More can be added at any time.
pub(super) type Shards = Arc<Mutex<BTreeMap<ShardId, Arc<Shard>>>>;

/// Flushes the shards round-robin at an even rate, and large buffers early. Dropping it syncs every
/// shard.
pub(super) struct Flusher {
    signal: Arc<FlushSignal>,
    failure: watch::Sender<Option<Arc<RecordsError>>>,
    thread: Option<JoinHandle<()>>,
}

/// Wakes the thread.
#[derive(Default)]
pub(super) struct FlushSignal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default)]
struct SignalState {
    hurry: bool,
    close: bool,
    /// Whether the thread has ever waited.
    #[cfg(test)]
    waited: bool,
}

impl Flusher {
    /// Starts the thread.
    pub(super) fn start(shards: Shards, signal: Arc<FlushSignal>) -> std::io::Result<Self> {
        let failure = watch::Sender::new(None);
        let (thread_signal, failed) = (Arc::clone(&signal), failure.clone());
        let work = move || {
            let guard = FailureGuard { failed, shards };
            if let Err(error) = run(&guard.shards, &thread_signal) {
                guard.fail(error);
            }
        };
        let thread = thread::Builder::new().name("records".into()).spawn(work)?;
        Ok(Self { signal, failure, thread: Some(thread) })
    }

    /// Starts the flusher as a tokio task, for simulation.
    #[cfg(feature = "testing")]
    pub(super) fn start_task(shards: Shards, signal: Arc<FlushSignal>) -> Self {
        let failure = watch::Sender::new(None);
        let guard = FailureGuard { failed: failure.clone(), shards };
        crate::runtime::task::spawn(async move {
            loop {
                let round: Vec<_> =
                    guard.shards.lock().expect("no holder panics").values().cloned().collect();
                for shard in round {
                    tokio::time::sleep(FLUSH_INTERVAL / 4).await;
                    if let Err(error) = shard.flush() {
                        return guard.fail(error);
                    }
                }
                tokio::time::sleep(FLUSH_INTERVAL / 4).await;
            }
        });
        Self { signal, failure, thread: None }
    }

    /// Resolves when the flusher fails.
    pub(super) async fn failed(&self) -> Arc<RecordsError> {
        let mut failure = self.failure.subscribe();
        loop {
            if let Some(error) = failure.borrow_and_update().clone() {
                return error;
            }
            if failure.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.signal.notify(|state| state.close = true);
        if let Some(thread) = self.thread.take() {
            // `FailureGuard` has already reported any panic.
            drop(thread.join());
        }
    }
}

impl FlushSignal {
    /// Requests an immediate flush of large buffers.
    pub(super) fn hurry(&self) {
        self.notify(|state| state.hurry = true);
    }

    fn notify(&self, update: impl FnOnce(&mut SignalState)) {
        update(&mut self.lock());
        self.changed.notify_one();
    }

    /// Waits up to `time` for a notification.
    fn wait(&self, time: Duration) -> SignalState {
        let is_idle = |state: &mut SignalState| !state.hurry && !state.close;
        #[cfg_attr(not(test), expect(unused_mut, reason = "mutated only in tests"))]
        let mut state = self.lock();
        #[cfg(test)]
        {
            state.waited = true;
        }
        let waited = self.changed.wait_timeout_while(state, time, is_idle);
        let (mut state, _) = waited.expect(UNPOISONED);
        let received = *state;
        state.hurry = false;
        received
    }

    /// Whether the thread has ever waited.
    #[cfg(test)]
    pub(super) fn has_waited(&self) -> bool {
        self.lock().waited
    }

    fn lock(&self) -> MutexGuard<'_, SignalState> {
        self.state.lock().expect(UNPOISONED)
    }
}

const UNPOISONED: &str = "nothing panics while it holds the signal";

fn run(shards: &Shards, signal: &FlushSignal) -> Result<(), RecordsError> {
    let all = || -> Vec<Arc<Shard>> {
        shards.lock().expect("no holder panics").values().cloned().collect()
    };
    // List the shards on each call, since more may have been added during a wait.
    let sync_all = || all().iter().try_for_each(|shard| shard.sync());
    loop {
        let round = all();
        let pause = FLUSH_INTERVAL / u32::try_from(round.len().max(1)).unwrap_or(u32::MAX);
        if round.is_empty() && signal.wait(pause).close {
            return sync_all();
        }
        for shard in round {
            let state = signal.wait(pause);
            if state.close {
                return sync_all();
            }
            if state.hurry {
                all()
                    .iter()
                    .filter(|shard| shard.is_large())
                    .try_for_each(|shard| shard.flush())?;
            }
            shard.flush()?;
        }
    }
}

/// Reports an error or panic of the flusher. It makes every shard reject commits and wakes the
/// tasks that are waiting for buffer capacity.
struct FailureGuard {
    failed: watch::Sender<Option<Arc<RecordsError>>>,
    shards: Shards,
}

impl FailureGuard {
    fn fail(&self, error: RecordsError) {
        let shards = self.shards.lock().expect("no holder panics");
        shards.values().for_each(|shard| shard.give_up());
        self.failed.send_replace(Some(Arc::new(error)));
    }
}

impl Drop for FailureGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.fail(RecordsError::Stopped);
        }
    }
}
