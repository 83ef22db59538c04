//! Says who acts next on an unfinished request, and when.
//!
//! [`next`] is the only place that works this out. It stores nothing, so its answer follows the
//! policy and the time. The background scheduler, the reconciler, waiting duplicates, client errors
//! and the admin API all consume it, and a generated table compares it with
//! [`decide`](crate::decide()).

mod ahead;
mod reason;
#[cfg(test)]
mod tests;

pub use self::ahead::{after_command, is_left_to_cluster};
pub use self::reason::{Actor, Reason};
use crate::annex::QuarantineRule;
use crate::cause::Cause;
use crate::command::Claim;
use crate::decide::{RecordStatus, standing};
use crate::journal::{Journal, Stop};
use crate::record::{Generation, OnUnknown, Record, State};
use crate::stored::{Obstacle, StoredRequest};
use crate::time::{Millis, Timestamp};

/// The search term of every record that [is being retried](Record::is_being_retried).
pub const RETRIED: u64 = u64::MAX - 1;

/// Bounds on the pause between a stored request's attempts, which is a quarter of its age.
const BACKOFF_MIN: Millis = Millis::from_secs(2);
const BACKOFF_MAX: Millis = Millis::from_secs(15);

/// What the active policy and the cluster metadata say about a record's operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Operation {
    /// Whether it has `on_unknown = "resume"`.
    pub resumes: bool,
    /// Whether its latest response has shown a journal; `None` before the first one.
    pub has_journal: Option<bool>,
    /// Whether the record has a former name, whose requests no longer reach the same service.
    pub is_rerouted: bool,
    /// Whether it has `resume_for`.
    pub stores_requests: bool,
    /// How long its clients wait for a response.
    pub answer_within: Millis,
    /// The lease of its next attempt.
    pub lease: Millis,
    /// The `max_age` of the reconciler that can look up the record, if there is one.
    pub lookup_max_age: Option<Millis>,
    /// The cluster's restore epoch.
    pub epoch: u8,
    /// The rule that its claims carry in a restored cluster.
    pub quarantine: Option<QuarantineRule>,
    /// Whether the lost cluster used the same journal keys, or else forwarded the same keys.
    pub spans_restore: bool,
}

/// What happens to an unfinished request unless somebody intervenes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Next {
    /// Why the request waits, which determines the [actor](Self::actor).
    pub reason: Reason,
    /// When the running attempt's lease ends, or the next resend, lookup, retry or expiry is due.
    pub at: Option<Timestamp>,
    /// What a client's retry gets now.
    pub retry: Retry,
    /// When a gateway should take up the stored request. If the actor is not the gateway, it only
    /// finds out whether the obstacle is still there.
    pub resend_at: Option<Timestamp>,
    /// Whether gateways resend the request if it has no outcome after its latest attempt.
    pub finishes_alone: bool,
    /// Whether a lookup may decide the request. The reconciler keeps trying even when it is no
    /// longer expected to succeed, and so is no longer the actor.
    pub allows_lookup: bool,
}

/// The shard's answer to a retry of the same request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// It becomes the next attempt.
    Granted,
    /// The key is in progress, so the retry may wait.
    Later,
    /// The key is indeterminate.
    Refused,
}

/// Why an operation's stored request must not be resent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// What a gateway notes in the record.
    pub obstacle: Obstacle,
    /// Whether gateways check again by themselves, as opposed to when somebody asks for it.
    pub is_rechecked: bool,
}

/// Who acts next on `record` at shard time `now`; `None` if its request has ended.
pub fn next(record: &Record, operation: &Operation, now: Timestamp) -> Option<Next> {
    let Record::Live(generation) = record else { return None };
    let status = standing(now, Some(record));
    let is_queued = status == RecordStatus::Indeterminate;
    let request = Request { generation, operation, now, is_queued };

    match (status, &generation.state) {
        (RecordStatus::Claimed, State::InFlight { lease_until }) => Some(Next {
            finishes_alone: request.between_attempts().finishes_alone,
            ..Next::new(Reason::Running, Some(*lease_until), Retry::Later)
        }),
        (RecordStatus::Claimable | RecordStatus::Indeterminate, _) => {
            Some(request.between_attempts())
        }
        (RecordStatus::Released, _) => request.kept_rejection(),
        _ => None,
    }
}

impl Next {
    const fn new(reason: Reason, at: Option<Timestamp>, retry: Retry) -> Self {
        Self { reason, at, retry, resend_at: None, finishes_alone: false, allows_lookup: false }
    }

    /// Who acts next.
    pub const fn actor(&self) -> Actor {
        self.reason.actor()
    }

    /// Whether an attempt, a late response or a lookup may still free the key without a person. A
    /// request with another context must then not be told to stop.
    pub fn is_pending(&self) -> bool {
        self.retry == Retry::Later || self.reason == Reason::Lookup
    }
}

/// The arguments of [`next`].
struct Request<'a> {
    generation: &'a Generation,
    operation: &'a Operation,
    now: Timestamp,
    /// Whether the record is indeterminate.
    is_queued: bool,
}

impl Request<'_> {
    fn between_attempts(&self) -> Next {
        let Self { generation, operation, now, is_queued } = *self;
        let scheduled = generation.stored.as_deref().filter(|_| generation.is_scheduled(now));
        let resend_at = scheduled.map(|stored| self.resend_due_at(stored));

        let listens_until = generation.listens_until().filter(|until| is_queued && now < *until);

        let next = match (self.refusal(), self.awaited_lookup()) {
            _ if self.is_freed() => Next::new(Reason::Retry, None, Retry::Granted),
            (Some(_), _) if listens_until.is_some() => {
                Next::new(Reason::LateResponse, listens_until, Retry::Later)
            }
            (Some(_), Some(at)) => Next::new(Reason::Lookup, Some(at), Retry::Later),
            (Some(reason), None) => match self.expires_at() {
                Some(at) => Next::new(Reason::Expires, Some(at), Retry::Refused),
                None if reason == Reason::Blocked && self.has_expired_unused() => {
                    Next::new(reason, None, Retry::Granted)
                }
                None => Next::new(reason, None, Retry::Refused),
            },
            (None, lookup_at) => self.open_to_attempts(resend_at, lookup_at),
        };

        let age = now.since(generation.first_granted_at);
        let is_young = operation.lookup_max_age.is_some_and(|max_age| age <= max_age);
        // Attempts go on, because the error may be a real timeout. If it is a refusal, each of them
        // meets it again until somebody changes the step's rule.
        let needs_rule =
            matches!(next.reason, Reason::Resend | Reason::Retry) && self.has_timeout_by_name();

        Next {
            reason: if needs_rule { Reason::TimeoutName } else { next.reason },
            resend_at,
            finishes_alone: next.reason == Reason::Resend,
            allows_lookup: is_queued && is_young && generation.allows_lookup(now),
            ..next
        }
    }

    /// Whether the latest report has such a step, and no operator has decided a step since.
    fn has_timeout_by_name(&self) -> bool {
        let Some(journal) = &self.generation.journal else { return false };
        let reported = journal.steps.report.as_ref().and_then(|report| report.reason.as_deref());
        reported == Some("timeout_name") && journal.steps.pending_decision().is_none()
    }

    fn has_expired_unused(&self) -> bool {
        self.generation.journal.as_deref().is_some_and(Journal::has_expired_unused)
    }

    /// When the record expires without a verdict, if it does.
    fn expires_at(&self) -> Option<Timestamp> {
        match self.generation.state {
            State::Indeterminate { since } => self.generation.blocked_until(since),
            // Its leader is about to record the end of its lease.
            _ => self.generation.blocked_until(self.now),
        }
    }

    /// The actor of a request that the shard would grant another attempt.
    fn open_to_attempts(&self, resend_at: Option<Timestamp>, lookup_at: Option<Timestamp>) -> Next {
        let crash_pause_ends_at = self.generation.paused_until(self.now);
        let retry = if crash_pause_ends_at.is_some() { Retry::Later } else { Retry::Granted };

        // Gateways keep trying, but no resend can succeed before a deploy.
        let needs_deploy = self.generation.latest_cause() == Cause::JournalMissing;

        match self.obstacle() {
            None if resend_at.is_some() && needs_deploy => {
                Next::new(Reason::JournalMissing, None, retry)
            }
            None if resend_at.is_some() => Next::new(Reason::Resend, resend_at, retry),
            _ if lookup_at.is_some() => Next::new(Reason::Lookup, lookup_at, retry),
            Some(obstacle) => Next::new(Reason::NotResent(obstacle), None, retry),
            None => Next::new(Reason::Retry, crash_pause_ends_at, retry),
        }
    }

    /// Why the shard grants no further attempt, if it grants none.
    fn refusal(&self) -> Option<Reason> {
        let Self { generation, operation, .. } = *self;
        if generation.is_held() {
            return Some(Reason::Quarantined);
        }
        if operation.is_rerouted && (generation.is_resumable() || !self.is_queued) {
            return Some(Reason::NotResent(Obstacle::Rerouted));
        }
        if let Some(journal) = &generation.journal {
            return self.refusal_to_resume(journal);
        }

        let last_takeover = generation.takeover_until(operation.lease);
        if self.is_queued || last_takeover.is_none_or(|last| last < self.now) {
            return Some(Reason::OutcomeUnknown);
        }
        self.may_have_run_under_other_key().then_some(Reason::Quarantined)
    }

    fn refusal_to_resume(&self, journal: &Journal) -> Option<Reason> {
        let is_suspended = self.operation.has_journal == Some(false);
        Some(match &journal.stop {
            _ if journal.steps.paused_by.is_some() => Reason::Paused,
            Some(Stop::Unjournaled) => Reason::Unjournaled,
            // No other remedy has any effect until the operation resumes again.
            _ if !self.operation.resumes || !journal.is_required() => Reason::ResumeRemoved,
            Some(Stop::Blocked(_)) if self.generation.cause() == Cause::Crashing => {
                Reason::Crashing
            }
            Some(Stop::Blocked(_)) => Reason::Blocked,
            Some(Stop::Unmarked) => Reason::Unmarked,
            Some(Stop::NotBegun) => Reason::NotBegun,
            Some(Stop::WrongDatabase) => Reason::WrongDatabase,
            Some(Stop::Absent) => Reason::JournalAbsent,
            None if is_suspended && !journal.may_resume_while_suspended() => Reason::JournalMissing,
            None if self.may_have_run_under_other_key() => Reason::Quarantined,
            None => return None,
        })
    }

    /// What keeps gateways from resending the stored request. The operation shows some obstacles
    /// before a gateway has noted them in the record.
    fn obstacle(&self) -> Option<Obstacle> {
        let Self { generation, operation, now, .. } = *self;
        let noted = generation.obstacle_to_resends(now);
        if !generation.is_scheduled(now) {
            return noted;
        }
        match operation.hold_on(generation) {
            Some(hold) => Some(hold.obstacle),
            None => noted.filter(|obstacle| *obstacle != Obstacle::NoJournal),
        }
    }

    fn resend_due_at(&self, stored: &StoredRequest) -> Timestamp {
        let generation = self.generation;
        let last = generation.granted_at;
        match stored.retry_at {
            _ if stored.is_woken => stored.renewed_at.min(self.now),
            Some(recheck_at) if stored.obstacle.is_some() => recheck_at,
            // A retry that has waited for the lease goes first.
            None if generation.latest_cause() == Cause::LeaseExpired => {
                last.plus(generation.lease).plus(BACKOFF_MIN)
            }
            retry_after => {
                let age = last.since(generation.began_at());
                let backoff = Millis::new(age.get() / 4).clamp(BACKOFF_MIN, BACKOFF_MAX);

                // While its client waits, the request's own gateway resends it.
                let client_leaves_at =
                    stored.renewed_at.min(last).plus(self.operation.answer_within);
                let waits = [Some(client_leaves_at), generation.paused_until(last), retry_after];
                waits.into_iter().flatten().fold(last.plus(backoff), Ord::max)
            }
        }
    }

    /// When the next lookup is due, if the reconciler is expected to decide the request.
    fn awaited_lookup(&self) -> Option<Timestamp> {
        let Self { generation, operation, now, is_queued } = *self;
        let max_age = operation.lookup_max_age.filter(|_| is_queued)?;
        if generation.is_held() || self.is_of_backup() {
            generation.awaited_lookup_after_restore(operation.quarantine?.lookup_max_age()?, now)
        } else {
            generation.awaited_lookup(max_age, now)
        }
    }

    /// The key of a rejected request is free, but an identical retry continues its journal.
    fn kept_rejection(&self) -> Option<Next> {
        let is_continued = self.operation.resumes
            && !self.operation.is_rerouted
            && self.generation.requires_journal();
        let retry = if is_continued { Retry::Granted } else { Retry::Refused };
        self.generation.keeps_rejection().then_some(Next::new(Reason::Rejected, None, retry))
    }

    /// Whether the key was held in a quarantine that has ended for it.
    fn is_freed(&self) -> bool {
        match self.operation.quarantine {
            Some(QuarantineRule::Exempt { .. }) => self.generation.is_freed_by_quarantine_end(),
            Some(_) => false,
            None => self.generation.ends_with_quarantine(),
        }
    }

    /// Whether the lost cluster may have made an attempt that the next one would not find.
    fn may_have_run_under_other_key(&self) -> bool {
        let is_quarantined =
            matches!(self.operation.quarantine, Some(QuarantineRule::HoldUntilDecided { .. }));
        is_quarantined && self.is_of_backup() && !self.operation.spans_restore
    }

    fn is_of_backup(&self) -> bool {
        self.generation.fence.epoch() < self.operation.epoch
    }
}

impl Operation {
    /// What keeps gateways from resending the stored request of `generation`, whatever its record
    /// has noted.
    pub fn hold_on(&self, generation: &Generation) -> Option<Hold> {
        let hold = |obstacle, is_rechecked| Some(Hold { obstacle, is_rechecked });
        if !self.stores_requests {
            return hold(Obstacle::SettingRemoved, false);
        }
        match generation.journal.as_deref().filter(|journal| journal.is_required()) {
            None => hold(Obstacle::NoJournal, false),
            Some(journal)
                if self.has_journal == Some(false) && !journal.may_resume_while_suspended() =>
            {
                hold(Obstacle::NoJournal, true)
            }
            Some(_) => None,
        }
    }

    /// The operation of a claim whose attempts are [left to the cluster](is_left_to_cluster),
    /// which requires that the handler has shown its journal.
    pub fn of_promised_claim(claim: &Claim, answer_within: Millis) -> Self {
        Self { has_journal: Some(true), ..Self::of_claim(claim, answer_within) }
    }

    /// The operation as a client's claim shows it. A claim says only whether resuming is suspended,
    /// so a journal counts as shown unless it is.
    pub fn of_claim(claim: &Claim, answer_within: Millis) -> Self {
        let journal = claim.journal.as_deref();
        let keeps_key =
            matches!(claim.terms.on_unknown, OnUnknown::Takeover { by_client_key: true, .. });
        let after_restore = claim.quarantine.and_then(QuarantineRule::lookup_max_age);
        Self {
            resumes: journal.is_some(),
            has_journal: journal.map(|journal| !journal.is_suspended),
            stores_requests: claim.stored_request().is_some(),
            answer_within,
            lease: claim.lease,
            lookup_max_age: claim.lookup_max_age.or(after_restore),
            epoch: claim.seen.epoch,
            quarantine: claim.quarantine,
            spans_restore: journal.map_or(keeps_key, |journal| journal.spans_restore),
            ..Self::default()
        }
    }
}

impl Record {
    /// Whether an attempt has failed, and the request is neither finished nor in the indeterminate
    /// queue. A request that its first attempt finishes never is, so it adds nothing to the index.
    pub fn is_being_retried(&self) -> bool {
        self.generation().is_some_and(|generation| match generation.state {
            State::Over { .. } => true,
            State::InFlight { .. } => generation.tainted && generation.lineage.is_some(),
            _ => false,
        })
    }
}

impl Generation {
    /// When the request's first attempt began, or when its key was held after a restore.
    pub fn began_at(&self) -> Timestamp {
        match (&self.journal, &self.state) {
            (Some(journal), _) => journal.since,
            (None, State::Indeterminate { since }) if self.is_held() => *since,
            (None, _) => self.first_granted_at,
        }
    }
}
