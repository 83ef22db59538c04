//! Ties together all connections with one accepted process.
//!
//! Suppose that node 1 has several connections with node 2, and a second process connects with the
//! same node ID. Node 1 must find out whether the first process still sends anything, on any
//! connection. If the first process is dead, node 1 must close all of its connections at once.
//!
//! A [`Seat`] is the shared handle that does both. Each connection holds the seat, notes there when
//! data arrives, and closes when the seat is revoked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::SuspectId;

/// The right of one process to be connected to this process.
///
/// [`Processes`](super::Processes) holds one handle, and each connection holds one more. The
/// reference count therefore shows whether the process is connected.
#[derive(Clone)]
pub(in crate::transport) struct Seat(Arc<Shared>);

struct Shared {
    /// The time from which `received_after_ms` counts.
    since: Instant,
    /// Set if the connections serve only to examine the process.
    suspect: Option<SuspectId>,
    /// When data last arrived from the process, in milliseconds after `since`.
    received_after_ms: AtomicU64,
    /// Has its own reference count, so that a task that waits for the revocation does not count as
    /// a connection.
    revocation: Arc<Revocation>,
}

#[derive(Default)]
struct Revocation {
    /// Whether the seat is revoked. A revoked seat never becomes valid again.
    is_final: AtomicBool,
    changed: Notify,
}

impl Seat {
    pub(super) fn new(since: Instant) -> Self {
        Self::of(since, None)
    }

    /// A seat whose connections serve only to [examine](super::suspects) a process.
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

    /// Notes that data has just arrived from the process.
    pub(in crate::transport) fn note_received(&self) {
        let after_ms = self.0.since.elapsed().as_millis() as u64;
        self.0.received_after_ms.store(after_ms, Ordering::Relaxed);
    }

    /// Resolves when the seat is revoked, and its connections must therefore close.
    pub(in crate::transport) fn revoked(&self) -> impl Future<Output = ()> + Send + use<> {
        let revocation = self.0.revocation.clone();
        async move {
            let changed = revocation.changed.notified();
            if !revocation.is_final.load(Ordering::SeqCst) {
                changed.await;
            }
        }
    }

    /// When data last arrived from the process, or the seat's start if none has.
    pub(super) fn received_at(&self) -> Instant {
        self.0.since + Duration::from_millis(self.0.received_after_ms.load(Ordering::Relaxed))
    }

    /// Whether a connection or a handshake holds the seat, and the seat is not revoked.
    pub(super) fn is_taken(&self) -> bool {
        Arc::strong_count(&self.0) > 1 && !self.0.revocation.is_final.load(Ordering::SeqCst)
    }

    pub(super) fn revoke(&self) {
        self.0.revocation.is_final.store(true, Ordering::SeqCst);
        self.0.revocation.changed.notify_waiters();
    }
}
