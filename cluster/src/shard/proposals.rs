//! Counts the unresolved proposals of a node's shards, so that shutdown can wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct Proposals(Arc<Shared>);

#[derive(Default)]
struct Shared {
    in_flight: AtomicUsize,
    ended: Notify,
}

/// Counts an entry as in flight until dropped.
pub(super) struct InflightGuard(Arc<Shared>);

impl Proposals {
    /// Waits until no shard on this node has an entry in flight.
    pub(crate) async fn drained(&self) {
        // Created before the check, so that a concurrent notification is not missed.
        let ended = self.0.ended.notified();
        if self.0.in_flight.load(Ordering::SeqCst) > 0 {
            ended.await;
        }
    }

    pub(super) fn begin(&self) -> InflightGuard {
        self.0.in_flight.fetch_add(1, Ordering::SeqCst);
        InflightGuard(Arc::clone(&self.0))
    }
}

impl Drop for InflightGuard {
    fn drop(&mut self) {
        if self.0.in_flight.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn draining_waits_for_the_last_proposal() {
        let proposals = Proposals::default();
        assert!(proposals.drained().now_or_never().is_some());
        let (first, second) = (proposals.begin(), proposals.begin());
        let mut drained = std::pin::pin!(proposals.drained());
        drop(first);
        assert!(drained.as_mut().now_or_never().is_none());
        drop(second);
        assert!(drained.now_or_never().is_some());
    }
}
