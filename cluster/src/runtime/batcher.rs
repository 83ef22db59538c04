//! Runs short blocking calls in batches.
//!
//! A read from the page cache costs less than the two thread switches to the blocking pool and
//! back, so calls that arrive together share those. Batches shrink as calls get slower, so reads
//! that wait for a disk still run in parallel.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::task;

/// How long a batch should take, which is the delay that batching adds to a call.
const BATCH_TIME: Duration = Duration::from_millis(1);

const BATCH_MAX: usize = 32;

/// Bounds the calls that are queued or running. Further callers wait.
const CALLS_MAX: usize = 256;

/// Bounds the threads, and with them the open files.
const THREADS_MAX: usize = 32;

/// A queue of blocking calls that return `T`.
pub(crate) struct Batcher<T> {
    queue: Mutex<Vec<Call<T>>>,
    calls: Arc<Semaphore>,
    threads: Semaphore,
    batch_size: AtomicUsize,
}

struct Call<T> {
    work: Box<dyn FnOnce() -> T + Send>,
    caller: oneshot::Sender<T>,
    permit: OwnedSemaphorePermit,
}

/// The duty to empty the queue. Dropping it fails the queued calls, so that they do not wait for a
/// task whose runtime has shut down.
struct Dispatcher<T>(Option<Arc<Batcher<T>>>);

impl<T> Default for Batcher<T> {
    fn default() -> Self {
        Self {
            queue: Mutex::default(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            threads: Semaphore::new(THREADS_MAX),
            batch_size: AtomicUsize::new(1),
        }
    }
}

impl<T> Batcher<T> {
    fn take_queue(&self) -> Vec<Call<T>> {
        std::mem::take(&mut self.queue.lock().expect("no holder panics"))
    }
}

impl<T: Send + 'static> Batcher<T> {
    /// Runs `work` on the blocking pool, or inline in a simulation. `None` if its batch panics or a
    /// runtime is shutting down.
    pub(crate) async fn run(
        self: &Arc<Self>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        #[cfg(feature = "testing")]
        if crate::testing::simulation::Machine::current().is_some() {
            return Some(work());
        }
        let permit = Arc::clone(&self.calls).acquire_owned().await.ok()?;
        let (caller, result) = oneshot::channel();
        let is_first = {
            let mut queue = self.queue.lock().expect("no holder panics");
            queue.push(Call { work: Box::new(work), caller, permit });
            queue.len() == 1
        };
        if is_first {
            task::spawn(Dispatcher(Some(Arc::clone(self))).run());
        }
        result.await.ok()
    }

    async fn run_batch(self: Arc<Self>, mut batch: Vec<Call<T>>) {
        let Ok(_thread) = self.threads.acquire().await else { return };
        batch.retain(|call| !call.caller.is_closed());
        let count = batch.len() as u128;
        let run = task::blocking(move || {
            let started = tokio::time::Instant::now();
            let run = |call: Call<T>| ((call.work)(), call.caller, call.permit);
            (Vec::from_iter(batch.into_iter().map(run)), started.elapsed())
        });
        let Ok((results, elapsed)) = run.await else { return };
        let size = BATCH_TIME.as_nanos() * count / elapsed.as_nanos().max(1);
        self.batch_size.store(size.clamp(1, BATCH_MAX as u128) as usize, Ordering::Relaxed);
        // Sent from here, because each wakeup from another thread is a system call.
        for (result, caller, _permit) in results {
            drop(caller.send(result));
        }
    }
}

impl<T: Send + 'static> Dispatcher<T> {
    async fn run(mut self) {
        // Lets the other ready tasks queue their calls. An idle thread returns at once.
        tokio::task::yield_now().await;
        let Some(batcher) = self.0.take() else { return };
        let (mut calls, size) = (batcher.take_queue(), batcher.batch_size.load(Ordering::Relaxed));
        while calls.len() > size {
            task::spawn(Arc::clone(&batcher).run_batch(calls.split_off(calls.len() - size)));
        }
        batcher.run_batch(calls).await;
    }
}

impl<T> Drop for Dispatcher<T> {
    fn drop(&mut self) {
        if let Some(batcher) = &self.0 {
            drop(batcher.take_queue());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;
    use std::thread;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    /// The clock is paused, so every call looks fast.
    #[tokio::test(start_paused = true)]
    async fn fast_calls_share_a_thread_and_each_gets_its_own_result() {
        let batcher = Arc::new(Batcher::default());
        let call = |number| batcher.run(move || (number, thread::current().id()));
        for (number, result) in join_all((0..2 * CALLS_MAX).map(call)).await.iter().enumerate() {
            assert_eq!(result.unwrap().0, number);
        }
        assert_eq!(batcher.batch_size.load(Ordering::Relaxed), BATCH_MAX);
        let threads = join_all((0..8).map(call)).await.into_iter().map(|it| it.unwrap().1);
        assert_eq!(HashSet::<_>::from_iter(threads).len(), 1);
    }

    #[tokio::test]
    async fn slow_calls_run_in_parallel() {
        let batcher = Arc::new(Batcher::default());
        batcher.batch_size.store(BATCH_MAX, Ordering::Relaxed);
        #[expect(clippy::disallowed_methods, reason = "it stands for a slow disk")]
        batcher.run(|| thread::sleep(BATCH_TIME)).await.unwrap();
        assert_eq!(batcher.batch_size.load(Ordering::Relaxed), 1);
        let barrier = Arc::new(Barrier::new(8));
        let meet = |_| {
            let barrier = Arc::clone(&barrier);
            batcher.run(move || _ = barrier.wait())
        };
        assert_eq!(join_all((0..8).map(meet)).await, [Some(()); 8]);
    }

    #[test]
    fn a_runtime_that_shuts_down_does_not_block_the_queue() {
        let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        let batcher = Arc::new(Batcher::default());
        runtime().block_on(async { assert_eq!(batcher.run(|| 1).now_or_never(), None) });
        assert_eq!(runtime().block_on(batcher.run(|| 2)), Some(2));
    }
}
