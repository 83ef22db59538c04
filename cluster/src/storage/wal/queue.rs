//! The writer's queue of encoded frames and their completion callbacks.

use std::io;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::clock;
use crate::runtime::memory::MemoryShare;

/// Called on the writer thread with the result of the sync. Must be fast, since it blocks the
/// writer.
pub(crate) type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The queue size at which [`Queue::wait_for_capacity`] waits: half a segment. A fast disk
/// accumulates far less during one sync, and a slow disk gains nothing from larger groups.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// Frames without a callback trigger a write once they exceed this size. It is large enough to
/// justify a sync and small enough not to delay the next waiter.
const LAZY_BYTES_MAX: usize = 64 << 10;

/// How long a write stands for the disk's speed. Only a single node is ever idle for longer.
const RECENT: Duration = Duration::from_secs(20);

fn queue_bytes_max() -> usize {
    MemoryShare::LOG_QUEUE.cap(QUEUE_BYTES_MAX as u64) as usize
}

/// Frames in the order in which they will be written.
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    /// Signalled when a write is needed or the queue is closed.
    hurried: Condvar,
    /// Notified when the writer drains the queue.
    drained: Notify,
    /// The async equivalent of `hurried`, for simulation.
    #[cfg(feature = "testing")]
    rung: Notify,
}

#[derive(Default)]
struct Waiting {
    batch: Batch,
    hurried: bool,
    closed: bool,
    /// When the writer thread began the batch that it is writing.
    writing_since: Option<Instant>,
    /// When the last batch was synced, and how long it took.
    last_write: Option<(Instant, Duration)>,
}

/// The frames and callbacks of one commit group.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) frames: Vec<u8>,
    pub(super) synced: Vec<SyncCallback>,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            waiting: Mutex::default(),
            hurried: Condvar::new(),
            drained: Notify::new(),
            #[cfg(feature = "testing")]
            rung: Notify::new(),
        }
    }

    /// Enqueues the frames that `encode` appends, with an optional callback. A closed queue returns
    /// the callback, which the caller must fail after releasing its locks.
    #[must_use = "a callback that is given back must be called"]
    pub(super) fn push(
        &self,
        encode: impl FnOnce(&mut Vec<u8>),
        synced: Option<SyncCallback>,
    ) -> Option<SyncCallback> {
        let mut waiting = self.lock();
        if waiting.closed {
            return synced;
        }
        encode(&mut waiting.batch.frames);
        let awaited = synced.is_some();
        waiting.batch.synced.extend(synced);
        if awaited || waiting.batch.frames.len() > LAZY_BYTES_MAX {
            self.wake(waiting);
        }
        None
    }

    /// Triggers a write even if no callback is queued.
    pub(super) fn hurry(&self) {
        self.wake(self.lock());
    }

    /// Waits until less than [`QUEUE_BYTES_MAX`] is queued.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            // Register before checking, so that a concurrent drain is not missed.
            let drained = self.drained.notified();
            if self.lock().batch.frames.len() < queue_bytes_max() {
                return;
            }
            drained.await;
        }
    }

    /// Blocks until a write is needed, then moves the queue into `batch`, which must be empty.
    /// Returns `false` once the queue is closed and empty.
    pub(super) fn drain(&self, batch: &mut Batch) -> bool {
        batch.frames.clear();
        // Release the memory of an oversized batch.
        batch.frames.shrink_to(queue_bytes_max());
        let mut waiting = self.lock();
        while !waiting.hurried && !waiting.closed {
            waiting = self.hurried.wait(waiting).expect(UNPOISONED);
        }
        waiting.hurried = false;
        std::mem::swap(&mut waiting.batch, batch);
        let over = waiting.closed && batch.frames.is_empty() && batch.synced.is_empty();
        drop(waiting);
        self.drained.notify_waiters();
        !over
    }

    /// Rejects further frames. Those already queued are still written.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.hurried.notify_one();
        #[cfg(feature = "testing")]
        self.rung.notify_one();
    }

    /// Runs `write`, and times it for [`Queue::stalled_for`].
    pub(super) fn timed(&self, write: impl FnOnce()) {
        let began = Instant::now();
        self.lock().writing_since = Some(began);
        write();
        self.note_write(began.elapsed());
    }

    pub(super) fn note_write(&self, took: Duration) {
        let mut waiting = self.lock();
        waiting.writing_since = None;
        waiting.last_write = Some((clock::now(), took));
    }

    pub(super) fn last_sync_time(&self) -> Duration {
        self.lock().last_write.map_or(Duration::ZERO, |(_, took)| took)
    }

    pub(super) fn sync_time(&self) -> Duration {
        let recent = self.lock().last_write.filter(|(at, _)| clock::now() < *at + RECENT);
        recent.map_or(Duration::ZERO, |(_, took)| took).max(self.stalled_for())
    }

    pub(super) fn stalled_for(&self) -> Duration {
        self.lock().writing_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn wake(&self, mut waiting: MutexGuard<'_, Waiting>) {
        let first = !std::mem::replace(&mut waiting.hurried, true);
        drop(waiting);
        if first {
            self.hurried.notify_one();
            #[cfg(feature = "testing")]
            self.rung.notify_one();
        }
    }

    /// Waits until [`Queue::drain`] would return at once.
    #[cfg(feature = "testing")]
    pub(super) async fn hurried(&self) {
        loop {
            let rung = self.rung.notified();
            {
                let waiting = self.lock();
                if waiting.hurried || waiting.closed {
                    return;
                }
            }
            rung.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect(UNPOISONED)
    }
}

const UNPOISONED: &str = "encoding does not panic under the queue's lock";

#[cfg(test)]
mod tests {
    use std::future::{Future, poll_fn};
    use std::pin::pin;
    use std::task::Poll;

    use super::*;

    fn lazily(queue: &Queue, bytes: usize) {
        assert!(queue.push(|out| out.resize(out.len() + bytes, 0), None).is_none());
    }

    #[test]
    fn unawaited_writes_are_batched_with_awaited_ones() {
        let queue = Queue::new();
        lazily(&queue, 10);
        assert!(!queue.lock().hurried);
        assert!(queue.push(|out| out.push(0), Some(Box::new(|_| ()))).is_none());
        let mut batch = Batch::default();
        assert!(queue.drain(&mut batch));
        assert_eq!((batch.frames.len(), batch.synced.len()), (11, 1));
    }

    #[test]
    fn large_unawaited_backlog_is_written() {
        let queue = Queue::new();
        lazily(&queue, LAZY_BYTES_MAX + 1);
        assert!(queue.drain(&mut Batch::default()));
    }

    #[test]
    fn closed_queue_drains_and_rejects_new_writes() {
        let queue = Queue::new();
        lazily(&queue, 10);
        queue.close();
        let returned = queue.push(|_| panic!("closed"), Some(Box::new(|_| ())));
        assert!(returned.is_some());
        let mut batch = Batch::default();
        assert!(queue.drain(&mut batch));
        assert_eq!(batch.frames.len(), 10);
        assert!(!queue.drain(&mut batch));
    }

    #[tokio::test]
    async fn full_queue_accepts_writes_after_draining() {
        let queue = Queue::new();
        queue.wait_for_capacity().await;
        lazily(&queue, QUEUE_BYTES_MAX);
        let mut capacity = pin!(queue.wait_for_capacity());
        let first = poll_fn(|context| Poll::Ready(capacity.as_mut().poll(context))).await;
        assert_eq!(first, Poll::Pending);
        assert!(queue.drain(&mut Batch::default()));
        capacity.await;
    }
}
