//! What the connections with one accepted process share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::SuspectId;

/// The right of a process to be connected. The registry holds one clone, and connections the rest.
#[derive(Clone)]
pub(in crate::transport) struct Seat(Arc<Shared>);

struct Shared {
    since: Instant,
    /// Set if the connections serve only to examine the process.
    suspect: Option<SuspectId>,
    received_after_ms: AtomicU64,
    /// Apart from the rest, so that waiting for it does not count as a connection.
    revocation: Arc<Revocation>,
}

#[derive(Default)]
struct Revocation {
    is_final: AtomicBool,
    changed: Notify,
}

impl Seat {
    pub(super) fn new(since: Instant) -> Self {
        Self::of(since, None)
    }

    pub(super) fn for_examination(since: Instant, suspect: SuspectId) -> Self {
        Self::of(since, Some(suspect))
    }

    fn of(since: Instant, suspect: Option<SuspectId>) -> Self {
        let revocation = Arc::default();
        Self(Arc::new(Shared { since, suspect, received_after_ms: 0.into(), revocation }))
    }

    pub(in crate::transport) fn suspect(&self) -> Option<SuspectId> {
        self.0.suspect
    }

    /// Notes that something has arrived from the process.
    pub(in crate::transport) fn note_received(&self) {
        let after_ms = self.0.since.elapsed().as_millis() as u64;
        self.0.received_after_ms.store(after_ms, Ordering::Relaxed);
    }

    /// Resolves when the connections must close.
    pub(in crate::transport) fn revoked(&self) -> impl Future<Output = ()> + Send + use<> {
        let revocation = self.0.revocation.clone();
        async move {
            let changed = revocation.changed.notified();
            if !revocation.is_final.load(Ordering::SeqCst) {
                changed.await;
            }
        }
    }

    pub(super) fn received_at(&self) -> Instant {
        self.0.since + Duration::from_millis(self.0.received_after_ms.load(Ordering::Relaxed))
    }

    /// Whether the process has a connection that may stay open.
    pub(super) fn is_taken(&self) -> bool {
        Arc::strong_count(&self.0) > 1 && !self.0.revocation.is_final.load(Ordering::SeqCst)
    }

    pub(super) fn revoke(&self) {
        self.0.revocation.is_final.store(true, Ordering::SeqCst);
        self.0.revocation.changed.notify_waiters();
    }
}
