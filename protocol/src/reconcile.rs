//! Decides when to look up an indeterminate request at the API, and what the result proves.
//!
//! The driver reads the record through the log, checks [`Reconciliation::may_look_up`], sends the
//! lookup, and passes the result to [`Reconciliation::observe`]. It submits a verdict as an
//! unforced [`Resolve`](crate::Command::Resolve) with [`Reconciliation::fence`], so a
//! late completion, an operator or a second reconciler that gets there first wins.
//!
//! [`Attribution`] says whether a response is about this request at all.
//!
//! The state is not replicated. Losing it in a leader change only delays a release.
//!
//! # Rules
//!
//! - Count a miss or a decline only if a read through the log, before the lookup, shows that the
//!   drain period has ended. *Prevents:* the request succeeds after the lookup and before the
//!   verdict.
//! - Submit an unforced `Resolve` with the fence of that read. *Prevents:* overwriting a late
//!   completion, an operator or another leader's verdict.
//! - Count only explicit, consecutive misses. *Prevents:* an outage of the API releases executed
//!   keys.
//! - After a hit, count no miss. The record keeps the hit, and its shard refuses such a release.
//!   *Prevents:* a lagging replica or a refund hides the charge, and the retry charges again.
//! - Release a held key, or a fence of an earlier restore epoch, only by a lookup that finds every
//!   generation. *Prevents:* the key executed in a generation that the backup lacks.
//! - If a holder that would have waited for a late response has let its lease lapse, count misses
//!   as if it had waited. *Prevents:* the gateway dies while the API has the request in a queue.

mod attribution;

pub use self::attribution::{Attribution, Hit, SearchedKey};
use crate::ReleaseEvidence;
use crate::cause::Cause;
use crate::command::{ShardPosition, Verdict};
use crate::lease::{DRAIN_MARGIN, Fence};
use crate::record::{Generation, OnUnknown, State};
use crate::response::StoredResponse;
use crate::time::{Millis, Timestamp};

const BACKOFF_MIN: Millis = Millis::from_secs(1);
const BACKOFF_MAX: Millis = Millis::from_secs(10 * 60);

/// A lookup that is this late is not expected any more: no reconciler may be able to send it.
const OVERDUE: Millis = Millis::from_secs(5 * 60);

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The request executed, and retries should get this response. Anything but a 2xx is a
    /// decline, which a request that is still running may yet turn into a success.
    Found(StoredResponse),
    /// The API has an outcome that may be this request's, or another one's.
    Ambiguous,
    /// The API has no trace of the request.
    NotFound,
    /// The lookup failed, or its response proves neither.
    Inconclusive,
}

/// When [`Finding::NotFound`] releases a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleasePolicy {
    /// How long after the last grant the API is certain to show an execution.
    pub after: Millis,
    /// How many consecutive lookups after that, one drain period apart, must find nothing.
    pub confirmations: u32,
}

impl ReleasePolicy {
    /// The policy for a `generation` whose holder waits up to `span` for a late response.
    ///
    /// A holder records that wait only when its request times out. If it dies sooner, the record
    /// has the usual drain period, although the API may take just as long to run the request.
    #[must_use]
    pub fn for_listening_holder(self, generation: &Generation, span: Millis) -> Self {
        let fails_closed =
            generation.terms.on_unknown == OnUnknown::FailClosed && generation.journal.is_none();
        // A holder that was only cut off may have recorded its wait after the lease had lapsed.
        let is_silent =
            generation.cause() == Cause::LeaseExpired && generation.listens_until().is_none();
        if !(fails_closed && is_silent) {
            return self;
        }

        let drain = generation.usual_drain();
        let overtime = span.plus(DRAIN_MARGIN).minus(drain);
        Self { after: self.after.max(drain).plus(overtime), ..self }
    }
}

/// The progress of reconciling one fence of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reconciliation {
    fence: Fence,
    granted_at: Timestamp,
    /// The usual drain period.
    drain: Millis,
    /// How much longer this one is, because its holder has waited for a late response.
    overtime: Millis,
    due_at: Timestamp,
    backoff: Millis,
    confirmations: u32,
    is_held: bool,
    has_hit: bool,
}

impl Generation {
    /// Whether a lookup's verdict may end this request. It would delete a stored request that is
    /// about to be finished, skip the remaining steps of an open journal, or overrule a pause.
    pub fn allows_lookup(&self, now: Timestamp) -> bool {
        let is_paused = self.journal.iter().any(|journal| journal.steps.paused_by.is_some());
        !(self.is_scheduled(now) || self.has_open_journal() || is_paused)
    }

    /// When the next lookup of this indeterminate generation is due, if a reconciler with this
    /// `max_age` may still decide it.
    pub fn awaited_lookup(&self, max_age: Millis, now: Timestamp) -> Option<Timestamp> {
        let first_at = if let State::Indeterminate { since } = self.state { since } else { now };
        self.planned_lookup(first_at, max_age, now).filter(|at| now.since(*at) < OVERDUE)
    }

    /// Like [`Self::awaited_lookup`], for a generation that a restore has left open.
    pub(crate) fn awaited_lookup_after_restore(
        &self,
        max_age: Millis,
        now: Timestamp,
    ) -> Option<Timestamp> {
        self.planned_lookup(self.drained_at(), max_age, now)
    }

    fn planned_lookup(
        &self,
        first_at: Timestamp,
        max_age: Millis,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let next_at = match self.trail().and_then(|trail| trail.lookup) {
            Some(lookup) => lookup.next_at.filter(|_| !lookup.result.needs_operator())?,
            None => first_at,
        };
        let next_at = next_at.max(self.listens_until().unwrap_or_default());
        let is_young = now.max(next_at).since(self.first_granted_at) <= max_age;
        (is_young && self.allows_lookup(now)).then_some(next_at)
    }
}

impl Reconciliation {
    /// Schedules the first lookup for the end of the drain period. Until then, a request that the
    /// API does not know may still execute.
    pub fn new(generation: &Generation) -> Self {
        let drain = generation.usual_drain();
        let drained_at = generation.drained_at();
        Self {
            fence: generation.fence,
            granted_at: generation.granted_at,
            drain,
            overtime: drained_at.since(generation.granted_at).minus(drain),
            due_at: drained_at,
            backoff: BACKOFF_MIN,
            confirmations: 0,
            is_held: generation.is_held(),
            has_hit: generation.has_hit(),
        }
    }

    /// Makes the first lookup due at once. Before the end of the drain period, only a success
    /// leads to a verdict.
    #[must_use]
    pub const fn immediate(self) -> Self {
        Self { due_at: self.granted_at, ..self }
    }

    /// Discards the misses counted so far, because another lookup has contradicted them.
    pub const fn restart_confirmations(&mut self) {
        self.confirmations = 0;
    }

    /// Notes a match of `found` that is no [`Finding`] of this reconciliation.
    pub const fn note_hit(&mut self) {
        self.has_hit = true;
    }

    /// Whether a lookup has matched `found`, so that no miss releases the key.
    pub const fn has_hit(&self) -> bool {
        self.has_hit
    }

    /// The fence that a verdict applies to.
    pub const fn fence(&self) -> Fence {
        self.fence
    }

    /// Whether both are about the same grant. A clock step moves a grant and restarts its drain
    /// period, and a holder that listens moves its end. Either voids the progress.
    pub fn has_same_grant(&self, other: &Self) -> bool {
        (self.fence, self.granted_at, self.overtime)
            == (other.fence, other.granted_at, other.overtime)
    }

    /// The shard time of the next lookup.
    pub const fn due_at(&self) -> Timestamp {
        self.due_at
    }

    /// Whether a lookup is due for `generation`, as read at shard time `now`.
    pub fn may_look_up(&self, generation: &Generation, now: Timestamp) -> bool {
        self.has_same_grant(&Self::new(generation))
            && matches!(generation.state, State::Indeterminate { .. })
            && now >= self.due_at
    }

    /// Whether, in restore `epoch`, the key may have executed in a generation that a backup lacks.
    pub fn spans_restore(&self, epoch: u8) -> bool {
        self.is_held || self.fence.epoch() != epoch
    }

    /// Takes the result of a lookup that was sent after the read at `read`, and returns the verdict
    /// that it justifies. Always schedules another lookup, in case the verdict is lost.
    pub fn observe(
        &mut self,
        read: ShardPosition,
        finding: Finding,
        release: Option<ReleasePolicy>,
    ) -> Option<Verdict> {
        let release = release.filter(|_| !self.spans_restore(read.epoch));
        self.observe_any_generation(read, finding, release)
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
        self.has_hit |= matches!(finding, Finding::Found(_) | Finding::Ambiguous);
        let confirmed = std::mem::take(&mut self.confirmations);
        self.due_at = read.time.plus(self.backoff);
        self.backoff = self.backoff.times(2).min(BACKOFF_MAX);
        let drained_at = self.granted_at.plus(self.drain).plus(self.overtime);
        let is_success = matches!(&finding, Finding::Found(it) if it.status / 100 == 2);
        if read.time < drained_at && !is_success {
            // Every new request is held, so each of those gets only one early lookup.
            if self.is_held || self.due_at >= drained_at {
                (self.due_at, self.backoff) = (drained_at, BACKOFF_MIN);
            }
            return None;
        }
        let release = match finding {
            Finding::Found(response) => return Some(Verdict::Completed(response)),
            Finding::Ambiguous | Finding::Inconclusive => return None,
            Finding::NotFound => release.filter(|_| !self.has_hit)?,
        };
        let counts_from = self.granted_at.plus(release.after.max(self.drain)).plus(self.overtime);
        if read.time < counts_from {
            self.due_at = self.due_at.min(counts_from);
            return None;
        }
        self.confirmations = confirmed.saturating_add(1);
        if self.is_held {
            return Some(Verdict::Released(ReleaseEvidence::Lookup));
        }
        self.due_at = read.time.plus(self.drain);
        (self.confirmations >= release.confirmations)
            .then_some(Verdict::Released(ReleaseEvidence::Lookup))
    }
}
