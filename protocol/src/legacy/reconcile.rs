//! Decides when to look up an indeterminate request at the API, and what the result proves.
//!
//! The driver reads the record through the log, checks [`Reconciliation::may_look_up`], sends the
//! lookup, and passes the result to [`Reconciliation::observe`]. It submits a verdict as an
//! unforced [`Resolve`](crate::Command::Resolve) with [`Reconciliation::fence`], so a late
//! completion, an operator or a second reconciler that gets there first wins.
//!
//! The state is not replicated. Losing it in a leader change only delays a release.

use crate::command::Verdict;
use crate::internal::reconcile as internal;
use crate::record::Generation;
use crate::{Fence, ShardPosition, Timestamp};

pub use crate::internal::reconcile::{Finding, ReleasePolicy};

/// The progress of reconciling one fence of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reconciliation(internal::Reconciliation);

impl Reconciliation {
    /// Schedules the first lookup for the end of the drain period. Until then, a request that the
    /// API does not know may still execute.
    pub fn new(generation: &Generation) -> Self {
        Self(internal::Reconciliation::new(&generation.internal()))
    }

    /// The fence that a verdict applies to.
    pub const fn fence(&self) -> Fence {
        self.0.fence()
    }

    /// Whether both are about the same grant. A clock step moves a grant and restarts its drain
    /// period, which voids the progress.
    pub fn has_same_grant(&self, other: &Self) -> bool {
        self.0.has_same_grant(&other.0)
    }

    /// The shard time of the next lookup.
    pub const fn due_at(&self) -> Timestamp {
        self.0.due_at()
    }

    /// Whether a lookup is due for `generation`, as read at shard time `now`.
    pub fn may_look_up(&self, generation: &Generation, now: Timestamp) -> bool {
        self.0.may_look_up(&generation.internal(), now)
    }

    /// Whether, in restore `epoch`, the key may have executed in a generation that a backup lacks.
    pub fn spans_restore(&self, epoch: u8) -> bool {
        self.0.spans_restore(epoch)
    }

    /// Takes the result of a lookup that was sent after the read at `read`, and returns the verdict
    /// that it justifies. Always schedules another lookup, in case the verdict is lost.
    pub fn observe(
        &mut self,
        read: ShardPosition,
        finding: Finding,
        release: Option<ReleasePolicy>,
    ) -> Option<Verdict> {
        self.0.observe(read, finding, release).map(Into::into)
    }

    /// Like [`Self::observe`], for a lookup that finds the request whichever generation executed
    /// it. Its misses count across a restore.
    ///
    /// One miss releases a held key. Every new request is held, and the lost cluster's last one
    /// ended at the restore, not a moment ago.
    pub fn observe_any_generation(
        &mut self,
        read: ShardPosition,
        finding: Finding,
        release: Option<ReleasePolicy>,
    ) -> Option<Verdict> {
        self.0.observe_any_generation(read, finding, release).map(Into::into)
    }
}
