//! Stops the reuse of connections to a server that closes them without notice.
//!
//! uWSGI, for example, answers in HTTP/1.1 without `Connection: close`, and then closes. A request
//! that is written in between is lost, and nothing proves that it did not run. So the gateway
//! watches each connection for a moment after its first response. Once several in a row have closed
//! in that time, every request gets a new connection.
//!
//! A server with a short idle timeout looks the same as one that is slow to close. Only a second
//! response tells them apart, so the gateway then tests one connection at a time with a request of
//! its own. Some servers drop such a request, so after a failed test it watches one instead.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::telemetry::log_limit::LogLimit;

/// How many connections in a row must close early. A restart can do that too, which costs only the
/// reuse during one test.
const IN_A_ROW: u32 = 3;

/// Stands for the count once a test has failed too.
const CONFIRMED: u32 = IN_A_ROW + 1;

/// A connection that is still open this long after its response counts as kept alive. It is below
/// any usual keep-alive timeout, and above the time that a server needs to clean up.
const WATCH_TIME: Duration = Duration::from_millis(500);

/// How long a test waits for its response.
const TEST_TIME: Duration = Duration::from_secs(5);

/// The early closes of one replica.
pub(super) struct EarlyCloses {
    /// The replica's URL, for the log.
    replica: String,
    in_a_row: AtomicU32,
    /// Its only permit belongs to the running test.
    testing: Arc<Semaphore>,
    /// Whether the latest test sent a request, and got no response.
    was_unanswered: AtomicBool,
    log: LogLimit,
}

impl EarlyCloses {
    pub(super) fn new(replica: String) -> Arc<Self> {
        Arc::new(Self {
            replica,
            in_a_row: AtomicU32::new(0),
            testing: Arc::new(Semaphore::new(1)),
            was_unanswered: AtomicBool::new(false),
            log: LogLimit::new(),
        })
    }

    pub(super) fn allow_reuse(&self) -> bool {
        self.in_a_row.load(Relaxed) < IN_A_ROW
    }

    /// Watches a connection whose first response has just ended.
    ///
    /// `server_close` fails if the gateway closes first, which shows nothing about the server.
    /// Neither does a close after `keep_alive`, when the gateway would no longer have used it.
    pub(super) fn watch(
        self: &Arc<Self>,
        server_close: oneshot::Receiver<()>,
        keep_alive: Duration,
    ) -> AbortHandle {
        let closes = Arc::clone(self);
        let task = tokio::spawn(async move {
            match timeout(WATCH_TIME.min(keep_alive), server_close).await {
                Ok(Ok(())) => closes.recount(|before| before + 1),
                Ok(Err(_)) => {}
                Err(_) => closes.recount(|_| 0),
            }
        });
        task.abort_handle()
    }

    /// Resumes reuse if `answers_again` is true. That future owns the connection, and is dropped
    /// if another test is running.
    pub(super) fn test(
        self: &Arc<Self>,
        server_close: oneshot::Receiver<()>,
        answers_again: impl Future<Output = bool> + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.testing).try_acquire_owned() else { return };
        let closes = Arc::clone(self);
        tokio::spawn(async move {
            if closes.was_unanswered.swap(false, Relaxed) {
                if timeout(WATCH_TIME, server_close).await.is_err() {
                    // The server may only be slow to close, so one early close ends reuse again.
                    closes.in_a_row.store(IN_A_ROW - 1, Relaxed);
                }
            } else if timeout(TEST_TIME, answers_again).await == Ok(true) {
                closes.served_again();
            } else {
                closes.was_unanswered.store(true, Relaxed);
                closes.confirm();
            }
            drop(permit);
        });
    }

    /// A connection has served a second request.
    pub(super) fn served_again(&self) {
        // Every reused connection comes here, so the common case writes no shared memory.
        if self.in_a_row.load(Relaxed) > 0 {
            self.in_a_row.store(0, Relaxed);
        }
    }

    /// Changes the count, unless reuse has stopped.
    fn recount(&self, count: fn(u32) -> u32) {
        let update = |before| (before < IN_A_ROW).then(|| count(before));
        let _ = self.in_a_row.fetch_update(Relaxed, Relaxed, update);
    }

    fn confirm(&self) {
        let is_news = self.in_a_row.compare_exchange(IN_A_ROW, CONFIRMED, Relaxed, Relaxed).is_ok();
        if is_news && self.log.allows() {
            tracing::warn!(
                replica = self.replica,
                "upstream closes connections without notice, so each request gets a new one until \
                 one serves a second request; see docs/guides/upstreams.md#reused-connections"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::sleep;

    use super::*;

    /// Watches a connection that the server closes after `closes_ms`.
    async fn watch(closes: &Arc<EarlyCloses>, closes_ms: u64, keep_alive_ms: u64) -> bool {
        let (close, server_close) = oneshot::channel();
        closes.watch(server_close, Duration::from_millis(keep_alive_ms));
        sleep(Duration::from_millis(closes_ms)).await;
        let _ = close.send(());
        sleep(WATCH_TIME).await;
        closes.allow_reuse()
    }

    async fn without_reuse() -> Arc<EarlyCloses> {
        let closes = EarlyCloses::new(String::new());
        for _ in 0..IN_A_ROW {
            watch(&closes, 1, 1500).await;
        }
        closes
    }

    fn closed() -> oneshot::Receiver<()> {
        let (close, server_close) = oneshot::channel();
        close.send(()).unwrap();
        server_close
    }

    #[tokio::test(start_paused = true)]
    async fn only_closes_in_a_row_stop_reuse_and_a_slow_close_does_not_resume_it() {
        let closes = EarlyCloses::new(String::new());
        let steps = [(1, true), (1, true), (700, true), (1, true), (1, true), (1, false)];
        for (closes_ms, allows_reuse) in steps.into_iter().chain([(700, false)]) {
            assert_eq!(watch(&closes, closes_ms, 1500).await, allows_reuse);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_test_runs_at_a_time_and_a_response_resumes_reuse() {
        let closes = without_reuse().await;
        closes.test(closed(), pending());
        closes.test(closed(), ready(true));
        sleep(2 * TEST_TIME).await;
        assert!(!closes.allow_reuse());

        // The first of these is only watched.
        for allows_reuse in [false, true] {
            closes.test(closed(), ready(true));
            sleep(WATCH_TIME).await;
            assert_eq!(closes.allow_reuse(), allows_reuse);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn server_that_drops_the_test_request_is_reused_once_a_connection_stays_open() {
        let closes = without_reuse().await;
        for allows_reuse in [false, true] {
            let (_open, server_close) = oneshot::channel();
            closes.test(server_close, ready(false));
            sleep(2 * WATCH_TIME).await;
            assert_eq!(closes.allow_reuse(), allows_reuse);
        }
        assert!(!watch(&closes, 1, 1500).await);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_timeout_beyond_that_of_the_gateway_is_no_early_close() {
        let closes = EarlyCloses::new(String::new());
        for _ in 0..2 * IN_A_ROW {
            assert!(watch(&closes, 400, 250).await);
        }
    }
}
