//! Combines the sync requests of the shards on one engine thread.
//!
//! The first append of a burst would otherwise get a sync of its own, and each completion would
//! wake the engine separately. This requests one sync once the thread's ready tasks have run, and
//! calls the callbacks on that thread.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::closed;
use super::queue::{Queue, SyncCallback};
use crate::runtime::task;

/// While a sync takes longer than this, the next one is requested at this interval. If it waited
/// for the last one, another thread's request would come between them and cost a whole sync.
const OVERLAP_AFTER: Duration = Duration::from_millis(20);

/// Clones share the batch. They must be used with one WAL and on one runtime.
#[derive(Clone, Default)]
pub(crate) struct SyncBatcher(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Bounded by each shard's limit on appends in flight.
    waiting: Vec<SyncCallback>,
    running: bool,
}

impl SyncBatcher {
    /// Calls `synced` once everything already in `queue` is durable. Callbacks run in order.
    pub(super) fn request(&self, queue: &Arc<Queue>, synced: SyncCallback) {
        let mut state = self.lock();
        state.waiting.push(synced);
        if !std::mem::replace(&mut state.running, true) {
            drop(state);
            task::spawn(self.clone().run(Arc::clone(queue)));
        }
    }

    async fn run(self, queue: Arc<Queue>) {
        let mut requested = VecDeque::new();
        loop {
            tokio::task::yield_now().await;
            // Taken before the sync is requested, so that it covers the frames of them all.
            let callbacks = std::mem::take(&mut self.lock().waiting);
            if !callbacks.is_empty() {
                let (report, synced) = oneshot::channel();
                drop(queue.push(|_| {}, Some(Box::new(move |result| drop(report.send(result))))));
                requested.push_back((synced, callbacks));
            }

            let (mut synced, callbacks) = requested.pop_front().expect("it runs only with work");
            let result = if queue.last_sync_time() <= OVERLAP_AFTER {
                synced.await
            } else if let Ok(result) = timeout(OVERLAP_AFTER, &mut synced).await {
                result
            } else {
                requested.push_front((synced, callbacks));
                continue;
            };

            let result = result.unwrap_or_else(|_| Err(closed()));
            let copy = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
            for callback in callbacks {
                callback(result.as_ref().copied().map_err(copy));
            }
            let mut state = self.lock();
            if state.waiting.is_empty() && requested.is_empty() {
                state.running = false;
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use super::super::queue::Batch;
    use super::*;

    #[tokio::test]
    async fn a_sync_completes_only_the_requests_that_preceded_it() {
        let (queue, batcher) = (Arc::new(Queue::new()), SyncBatcher::default());
        let append = || {
            let (report, synced) = oneshot::channel();
            assert!(queue.push(|frames| frames.push(0), None).is_none());
            batcher.request(&queue, Box::new(move |result| report.send(result).unwrap()));
            synced
        };
        let (mut first, second, mut group) = (append(), append(), Batch::default());
        queue.hurried().await;
        queue.drain(&mut group);
        assert_eq!((group.frames.len(), group.synced.len()), (2, 1));
        assert!(first.try_recv().is_err());

        let mut late = append();
        group.synced.pop().unwrap()(Ok(()));
        assert!(first.await.unwrap().is_ok() && second.await.unwrap().is_ok());
        queue.hurried().await;
        assert!(late.try_recv().is_err());
        queue.drain(&mut group);
        group.synced.pop().unwrap()(Err(io::ErrorKind::StorageFull.into()));
        assert_eq!(late.await.unwrap().unwrap_err().kind(), io::ErrorKind::StorageFull);

        queue.close();
        assert_eq!(append().await.unwrap().unwrap_err().kind(), closed().kind());
    }
}
