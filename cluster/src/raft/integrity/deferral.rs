//! Spares a slow disk the serial numbers that would protect nothing.
//!
//! Every number costs a sync on two nodes. Under load it shares that sync with entries, but it
//! would keep an idle slow disk busy, so that the next entry or vote has to wait for two syncs.

use std::time::{Duration, Instant};

use crate::clock;
use crate::raft::ReplicaStatus;

/// At this latency, the reports of two peers alone keep a disk busy.
pub(super) const SLOW_SYNC: Duration = Duration::from_millis(250);

/// A number is still issued this often, which also shows when the disk is fast again.
const DEFERRAL_MAX: Duration = Duration::from_secs(10);

/// A period in which a peer gets no new number, unless a replica changes.
pub(super) struct Deferral {
    until: Instant,
    /// The state that the last number stands for.
    replicas: Vec<ReplicaStatus>,
}

impl Deferral {
    /// Defers the next number if the sync of the last, which has just ended, was slow.
    pub(super) fn after_sync(began: Instant, replicas: Vec<ReplicaStatus>) -> Option<Self> {
        let now = clock::now();
        (now >= began + SLOW_SYNC).then(|| Self { until: now + DEFERRAL_MAX, replicas })
    }

    pub(super) fn holds_for(&self, replicas: &[ReplicaStatus]) -> bool {
        clock::now() < self.until && self.replicas == replicas
    }
}
