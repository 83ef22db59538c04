//! Issues fewer serial numbers on a slow disk, while new numbers would protect nothing.
//!
//! Every serial number costs a sync on the node that issues it, and another on the peer that stores
//! it. Under load, log entries share those syncs. But suppose that the cluster is idle, and a sync
//! takes 300 ms. The reports alone then keep the disk busy, so the next entry or vote must wait for
//! the sync in progress, and then for its own.
//!
//! A new number is useful only if the node has new state that a rollback could lose. So after a
//! slow sync, the node issues no further number to that peer until one of its replicas changes, or
//! for at most [`DEFERRAL_MAX`].

use std::time::{Duration, Instant};

use crate::clock;
use crate::raft::ReplicaStatus;

/// A sync that takes this long is slow: the reports of two peers alone would keep the disk busy.
pub(super) const SLOW_SYNC: Duration = Duration::from_millis(250);

/// A number is still issued this often. Its sync also shows whether the disk is fast again.
const DEFERRAL_MAX: Duration = Duration::from_secs(10);

/// A period in which a peer gets no new serial number, unless a replica of this node changes.
pub(super) struct Deferral {
    until: Instant,
    /// The state of this node's replicas when the last number was issued.
    replicas: Vec<ReplicaStatus>,
}

impl Deferral {
    /// Starts a deferral if the sync of the last number was slow. That sync started at `began`, and
    /// has just ended.
    pub(super) fn after_sync(began: Instant, replicas: Vec<ReplicaStatus>) -> Option<Self> {
        let now = clock::now();
        (now >= began + SLOW_SYNC).then(|| Self { until: now + DEFERRAL_MAX, replicas })
    }

    /// Whether the deferral still applies, given the current state of the `replicas`.
    pub(super) fn holds_for(&self, replicas: &[ReplicaStatus]) -> bool {
        clock::now() < self.until && self.replicas == replicas
    }
}
