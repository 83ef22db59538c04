//! Sends a request again until its handler has finished the journal.
//!
//! A [`Resender`] is a pure state machine, which is driven like the [`Execution`] that it contains.
//! A request without a journal has only that one. Each resend is a new execution with its own
//! holder and token, like a client's retry. Unlike a retry, its claim names the grant that it
//! succeeds. It therefore never starts a new request, and yields to whoever has resumed this one.
//!
//! ```text
//! Attempting ── no outcome ──► Paused ── due, within the budget ──► Preparing ──► Attempting
//! ```

mod backups;
mod detours;
mod operation;
#[cfg(test)]
mod tests;

use self::detours::{Detour, Detours};
pub use self::operation::OperationState;
use self::operation::Trial;
use super::{
    Action, BACKOFF_FIRST, BACKOFF_MAX, ClientResponse, Event, Execution, Failure, Phase,
    UnknownCause, Upstream,
};
use crate::cause::Cause;
use crate::command::{Claim, Command, Outcome, ShardPosition};
use crate::journal::{Access, CRASHES_MAX, Journal, Marker, Miss, Progress, crash_pause};
use crate::lease::{Fence, HolderId, Token};
use crate::stored::Sealed;
use crate::time::Millis;

/// The client timeout of each attempt. The resender keeps the real one.
const NO_TIMEOUT: Millis = Millis::new(u64::MAX / 2);

/// The longest pause before an empty budget is tried again.
const BUDGET_POLL: Millis = Millis::new(500);

/// The crashes after which a request's resends are no longer extended.
const EXCUSED_MAX: u32 = 2 * CRASHES_MAX;

/// An event reported by the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// An event of the current attempt.
    Attempt(Event),
    /// Replaces [`Event::Upstream`] for the response to a grant with a journal.
    Response {
        /// The response.
        response: Upstream,
        /// What it shows about the journal.
        progress: Progress,
        /// Its `Retry-After`, or zero.
        retry_after: Millis,
    },
    /// The attempt's replica has stopped responding, and another one could take the request.
    Frozen,
    /// The result of [`Output::Prepare`]; `None` if this process must not submit claims.
    Prepared(Option<(ShardPosition, HolderId, Token)>),
}

/// An action for the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to every command")]
pub enum Output {
    /// An attempt's action. All attempts together answer once and finish once.
    Attempt(Action),
    /// Report the shard's position, and a random holder and token, as [`Input::Prepared`].
    Prepare,
}

/// The timing of a request's attempts.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The client's timeout.
    pub answer_within: Millis,
    /// For how long after the first failure a resend may begin.
    pub resend_for: Millis,
    /// See [`Execution::allow_early_response`].
    pub responds_early: bool,
    /// Determines the jitter.
    pub seed: u64,
}

/// The attempts that this process makes for one request.
#[derive(Clone, Debug)]
pub struct Resender {
    execution: Execution,
    schedule: Schedule,
    stage: Stage,
    /// The client's deadline; `None` once it has a response.
    deadline: Option<Millis>,
    /// When resends end. The first failure sets it.
    until: Option<Millis>,
    /// The end of the upstream's `Retry-After`.
    not_before: Millis,
    backoff: Millis,
    /// Whether the next send needs nothing from the budget.
    is_paid: bool,
    /// The latest grant.
    fence: Option<Fence>,
    journal: Option<Box<Journal>>,
    crashes: u32,
    /// How the latest attempt that was sent has ended.
    cause: Option<Cause>,
    attempt: Attempt,
    detours: Detours,
    /// Whether the request is new, and each of its attempts has been a detour.
    is_untried: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Attempting,
    PausedUntil(Millis),
    Preparing,
    Finished,
}

/// What is known about the current attempt.
#[derive(Clone, Debug, Default)]
struct Attempt {
    progress: Option<Progress>,
    /// The response that the client gets if no further attempt is made.
    withheld: Option<ClientResponse>,
    trial: Option<Trial>,
    has_crashed: bool,
    /// Whether another request may have caused the crash. Its pause then extends `until`.
    is_excused: bool,
    /// Whether the shard refuses the claim for a lasting reason.
    is_refused: bool,
    /// Whether the shard has left the request to an operator, because of this attempt's miss.
    is_stopped: bool,
    detour: Option<Detour>,
    /// The copy of the pinned database that has declined the request, if this attempt looks for
    /// the original in a backup replica.
    declining_copy: Option<String>,
    /// Whether that backup has failed without showing which database it has.
    has_backup_failed: bool,
}

impl Resender {
    /// Starts the first attempt, as [`Execution::begin`] does. Its claim may itself be a resend.
    pub fn begin(claim: Claim, schedule: Schedule, now: Millis) -> (Self, Vec<Output>) {
        let deadline = claim.journal.as_ref().map(|_| now.plus(schedule.answer_within));
        let fence = claim.journal.as_ref().and_then(|it| it.resends);
        let within = deadline.map_or(schedule.answer_within, |_| NO_TIMEOUT);
        let (mut execution, actions) = Execution::begin(claim, within, now);
        execution.has_heartbeat = execution.claim.outlives_holder();
        execution.renew_until_stored();
        if schedule.responds_early && execution.claim.journal.is_none() {
            execution.allow_early_response();
        }
        let resender = Self {
            execution,
            schedule,
            stage: Stage::Attempting,
            deadline,
            until: None,
            not_before: now,
            backoff: BACKOFF_FIRST,
            is_paid: true,
            fence,
            journal: None,
            crashes: 0,
            cause: None,
            attempt: Attempt::default(),
            detours: Detours::default(),
            is_untried: false,
        };
        (resender, actions.into_iter().map(Output::Attempt).collect())
    }

    /// Handles an event and returns the actions to perform, in order. All requests of an operation
    /// in this process share `operation`, which is unused without a journal.
    pub fn handle(
        &mut self,
        now: Millis,
        input: Input,
        operation: &mut OperationState,
    ) -> Vec<Output> {
        let actions = match (self.stage, input) {
            (Stage::Attempting, Input::Attempt(event)) => self.advance(now, event, operation),
            (Stage::Attempting, Input::Response { response, mut progress, retry_after }) => {
                self.note_response(&mut progress, operation);
                if self.schedule.responds_early
                    && self.deadline.is_some()
                    && progress.can_be_rebuilt()
                {
                    self.execution.allow_early_response();
                }
                (self.attempt.progress, self.not_before) = (Some(progress), now.plus(retry_after));
                self.advance(now, Event::Upstream(response), operation)
            }
            (Stage::Attempting, Input::Frozen) if self.may_leave(operation) => {
                let mut actions = vec![Action::CloseUpstream];
                actions.extend(self.advance(now, Event::Upstream(Upstream::Broken), operation));
                actions
            }
            (Stage::Preparing, Input::Prepared(Some(identity))) => {
                self.resend(now, identity, operation)
            }
            (Stage::Preparing, Input::Prepared(None)) => vec![Action::Finish],
            _ => Vec::new(),
        };
        if self.execution.claim.journal.is_none() {
            return actions.into_iter().map(Output::Attempt).collect();
        }
        let mut outputs = Vec::new();
        for action in actions {
            match action {
                Action::Answer(reply) => self.respond_or_withhold(reply, operation, &mut outputs),
                Action::Finish => self.pause(now, operation, &mut outputs),
                action => outputs.push(Output::Attempt(self.with_latest_grant(action))),
            }
        }
        self.keep_time(now, operation, &mut outputs);
        outputs
    }

    /// See [`Execution::wake_at`].
    pub fn wake_at(&self) -> Option<Millis> {
        let stage = match self.stage {
            Stage::Attempting => self.execution.wake_at(),
            Stage::PausedUntil(at) => Some(at),
            Stage::Preparing | Stage::Finished => None,
        };
        [stage, self.deadline].into_iter().flatten().min()
    }

    /// See [`Execution::wait_through_election`].
    pub fn wait_through_election(&mut self, now: Millis, is_electing: impl FnOnce(&Claim) -> bool) {
        self.execution.wait_through_election(now, is_electing);
    }

    /// See [`Execution::keep_listening`].
    pub fn keep_listening(&mut self, span: Millis) {
        self.execution.keep_listening(span);
    }

    /// See [`Execution::expect_delay`].
    pub fn expect_delay(&mut self) {
        self.execution.expect_delay();
    }

    /// The current attempt.
    pub const fn execution(&self) -> &Execution {
        &self.execution
    }

    /// Whether all that is left is to find out if an abandoned claim was granted. No response and
    /// no known grant would be lost with this process, and no resend that only it would make.
    pub fn is_only_settling(&self) -> bool {
        let may_resend = self.attempt.withheld.is_some() && !self.execution.claim.is_background();
        matches!(self.execution.phase, Phase::Settling { .. }) && !may_resend
    }

    /// The journal of the latest grant.
    pub fn journal(&self) -> Option<&Journal> {
        self.journal.as_deref()
    }

    /// What the current attempt's response has shown about the journal.
    pub const fn progress(&self) -> Option<&Progress> {
        self.attempt.progress.as_ref()
    }

    /// The cause to store with [`Command::Unknown`].
    pub fn cause(&self) -> Cause {
        self.cause.unwrap_or(Cause::Timeout)
    }

    /// What is left of the upstream's `Retry-After`.
    pub const fn retry_after(&self, now: Millis) -> Millis {
        self.not_before.minus(now)
    }

    fn note_response(&mut self, progress: &mut Progress, operation: &mut OperationState) {
        operation.note_response(progress);
        if self.attempt.passes_over_backup(progress) {
            return;
        }
        self.attempt.detour = self.detours.after(progress, operation);
        if let Progress::Missed(Miss::UnmarkedError(_)) = progress
            && let Some(journal) = &mut self.journal
        {
            journal.unmarked_errors = journal.unmarked_errors.saturating_add(1);
        }
    }

    /// Passes an event to the current attempt, and notes what it shows.
    fn advance(&mut self, now: Millis, event: Event, state: &mut OperationState) -> Vec<Action> {
        let mut cause = Some(Cause::Timeout);
        match &event {
            Event::Reply { reply: Ok(decided), .. } => {
                if let Outcome::Granted { grant, journal: Some(journal), .. } = &decided.outcome
                    && Some(grant.fence) > self.fence
                {
                    (self.fence, self.journal) = (Some(grant.fence), Some(journal.clone()));
                    self.crashes = self.crashes.max(journal.crashes);
                }
                self.attempt.is_stopped |= decided.outcome == Outcome::Unknown { takeover: false }
                    && matches!(self.progress(), Some(Progress::Missed(_)))
                    && !self.is_stopped();
            }
            Event::Reply { reply: Err(Failure::Lasting), .. } => self.attempt.is_refused = true,
            Event::Upstream(Upstream::Answered { status, .. }) => {
                cause = Some(Cause::UpstreamStatus(*status));
            }
            Event::Upstream(Upstream::Broken) => cause = Some(Cause::Reset),
            Event::Upstream(Upstream::Unsent { .. }) => cause = None,
            _ => {}
        }
        let was_running = self.is_running();
        let actions = self.execution.handle(now, event);
        match (was_running, self.is_running(), &self.journal) {
            (false, true, Some(journal)) if crash_pause(self.crashes).is_some() => {
                self.attempt.trial = Some(state.begin_trial(journal.key));
            }
            (true, false, _) => self.end_exchange(cause, state),
            _ => {}
        }
        actions
    }

    /// `cause` is `None` if nothing was sent.
    fn end_exchange(&mut self, cause: Option<Cause>, operation: &mut OperationState) {
        let cause = cause.map(|cause| self.cause_beside_copy(cause));
        let is_at_fault = self.attempt.trial.take().map(|it| operation.end_trial(it, cause));
        self.cause = cause.or(self.cause);
        let (Some(cause), Some(journal)) = (cause, &self.journal) else { return };
        let is_first = !journal.is_continued || self.is_untried;
        self.is_untried = is_first && self.attempt.detour.is_some();
        self.is_paid = is_first || self.attempt.detour.is_some();
        if cause.is_crash() && !self.progress().is_some_and(Progress::rules_out_crash) {
            operation.note_crash(journal.key);
            (self.crashes, self.attempt.has_crashed) = (self.crashes.saturating_add(1), true);
            self.attempt.is_excused = is_at_fault == Some(false) && self.crashes <= EXCUSED_MAX;
            if is_at_fault == Some(true)
                && self.crashes >= CRASHES_MAX
                && self.execution.claim.limits_crashes()
            {
                self.cause = Some(Cause::Crashing);
            }
        }
    }

    /// A grant that was released unused is also one that the next claim must name.
    fn with_latest_grant(&mut self, mut action: Action) -> Action {
        match &mut action {
            Action::Submit { command: Command::Release { grant, .. }, .. } => {
                self.fence = self.fence.max(Some(grant.fence));
            }
            Action::Submit { command: Command::Claim(Claim { journal: Some(it), .. }), .. } => {
                it.resends = it.resends.and(self.fence);
            }
            _ => {}
        }
        action
    }

    /// Responds with an attempt's result, unless another attempt may improve on it.
    fn respond_or_withhold(
        &mut self,
        reply: ClientResponse,
        operation: &OperationState,
        outputs: &mut Vec<Output>,
    ) {
        use ClientResponse::{Indeterminate, OutcomeUnknown, ShardUnavailable, Unreachable};
        let is_blocked = self.cause == Some(Cause::Crashing)
            || self.attempt.is_stopped
            || matches!(self.progress(), Some(Progress::Marked(Marker::Blocked(_))));
        // A marker may yet be seen during the pause that follows a crash.
        let invites_resend = self.journal.is_some()
            && (self.attempt.detour.is_some()
                || self.progress().is_none_or(Progress::invites_resend))
            && (self.attempt.has_crashed || self.may_resend(operation));
        self.attempt.withheld = Some(match reply {
            OutcomeUnknown(_) if is_blocked => return self.respond(Indeterminate, outputs),
            OutcomeUnknown(_) if invites_resend => reply,
            Unreachable { .. }
                if self
                    .journal()
                    .is_some_and(|journal| journal.is_continued || journal.is_restored) =>
            {
                Unreachable { earlier_may_have_run: true }
            }
            ShardUnavailable if self.is_resend() && !self.attempt.is_refused => reply,
            // These rejections describe whatever has replaced the grant, not this request.
            Indeterminate
            | ClientResponse::Reused { .. }
            | ClientResponse::OtherOperation
            | ClientResponse::Forgetting { .. }
                if self.is_resend() =>
            {
                return self.respond(OutcomeUnknown(UnknownCause::GrantLost), outputs);
            }
            reply => return self.respond(reply, outputs),
        });
    }

    /// Ends the current attempt, and schedules the next one if there is one.
    fn pause(&mut self, now: Millis, operation: &mut OperationState, outputs: &mut Vec<Output>) {
        if self.attempt.withheld.is_none() || self.stage == Stage::Preparing {
            return self.finish(operation, outputs);
        }
        outputs.push(Output::Attempt(Action::CloseUpstream));
        if self.attempt.detour == Some(Detour::Immediate) {
            self.stage = Stage::PausedUntil(now);
            return;
        }
        // A wide range separates the requests of a crashed replica from the one that crashed it.
        let pause = match crash_pause(self.crashes).filter(|_| self.attempt.has_crashed) {
            Some(longest) => self.jitter(longest, 4),
            None => self.jitter(self.backoff, 2),
        };
        self.backoff = self.backoff.times(2).min(BACKOFF_MAX);
        let until = self.until.unwrap_or(now.plus(self.schedule.resend_for));
        self.until = Some(if self.attempt.is_excused { until.plus(pause) } else { until });
        self.stage = Stage::PausedUntil(now.max(self.not_before).plus(pause));
        if self.deadline.is_some_and(|deadline| deadline <= self.not_before) {
            self.respond_withheld(outputs);
        }
    }

    fn keep_time(&mut self, now: Millis, state: &mut OperationState, outputs: &mut Vec<Output>) {
        // A resend makes it unnecessary to wait for a late response.
        if matches!(self.execution.phase, Phase::Lingering { .. })
            && self.stage == Stage::Attempting
            && self.attempt.withheld.is_some()
        {
            self.pause(now, state, outputs);
        }
        if let Stage::PausedUntil(at) = self.stage {
            // Once its client has a response, a stored request is left to background attempts.
            let is_left = self.execution.claim.stored_request().is_some()
                && self.deadline.is_none_or(|deadline| deadline <= now);
            if is_left {
                self.respond(ClientResponse::OutcomePending, outputs);
            }
            let is_late = Some(at) >= self.until && self.attempt.detour.is_none();
            if is_left || is_late || (at <= now && !self.may_resend(state)) {
                self.finish(state, outputs);
            } else if at <= now && (self.is_paid || state.withdraw(now)) {
                (self.stage, self.is_paid) = (Stage::Preparing, true);
                outputs.push(Output::Prepare);
            } else if at <= now {
                self.stage = Stage::PausedUntil(now.plus(self.jitter(BUDGET_POLL, 2)));
            }
        }
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.respond(ClientResponse::OutcomePending, outputs);
        }
    }

    fn resend(
        &mut self,
        now: Millis,
        identity: (ShardPosition, HolderId, Token),
        operation: &OperationState,
    ) -> Vec<Action> {
        // Only a request that has run nothing is resent while its declaration is known to be false.
        let is_suspended = self.is_declared_always() && operation.has_journal == Some(false);
        let mut claim = self.execution.claim.clone();
        (claim.seen, claim.holder, claim.token) = identity;
        if let Some(journal) = &mut claim.journal {
            (journal.resends, journal.is_suspended) = (self.fence, is_suspended);
            journal.request.iter_mut().for_each(|it| it.sealed = Sealed::default());
        }
        // The numbers continue, so that late replies to earlier attempts are obsolete.
        let number = self.execution.next_number;
        let (execution, actions) = Execution::begin_at(number, claim, NO_TIMEOUT, now);
        self.execution = Execution { has_heartbeat: true, renews_until_stored: true, ..execution };
        (self.stage, self.attempt) = (Stage::Attempting, Attempt::default());
        actions
    }

    fn may_resend(&self, operation: &OperationState) -> bool {
        let is_marked = self.progress().and_then(Progress::marker).is_some();
        let is_allowed = match self.journal() {
            Some(journal) => journal.allows_resend(operation.has_journal),
            None => operation.has_journal != Some(false),
        };
        let has_run_nothing = self
            .journal()
            .is_some_and(|journal| journal.is_required() && !journal.may_have_begun())
            && matches!(self.progress(), Some(Progress::Missed(miss)) if miss.ran_nothing());
        (is_allowed && (is_marked || !self.is_stopped())) || has_run_nothing
    }

    fn is_declared_always(&self) -> bool {
        self.journal().is_some_and(|journal| journal.access() == Access::Always)
    }

    /// Whether a resend would follow if the attempt's connection were closed.
    fn may_leave(&self, operation: &OperationState) -> bool {
        let resends = self.journal().is_some_and(|it| it.allows_resend(operation.has_journal));
        resends && self.is_running() && !self.is_stopped()
    }

    fn is_stopped(&self) -> bool {
        self.journal().is_some_and(|it| it.stop.is_some())
    }

    fn is_running(&self) -> bool {
        matches!(self.execution.phase, Phase::Running(_))
    }

    fn is_resend(&self) -> bool {
        self.execution.claim.journal.as_ref().is_some_and(|it| it.resends.is_some())
    }

    /// A span between `longest / divisor` and `longest`.
    fn jitter(&mut self, longest: Millis, divisor: u64) -> Millis {
        let (seed, least) = (&mut self.schedule.seed, longest.get() / divisor);
        *seed = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes());
        Millis::new(least + *seed % (longest.get() - least + 1))
    }

    fn respond(&mut self, reply: ClientResponse, outputs: &mut Vec<Output>) {
        outputs.extend(self.deadline.take().map(|_| Output::Attempt(Action::Answer(reply))));
    }

    fn respond_withheld(&mut self, outputs: &mut Vec<Output>) {
        if let Some(reply) = self.attempt.withheld.take() {
            self.respond(reply, outputs);
        }
    }

    fn finish(&mut self, operation: &mut OperationState, outputs: &mut Vec<Output>) {
        if self.is_resend() && self.is_paid && !self.execution.claim.is_background() {
            operation.deposit(1);
        }
        self.respond_withheld(outputs);
        self.stage = Stage::Finished;
        outputs.push(Output::Attempt(Action::Finish));
    }
}
