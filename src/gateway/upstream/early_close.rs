//! Stops the reuse of connections to a server that closes them without notice.
//!
//! uWSGI, for example, answers in HTTP/1.1 without `Connection: close`, and then closes. A request
//! that is written in between is lost, and nothing proves that it did not run. So the gateway
//! watches each connection for a moment after its first response. Once several in a row have closed
//! in that time, every request gets a new connection, until one of those stays open.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// How many connections in a row must close early. A restart or a failed handler closes fewer.
const IN_A_ROW: u32 = 3;

/// A connection that is still open this long after its response counts as kept alive. It is below
/// any usual keep-alive timeout, and above the time that a server needs to clean up.
const WATCH_TIME: Duration = Duration::from_millis(500);

/// The early closes of one replica.
pub(super) struct EarlyCloses {
    /// The replica's URL, for the log.
    replica: String,
    in_a_row: AtomicU32,
}

impl EarlyCloses {
    pub(super) fn new(replica: String) -> Arc<Self> {
        Arc::new(Self { replica, in_a_row: AtomicU32::new(0) })
    }

    pub(super) fn allow_reuse(&self) -> bool {
        self.in_a_row.load(Relaxed) < IN_A_ROW
    }

    /// Watches a connection whose first response has just ended, and keeps `held` meanwhile.
    /// `server_close` fails if the gateway closes first, which shows nothing about the server.
    pub(super) fn watch(
        self: &Arc<Self>,
        server_close: oneshot::Receiver<()>,
        held: impl Send + 'static,
    ) -> AbortHandle {
        let closes = Arc::clone(self);
        let task = tokio::spawn(async move {
            match timeout(WATCH_TIME, server_close).await {
                Ok(Ok(())) => closes.closed_early(),
                Ok(Err(_)) => {}
                Err(_) => closes.stayed_open(),
            }
            drop(held);
        });
        task.abort_handle()
    }

    /// A connection has outlasted its watch, or has served another request.
    pub(super) fn stayed_open(&self) {
        // Every reused connection comes here, so the common case writes no shared memory.
        if self.in_a_row.load(Relaxed) > 0 && self.in_a_row.swap(0, Relaxed) == IN_A_ROW {
            tracing::info!(replica = self.replica, "upstream keeps connections open; reusing them");
        }
    }

    fn closed_early(&self) {
        let count = |before| (before < IN_A_ROW).then_some(before + 1);
        if self.in_a_row.fetch_update(Relaxed, Relaxed, count) == Ok(IN_A_ROW - 1) {
            tracing::warn!(
                replica = self.replica,
                "upstream closes connections without notice, so each request now gets a new one; \
                 see docs/guides/upstreams.md#reused-connections"
            );
        }
    }
}
