//! Moves CPU-intensive body processing to blocking threads.
//!
//! Processing a large body inline would stall the other requests on that thread. Small bodies stay
//! inline, because switching threads costs more than the work.

use std::panic::resume_unwind;
use std::sync::LazyLock;
use std::thread::available_parallelism;

use futures_util::future::Either;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Offload threshold. At this size, parsing costs several times as much as the thread switch.
const BYTES_MIN: usize = 32 * 1024;

/// Above this size, a body takes long enough to delay the work that queues behind it.
const LARGE_BYTES: usize = 1 << 20;

/// Large bodies wait here first, so that only a few stand before a smaller one in [`PERMITS`].
/// This also bounds the memory that parsing takes.
static LARGE_PERMITS: Semaphore = Semaphore::const_new(1);

/// Limits offloaded work to half of the cores, leaving the rest for the shards.
static PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(threads()));

fn threads() -> usize {
    available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))
}

/// Lets up to `count` large bodies be processed at once, on at most half of the threads. One always
/// may. Call this when the process starts.
pub(crate) fn allow_large_bodies(count: u64) {
    let count = threads().div_ceil(2).min(count as usize);
    LARGE_PERMITS.add_permits(count.saturating_sub(LARGE_PERMITS.available_permits()));
}

/// Runs `work` inline, or on a blocking thread if the body size `bytes` reaches the threshold.
///
/// The future holds only the result or a pointer, because every enclosing future includes it.
pub(crate) fn run<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> {
    match bytes < BYTES_MIN {
        true => Either::Left(std::future::ready(work())),
        false => Either::Right(Box::pin(run_queued(bytes, work))),
    }
}

async fn run_queued<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let large_permit = match bytes > LARGE_BYTES {
        true => Some(LARGE_PERMITS.acquire().await.expect("the semaphore is never closed")),
        false => None,
    };
    let permit = PERMITS.acquire().await.expect("the semaphore is never closed");
    // The work outlives a cancelled request, so it must own the permits.
    let work = move || {
        let _permits = (permit, large_permit);
        work()
    };
    run_unqueued(bytes, work).await
}

/// Like [`run`], for rare work that takes too long to share a queue with requests.
pub(crate) async fn run_unqueued<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes < BYTES_MIN {
        return work();
    }
    match spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down and will drop this task.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;
    use std::time::Duration;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn only_work_on_large_bodies_leaves_the_thread() {
        let here = thread::current().id();
        assert_eq!(run(BYTES_MIN - 1, || thread::current().id()).await, here);
        assert_ne!(run(BYTES_MIN, || thread::current().id()).await, here);
    }

    #[tokio::test]
    async fn smaller_body_overtakes_a_queue_of_large_ones() {
        const LARGE_COUNT: usize = 64;
        let finished = Arc::new(AtomicUsize::new(0));
        let count = || {
            let finished = Arc::clone(&finished);
            move || finished.fetch_add(1, Ordering::SeqCst)
        };
        let large = (0..LARGE_COUNT).map(|_| {
            let count = count();
            run(LARGE_BYTES + 1, move || {
                #[expect(clippy::disallowed_methods, reason = "stands for the time of parsing")]
                thread::sleep(Duration::from_millis(2));
                count()
            })
        });
        let (_, overtaken_by) = tokio::join!(biased; join_all(large), run(BYTES_MIN, count()));
        assert!(overtaken_by < LARGE_COUNT / 2, "{overtaken_by}");
    }

    #[tokio::test]
    async fn work_keeps_its_permit_when_the_request_is_cancelled() {
        let (started, has_started) = tokio::sync::oneshot::channel();
        let (finish, may_finish) = tokio::sync::oneshot::channel::<()>();
        let work = move || (started.send(()), may_finish.blocking_recv());
        let request = tokio::spawn(run(BYTES_MIN, work));
        has_started.await.unwrap();
        request.abort();
        assert!(request.await.is_err());
        assert!(PERMITS.available_permits() < available_parallelism().unwrap().get().div_ceil(2));
        drop(finish);
    }
}
