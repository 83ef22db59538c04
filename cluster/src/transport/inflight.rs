//! Limits the number and total size of in-flight requests on an inbound connection.

use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use super::pending::PENDING_MAX;
use super::{LARGE_BODY_BYTES, share_of};
use crate::runtime::memory::MemoryShare;

/// The request limit. It equals the caller's own limit, so a well-behaved peer exceeds it only
/// through abandoned calls that are still running here.
const REQUESTS_MAX: usize = PENDING_MAX;

/// The limit on total body size, somewhat above the send buffer limit. It stops appends from
/// exhausting memory when the disk is slow.
const BYTES_MAX: usize = 64 << 20;

/// The in-flight requests of one connection.
#[derive(Default)]
pub(super) struct InflightRequests {
    load: Mutex<Load>,
    freed: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    requests: usize,
    bytes: usize,
}

impl Load {
    /// Whether there is capacity for another request of this kind, which may exceed the limit.
    fn fits(self, kind: u8, bytes: usize) -> bool {
        // Claims and renewals must pass the responses that fill a small node.
        let bytes_max = match bytes {
            ..LARGE_BODY_BYTES => BYTES_MAX,
            _ => MemoryShare::PEER_REQUESTS.cap(BYTES_MAX as u64) as usize,
        };
        self.requests < share_of(kind, REQUESTS_MAX) && self.bytes < share_of(kind, bytes_max)
    }
}

impl InflightRequests {
    /// Admits a request. Returns `false` for a bulk request over its share, because waiting would
    /// block the priority requests behind it.
    ///
    /// Waits while the whole limit is in use, which stops reads from the connection.
    pub(super) async fn begin(&self, kind: u8, bytes: usize) -> bool {
        loop {
            {
                let mut load = self.lock();
                if load.fits(kind, bytes) {
                    load.requests += 1;
                    load.bytes += bytes;
                    return true;
                }
                if load.fits(0, bytes) {
                    return false;
                }
            }
            self.freed.notified().await;
        }
    }

    /// Releases the capacity of a finished request.
    pub(super) fn end(&self, bytes: usize) {
        let mut load = self.lock();
        load.requests -= 1;
        load.bytes -= bytes;
        drop(load);
        self.freed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Load> {
        self.load.lock().expect("nothing panics while it holds the load")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;

    #[tokio::test]
    async fn request_limit_rejects_bulk_and_queues_the_rest() {
        let serving = Arc::new(InflightRequests::default());
        for _ in 0..REQUESTS_MAX / 4 * 3 {
            assert!(serving.begin(16, 0).await);
        }
        assert!(!serving.begin(16, 0).await);
        for _ in 0..REQUESTS_MAX / 4 {
            assert!(serving.begin(0, 0).await);
        }
        let mut next = begin_later(&serving);
        assert!((&mut next).now_or_never().is_none());
        serving.end(0);
        assert!(next.await);
    }

    #[tokio::test]
    async fn bodies_count_by_their_bytes() {
        let serving = Arc::new(InflightRequests::default());
        let half = BYTES_MAX / 2;
        assert!(serving.begin(16, half).await);
        assert!(serving.begin(16, half / 2).await);
        assert!(!serving.begin(16, 1).await, "three quarters are taken");
        assert!(serving.begin(0, half).await, "one may reach beyond the bound");
        let mut next = begin_later(&serving);
        assert!((&mut next).now_or_never().is_none());
        serving.end(half);
        assert!(next.await);
    }

    fn begin_later(serving: &Arc<InflightRequests>) -> BoxFuture<'static, bool> {
        let serving = serving.clone();
        Box::pin(async move { serving.begin(0, 1).await })
    }
}
