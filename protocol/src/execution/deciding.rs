//! The deciding phase: retries a grant's terminal decision until the shard acknowledges it.

use crate::ReleaseEvidence;
use crate::cause::Cause;
use crate::command::{Command, CommandOutput, Grant, Outcome, Replay};
use crate::lease::Fence;
use crate::record::Record;
use crate::response::StoredResponse;
use crate::time::{Millis, Timestamp};

use super::action::UnknownCause;
use super::event::{Disposition, Failure, Upstream};
use super::renewal::Lease;
use super::retry::{BACKOFF_MAX, RetryLoop};
use super::running::means_in_use;
use super::{Action, ClientResponse, Execution, Phase};

/// A terminal decision that the shard has not acknowledged yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Deciding {
    grant: Grant,
    decision: Decision,
    retry: RetryLoop,
    /// The connection that may deliver a late response. Set only after [`Decision::Unknown`].
    pub(super) open: Option<OpenUpstream>,
    /// Whether the cluster has the request, and would send it if a release were lost.
    is_stored: bool,
    /// The lease of a completion, if that is still renewed.
    pub(super) lease: Option<Lease>,
}

/// A terminal decision about a grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decision {
    /// The request completed with this response.
    Complete(StoredResponse),
    /// The request did not execute.
    Release(Release),
    /// The request may have executed.
    Unknown(UnknownCause),
}

/// The reason for a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Release {
    /// The grant arrived too late to use. The claim is retried if the client is still waiting.
    Unused,
    /// The upstream could not be reached.
    Unreachable {
        /// Whether an earlier attempt of the generation may have run.
        earlier_may_have_run: bool,
    },
    /// The upstream returned a complete, retryable response.
    PassThrough,
}

/// An upstream connection kept open for a late response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct OpenUpstream {
    pub(super) attempt_no: u32,
    /// When the connection is closed. That is the earliest time at which the lease can expire,
    /// unless the execution [listens](Execution::keep_listening).
    pub(super) until: Millis,
}

impl Deciding {
    /// Returns when to retry, renew or close the open connection, whichever is first.
    pub(super) fn due_at(&self) -> Option<Millis> {
        let closing = self.open.map(|open| open.until);
        let renewal = self.lease.and_then(|lease| lease.due_at());
        [self.retry.due_at(), renewal, closing].into_iter().flatten().min()
    }

    /// Whether the claim is retried once the decision is acknowledged.
    pub(super) fn claims_again(&self) -> bool {
        self.decision == Decision::Release(Release::Unused)
    }

    /// Returns the response for a client whose deadline passes before the acknowledgement.
    pub(super) fn response_when_overdue(&self) -> ClientResponse {
        match &self.decision {
            Decision::Complete(_) => ClientResponse::OutcomeUnknown(UnknownCause::NotDurable),
            Decision::Unknown(doubt) => ClientResponse::OutcomeUnknown(*doubt),
            Decision::Release(Release::Unreachable { .. }) if self.is_stored => {
                ClientResponse::Unreachable { earlier_may_have_run: true }
            }
            Decision::Release(Release::PassThrough) if self.is_stored => {
                ClientResponse::OutcomeUnknown(UnknownCause::NotDurable)
            }
            Decision::Release(release) => release.response(),
        }
    }

    /// Returns the response to send after a failed submission, if any. An outcome must be durable
    /// first, as must the release of a stored request, and a claim that can be retried has not
    /// failed yet. Other responses are correct whether or not the shard has recorded the decision.
    fn response_when_failed(&self) -> Option<ClientResponse> {
        match &self.decision {
            Decision::Complete(_) | Decision::Release(Release::Unused) => None,
            Decision::Release(_) if self.is_stored => None,
            _ => Some(self.response_when_overdue()),
        }
    }

    /// Returns the response for a decision rejected as stale. It may replay the record's outcome,
    /// but never exposes a response known only to this execution.
    fn response_when_stale(&self, record: Option<&Record>, now: Timestamp) -> ClientResponse {
        if let Some(replay) = record.and_then(|record| outcome_of(record, self.grant.fence, now)) {
            return ClientResponse::Replay(Box::new(replay));
        }
        match self.decision {
            Decision::Release(Release::Unreachable { .. }) => {
                ClientResponse::Unreachable { earlier_may_have_run: true }
            }
            Decision::Release(Release::Unused) => ClientResponse::ShardUnavailable,
            Decision::Unknown(doubt) => ClientResponse::OutcomeUnknown(doubt),
            Decision::Complete(_) | Decision::Release(Release::PassThrough) => {
                ClientResponse::OutcomeUnknown(UnknownCause::GrantLost)
            }
        }
    }
}

impl Release {
    fn evidence(self) -> ReleaseEvidence {
        match self {
            Self::Unused | Self::Unreachable { .. } => ReleaseEvidence::NotSent,
            Self::PassThrough => ReleaseEvidence::Response,
        }
    }

    fn response(self) -> ClientResponse {
        match self {
            Self::Unused => ClientResponse::ShardUnavailable,
            Self::Unreachable { earlier_may_have_run } => {
                ClientResponse::Unreachable { earlier_may_have_run }
            }
            Self::PassThrough => ClientResponse::PassThrough,
        }
    }
}

impl Execution {
    /// Submits the terminal decision for `grant`. There is one per grant, except that a complete
    /// response on the `open` connection may follow [`Decision::Unknown`].
    pub(super) fn decide(
        &mut self,
        grant: Grant,
        decision: Decision,
        open: Option<OpenUpstream>,
        actions: &mut Vec<Action>,
    ) {
        let number = self.take_number();
        let command = self.command_of(grant, &decision);
        let (retry, is_stored) = (RetryLoop::sent(number), self.claim.stored_request().is_some());
        self.phase =
            Phase::Deciding(Deciding { grant, decision, retry, open, is_stored, lease: None });
        actions.push(Action::Submit { number, command });
    }

    /// Handles the reply to the decision.
    pub(super) fn decision_reply(
        &mut self,
        now: Millis,
        number: u32,
        reply: Result<CommandOutput, Failure>,
        actions: &mut Vec<Action>,
    ) {
        let Phase::Deciding(deciding) = &mut self.phase else { return };
        if !deciding.retry.takes(number, now) {
            return;
        }
        let response = match (&deciding.decision, reply.map(|d| (d.outcome, d.basis.time))) {
            (_, Ok((Outcome::Stale { record }, time))) => {
                // Without the grant, a late response cannot be stored.
                if deciding.open.take().is_some() {
                    actions.push(Action::CloseUpstream);
                }
                let response = deciding.response_when_stale(record.as_deref(), time);
                self.note_stale_decision();
                response
            }
            (Decision::Complete(_), Ok((Outcome::Completed, _))) => ClientResponse::Own,
            (Decision::Release(release), Ok((Outcome::Released, _))) => release.response(),
            (&Decision::Unknown(doubt), Ok((Outcome::Unknown { .. }, _))) => {
                self.note_recorded(now);
                ClientResponse::OutcomeUnknown(doubt)
            }
            // The record has the unknown outcome already, and only waits longer without this.
            (Decision::Unknown(_), _)
                if deciding.open.is_none() && self.listening.is_some_and(|it| it.is_recorded) =>
            {
                return self.finish(actions);
            }
            _ => {
                deciding.retry.failed(now, BACKOFF_MAX);
                if let Some(response) = deciding.response_when_failed() {
                    self.respond(response, actions);
                }
                return;
            }
        };
        self.decided(now, response, actions);
    }

    /// Handles an event on the connection left open after [`Decision::Unknown`].
    pub(super) fn late_news(&mut self, now: Millis, news: Upstream, actions: &mut Vec<Action>) {
        let (grant, open) = match &mut self.phase {
            Phase::Deciding(deciding) => (deciding.grant, deciding.open.take()),
            Phase::Lingering { grant, open } => (*grant, Some(*open)),
            _ => return,
        };
        let Some(open) = open else { return };
        match news {
            Upstream::Answered { status, disposition: Disposition::Store(response) }
                if !means_in_use(open.attempt_no, status) =>
            {
                self.decide(grant, Decision::Complete(response), None, actions);
            }
            // A proxy sends these while its server may still be working.
            Upstream::Answered { status, .. } if !matches!(status, 502 | 504) => {
                self.note_handler_ended(now, grant, actions);
            }
            _ => self.note_hung_up(actions),
        }
    }

    /// Retries the decision or closes the open connection if either is due.
    pub(super) fn keep_deciding(&mut self, now: Millis, actions: &mut Vec<Action>) {
        if let Phase::Deciding(deciding) = &mut self.phase
            && deciding.open.take_if(|open| open.until <= now).is_some()
        {
            actions.push(Action::CloseUpstream);
        }
        match self.phase {
            Phase::Deciding(ref deciding) if deciding.retry.is_due(now) => {
                self.decide_again(actions);
            }
            Phase::Lingering { open, .. } if open.until <= now => {
                actions.push(Action::CloseUpstream);
                self.finish(actions);
            }
            Phase::Lingering { grant, open }
                if self.asks_again_at(open).is_some_and(|at| at <= now) =>
            {
                self.report_timeout(now, grant, open, actions);
            }
            _ => {}
        }
    }

    /// Continues after a definite reply to the decision.
    fn decided(&mut self, now: Millis, response: ClientResponse, actions: &mut Vec<Action>) {
        let Phase::Deciding(deciding) = &self.phase else { return };
        let (grant, open) = (deciding.grant, deciding.open);
        let replay = matches!(response, ClientResponse::Replay(_));
        if deciding.claims_again() && !replay && self.may_claim_again(now) {
            return self.claim_round(now, actions);
        }
        self.respond(response, actions);
        match open {
            Some(open) => self.phase = Phase::Lingering { grant, open },
            None => self.finish(actions),
        }
    }

    fn decide_again(&mut self, actions: &mut Vec<Action>) {
        let number = self.take_number();
        if let Phase::Deciding(deciding) = &mut self.phase {
            deciding.retry.resent(number);
        }
        if let Phase::Deciding(deciding) = &self.phase {
            let command = self.command_of(deciding.grant, &deciding.decision);
            actions.push(Action::Submit { number, command });
        }
    }

    fn command_of(&self, grant: Grant, decision: &Decision) -> Command {
        let name = self.claim.name.clone();
        match decision {
            Decision::Complete(response) => {
                Command::Complete { name, grant, response: response.clone() }
            }
            Decision::Release(release) => {
                Command::Release { name, grant, evidence: release.evidence() }
            }
            Decision::Unknown(UnknownCause::TimedOut) if let Some(listening) = self.listening => {
                Command::Listen { name, grant, span: listening.span }
            }
            Decision::Unknown(_) => Command::Unknown { name, grant, cause: Cause::Reported },
        }
    }
}

/// Returns the outcome of the generation that `fence` belongs to, if it is retained at `now`.
///
/// Fences increase monotonically, so a fence belongs to a generation if it lies between that
/// generation's first and current fences.
fn outcome_of(record: &Record, fence: Fence, now: Timestamp) -> Option<Replay> {
    let Record::Live(generation) = record else { return None };
    let own = generation.id <= fence && fence <= generation.fence;
    let live = |replay: &Replay| replay.retain_until.is_none_or(|until| now < until);
    Replay::stored_in(generation).filter(|replay| own && live(replay))
}
