//! The decision table: maps a record and a command to the next record and an outcome.
//!
//! A record is in exactly one row, determined by its state and shard time. The row does not depend
//! on whether the leader's [`Expire`](Command::Expire) has been applied yet.
//!
//! | Row | Condition |
//! |---|---|
//! | absent | no record, or an expired tombstone |
//! | tombstone | the key became claimable again at a *watermark* |
//! | released | a tombstone that keeps its generation's details and [lineage](super::lineage) |
//! | leased | in flight with a valid lease |
//! | over | lease expired or outcome reported unknown, and takeover is allowed |
//! | indeterminate | as *over*, but takeover is not allowed |
//! | done | the outcome is stored |
//! | forgotten | an operator just removed the outcome |
//! | lapsed | an expired done, forgotten or indeterminate record, or a shadow lease |
//!
//! # Claim
//!
//! In the leased, over, indeterminate and done rows, the request is first compared with the record.
//! A different operation yields `OtherOperation`, which takes precedence because it is more
//! specific. A different fingerprint yields `Reused`. Otherwise:
//!
//! - absent, tombstone: an *admitted* claim starts a new generation with a new fence.
//! - leased: the holder gets its existing grant and lease. Others get `InProgress`.
//! - over: the holder gets `Spent`. If there is no watermark, the claim sets one and gets
//!   `Superseded`. An admitted claim takes over with a new fence and marks the generation
//!   *tainted*, meaning that an earlier attempt may have executed.
//! - indeterminate: the holder gets `Spent`. Others get `Indeterminate`, or `InProgress` while the
//!   holder waits for a late response or the reconciler can decide the key.
//! - done: the outcome is replayed.
//! - forgotten: the claim gets `Forgetting`.
//! - lapsed: the record becomes a tombstone and the claim gets `Superseded`.
//!
//! A copy of a claim is *admitted* if it has the current restore epoch, is within its TTL, and its
//! sender had seen the watermark. Any other copy gets `Superseded`, and the sender resends
//! immediately. A delayed copy therefore cannot acquire a key for a holder that no longer exists.
//! For the same reason, time alone never makes a key claimable. Only a log entry does, and its
//! index is the watermark.
//!
//! # Holder commands
//!
//! Renew, complete, release and unknown require the current fence and token, and a record that has
//! a holder. Otherwise they are stale and have no effect.
//!
//! | Row | Renew | Complete | Release (not executed) | Unknown (may have executed) |
//! |---|---|---|---|---|
//! | leased | extended, up to a cap | done | tombstone; if tainted, over with no holder | over |
//! | over | stale | done | as leased | no change |
//! | indeterminate | stale | done | tombstone; if tainted, holder cleared | no change |
//! | done | stale | accepted if the response is the same, else stale | stale | stale |
//! | any other | stale | stale | stale | stale |
//!
//! *Over* becomes *indeterminate* when takeover is not allowed. If the record's policy is
//! [`Forget`](crate::record::OnUnknown::Forget), the key is freed instead.
//!
//! [Withdraw](Command::Withdraw) is a release that applies only while the grant is *provisional*.
//! [Listen](Command::Listen) is an unknown outcome that also moves the end of the drain period.
//!
//! # Journals
//!
//! A generation with a [journal](crate::journal) is *over* at first and *indeterminate*
//! later, and an admitted claim resumes it in either row. A [report](Command::Report) frees its
//! key, leaves it to be resumed, or blocks it. An operator can [steer](Command::Steer) it.
//! A [miss](Command::Miss) ends an attempt that did not reach its journal.
//!
//! # Operator commands
//!
//! Resolve applies to an indeterminate record. It allocates a new fence, so a late complete cannot
//! overwrite it, and appends to the record's history, which carries over through the tombstone to
//! the next generation. Unless forced, a release must wait until anything the holder may have sent
//! has finished. Forget turns a done record into a forgotten one. Both are stale without the
//! current fence, and conflict in any other row.
//!
//! Revise appends a revision to a done record of the same operation. It needs no fence and
//! conflicts in any other row. So does erase, which reduces every revision to its status.
//!
//! # Expire
//!
//! Expire applies the transition that is due at [`Record::due_at`]. An expired lease becomes *over*
//! (with a watermark) or *indeterminate*, an expired takeover window becomes *indeterminate*, a
//! lapsed record becomes a tombstone, and an expired tombstone is removed. An indeterminate record
//! lapses only if its policy says so, at [`Generation::blocked_until`].
//!
//! # Restore and import
//!
//! These load a record from a backup or an outcome from another store. Neither overwrites a live
//! record. A restored shard stays in *quarantine* until a command ends it. In quarantine, keys
//! that were absent or free in the backup are *indeterminate*, unless the downstream deduplicates
//! retries. A claim on such a key is stored as a [held](Generation::is_held) generation.

mod applied;
mod claim;
mod expire;
mod hold;
mod miss;
mod operator;
mod quarantine;
mod restore;
mod resume;
mod row;
mod status;
mod steer;

use crate::annex::Release;
use crate::command::{Command, Outcome};
use crate::lease::{Fence, TOMBSTONE_LIFE};
use crate::record::{Generation, Record, Resolution, Revision, State, Tombstone, Watermark};
use crate::response::StoredResponse;
use crate::time::{Millis, Timestamp};

use row::Row;

pub use applied::answer_applied;
pub use status::{RecordStatus, standing};
pub use steer::steerable;

/// The shard state available to a decision.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// Shard time: the later of the entry's timestamp and the shard's previous time.
    pub now: Timestamp,
    /// Index of the log entry.
    pub index: u64,
    /// The restore epoch.
    pub epoch: u8,
    /// The fence to allocate to the next grant or resolution.
    pub next_fence: Fence,
    /// In quarantine: shard time up to which every key is known.
    pub quarantine: Option<Timestamp>,
    /// Index of the entry that ended the last quarantine. A claim is admitted only if its sender
    /// had seen that entry.
    pub claimable_from: u64,
}

/// The change to apply to the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordChange {
    /// Leave the record unchanged.
    Keep,
    /// Store this record.
    Put(Record),
    /// Delete the record.
    Remove,
}

/// The result of deciding a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The change to apply to the record.
    pub next: RecordChange,
    /// The outcome returned to the sender.
    pub outcome: Outcome,
    /// Whether the decision used [`Context::next_fence`].
    pub took_fence: bool,
}

/// Decides `command` for `record` (`None`: absent).
pub fn decide(context: &Context, record: Option<&Record>, command: &Command) -> Decision {
    let row = Row::at(context.now, record);
    let decision = match command {
        Command::Claim(claim) => Some(claim::claim(context, row, claim)),
        Command::Renew { grant, lease, .. } => hold::renew(context, row, grant, *lease),
        Command::Complete { grant, response, .. } => hold::complete(context, row, grant, response),
        Command::Release { grant, .. } => hold::release(context, row, grant),
        Command::Unknown { grant, cause, .. } => hold::unknown(context, row, grant, *cause),
        Command::Listen { grant, span, .. } => hold::listen(context, row, grant, *span),
        Command::Report { grant, marker, keeps_journal, steps, starts_over, .. } => {
            let remains = resume::Remains::of(*keeps_journal, *starts_over);
            resume::report(context, row, grant, marker, remains, steps.as_deref())
        }
        Command::Miss { grant, miss, steps, .. } => {
            miss::end_attempt(context, row, grant, miss, steps.as_deref())
        }
        Command::Steer { fence, action, .. } => steer::steer(context, record, *fence, action),
        Command::Resolve { fence, verdict, by, reason, force, handover, .. } => {
            let decree = operator::OperatorDecision {
                verdict,
                by,
                reason,
                force: *force,
                handover: *handover,
            };
            operator::resolve(context, row, *fence, &decree)
        }
        Command::Forget { fence, .. } => operator::forget(context, row, *fence),
        Command::Correct { fence, response, by, reason, .. } => {
            operator::correct(context, row, *fence, response, by, reason)
        }
        Command::Revise { generation, operation, response, .. } => {
            Some(operator::revise(context, row, *generation, operation.as_deref(), response))
        }
        Command::Erase { generation, .. } => Some(operator::erase(row, *generation)),
        Command::Withdraw { token, .. } => Some(hold::withdraw(context, row, *token)),
        Command::NoteAnswer { fence, answer, .. } => {
            Some(operator::note_answer(row, *fence, answer))
        }
        Command::Postpone { fence, obstacle, retry_at, .. } => {
            Some(resume::postpone(context, row, *fence, *obstacle, *retry_at))
        }
        Command::Expire { .. } => Some(expire::expire(context, row, record)),
        Command::Import(import) => Some(restore::import(context, row, import)),
        Command::Restore { record: backed_up, .. } => {
            Some(restore::restore(context, record, backed_up))
        }
    };
    decision
        .unwrap_or_else(|| Decision::keep(Outcome::Stale { record: record.cloned().map(Box::new) }))
}

impl Context {
    /// Returns the watermark of the current log entry.
    fn watermark(&self) -> Watermark {
        Watermark { index: self.index, time: self.now }
    }
}

impl Decision {
    fn keep(outcome: Outcome) -> Self {
        Self { next: RecordChange::Keep, outcome, took_fence: false }
    }

    fn put(record: impl Into<Record>, outcome: Outcome) -> Self {
        Self { next: RecordChange::Put(record.into()), outcome, took_fence: false }
    }

    fn remove(outcome: Outcome) -> Self {
        Self { next: RecordChange::Remove, outcome, took_fence: false }
    }

    fn with_fence(self) -> Self {
        Self { took_fence: true, ..self }
    }
}

impl Generation {
    /// Copies this generation with a new state. Avoids cloning the old state, which may hold large
    /// bodies. Any outcome deletes the stored request.
    fn in_state(&self, state: State) -> Self {
        let has_ended = matches!(state, State::Done { .. } | State::Forgotten { .. });
        Self {
            id: self.id,
            fence: self.fence,
            token: self.token,
            holder: self.holder,
            print: self.print.clone(),
            search_terms: self.search_terms.clone(),
            provisional: self.provisional,
            cause: self.cause,
            trail: self.trail.clone(),
            release: self.release,
            lineage: self.lineage.clone(),
            terms: self.terms,
            first_granted_at: self.first_granted_at,
            granted_at: self.granted_at,
            lease: self.lease,
            attempts: self.attempts,
            tainted: self.tainted,
            operation: self.operation.clone(),
            state,
            history: self.history.clone(),
            journal: self.journal.clone(),
            stored: self.stored.as_ref().filter(|_| !has_ended).cloned(),
            clock_lag: if has_ended { Millis::ZERO } else { self.clock_lag },
        }
    }

    /// Sets whether the current grant can be [withdrawn](Command::Withdraw).
    fn provisional(mut self, provisional: bool) -> Self {
        self.provisional = provisional;
        self
    }

    /// Returns the state after the lease ends: open to takeover from this log entry, or
    /// indeterminate if takeover is not allowed.
    fn state_after_lease(&self, context: &Context) -> State {
        if row::may_take_over(self, context.now) {
            State::Over { watermark: Some(context.watermark()) }
        } else {
            // Further attempts do not make a request younger in the queue.
            let queued_at = self.takeover_until(self.lease).filter(|_| self.is_resumable());
            State::Indeterminate { since: queued_at.unwrap_or(context.now) }
        }
    }

    /// Returns the completed state that stores `response`.
    fn done(&self, context: &Context, response: StoredResponse, by_operator: bool) -> State {
        State::Done {
            completed_at: context.now,
            retain_until: self.terms.retention.until(context.now),
            revisions: vec![Revision { at: context.now, response }],
            by_operator,
        }
    }

    /// Returns the tombstone that makes the key claimable from this log entry.
    fn to_tombstone(&self, context: &Context) -> Tombstone {
        self.to_tombstone_with(context, self.history.clone())
    }

    /// Frees the key without an outcome. Requests that were released earlier keep their identity.
    fn freed(&self, context: &Context) -> Record {
        let tombstone = self.to_tombstone(context);
        if self.outlives_release() { self.released(tombstone) } else { tombstone.into() }
    }

    /// Returns a record that is decided like `tombstone` and keeps this generation's details.
    fn released(&self, tombstone: Tombstone) -> Record {
        let Tombstone { watermark, keep_until, history } = tombstone;
        let state = State::Forgotten { until: watermark.time };
        let released = Self { holder: None, history, ..self.in_state(state).provisional(false) };
        // The untagged format stores a release inside the trail.
        Self { release: Some(Release { watermark, keep_until }), ..released.with_trail(|_| {}) }
            .into()
    }

    /// Like `to_tombstone`, with the given history.
    ///
    /// The tombstone lasts until no earlier copy of a claim can be admitted. If it has a history,
    /// it also lasts for the retention period after the last resolution, so resolutions can be
    /// audited for as long as outcomes.
    fn to_tombstone_with(&self, context: &Context, history: Vec<Resolution>) -> Tombstone {
        let unadmitted = context.now.plus(TOMBSTONE_LIFE);
        let audited = history.last().map_or(Timestamp::ZERO, |last| {
            self.terms.retention.until(last.at).unwrap_or(Timestamp::MAX)
        });
        // Without a record, the key's next request would pass for a retry from before a restore.
        let restored = self.journal.as_ref().map_or(Timestamp::ZERO, |it| it.restored_until);
        let rejected = self.rejections_kept_until(std::convert::identity);
        let retried = rejected.max(self.journal_kept_until().unwrap_or_default());
        let keep_until = unadmitted.max(audited).max(restored).max(retried);
        Tombstone { watermark: context.watermark(), keep_until, history }
    }
}

#[cfg(test)]
mod tests;
