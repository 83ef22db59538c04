//! Sends a request again until its handler has finished the journal.
//!
//! Each resend is a new [`Execution`] with its own holder and token, like a client's retry. Unlike
//! a retry, its claim names the grant that it succeeds. It therefore never starts a new request,
//! and it yields to whoever else has resumed this one.

use protocol::internal::Outcome;
use protocol::internal::execution::{
    Action, BACKOFF_FIRST, BACKOFF_MAX, ClientResponse, Event, Execution, UnknownCause,
};
use protocol::internal::journal::{Marker, Progress};
use protocol::{Fence, HolderId, Millis, Timestamp, Token};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Driver, Exchange, now};
use crate::gateway::exchange::UpstreamResponse;
use crate::gateway::{grant_proof, headers, response};
use crate::service::journal;

/// The client timeout of each execution. [`Driver::drive_with_resends`] keeps the real one.
pub(super) const NO_TIMEOUT: Millis = Millis::new(u64::MAX / 2);

/// The attempts of a request that has a journal.
#[derive(Default)]
pub(super) struct Resends {
    /// The latest grant.
    fence: Option<Fence>,
    /// What the current attempt's response showed.
    progress: Option<Progress>,
    /// The response that the client gets if no further attempt is made.
    withheld: Option<ClientResponse>,
    /// Whether the shard has recorded that the current attempt's outcome is unknown.
    is_recorded: bool,
    is_resend: bool,
}

impl Resends {
    /// Whether the execution only waits for a late response, which a resend makes unnecessary.
    pub(super) fn is_due(&self) -> bool {
        self.is_recorded && self.withheld.is_some()
    }
}

impl Driver {
    /// Runs the attempts, and tells the client if they outlast its timeout.
    pub(super) async fn drive_with_resends(&mut self, actions: Vec<Action>) {
        let (sender, response) = oneshot::channel();
        let Some(client) = self.client.replace(sender) else { return };
        let (within, terms) = (self.job.answer_within.to_std(), self.job.terms.clone());
        let deliver = async move {
            let pending = ClientResponse::OutcomePending;
            let response = timeout(within, response).await.ok().and_then(Result::ok);
            let pending = || response::render(pending, None, &terms, Timestamp::ZERO).into();
            let _ = client.send(response.unwrap_or_else(pending));
        };
        tokio::join!(self.attempts(actions), deliver);
    }

    /// Resends for up to `max_execution` after the first attempt has failed.
    async fn attempts(&mut self, actions: Vec<Action>) {
        self.drive(actions).await;
        let until = now(&self.job.backend).plus(self.job.claim.terms.max_execution);
        let mut backoff = BACKOFF_FIRST;
        while let Some(withheld) = self.resends.withheld.take() {
            (self.exchange, self.upstream_reply) = (Exchange::Idle, None);
            self.replies.clear();
            // The requests of a crashed replica must not all return at once.
            let pause = Millis::new(rand::random_range(backoff.get() / 2..=backoff.get()));
            if now(&self.job.backend).plus(pause) >= until {
                return self.respond(withheld);
            }
            sleep(pause.to_std()).await;
            backoff = backoff.times(2).min(BACKOFF_MAX);
            match self.begin_resend() {
                Some(actions) => self.drive(actions).await,
                None => self.respond(withheld),
            }
        }
    }

    /// Replaces the execution, unless this process must not resend.
    fn begin_resend(&mut self) -> Option<Vec<Action>> {
        let (job, fence) = (&mut self.job, self.resends.fence);
        let operation = job.resumes.as_deref().filter(|it| !journal::is_suspended(it))?;
        let claimed = job.claim.journal.as_mut()?;
        (claimed.resends, claimed.is_suspended) = (fence, false);
        job.claim.seen = job.backend.seen(&job.claim.name).ok()?;
        job.claim.holder = HolderId::of(b"resend", &rand::random::<[u8; 16]>());
        job.claim.token = Token::new(rand::random());
        job.outgoing.headers.insert(grant_proof::GRANT, grant_proof::of(&job.claim.token));
        journal::resends(operation).increment(1);
        let (execution, actions) =
            Execution::begin(job.claim.clone(), NO_TIMEOUT, now(&job.backend));
        (self.execution, self.is_retry) = (execution, true);
        self.cause = super::Cause::Timeout;
        self.resends = Resends { fence, is_resend: true, ..Resends::default() };
        Some(actions)
    }

    /// Takes the journal from a grant, and notes when an attempt's end is recorded.
    pub(super) fn track_journal(&mut self, event: &Event) {
        let (Event::Reply { reply: Ok(decided), .. }, Some(_)) = (event, &self.job.resumes) else {
            return;
        };
        match &decided.outcome {
            Outcome::Granted { grant, journal, .. } if Some(grant.fence) > self.resends.fence => {
                self.resends.fence = Some(grant.fence);
                self.job.store_policy.continues_journal =
                    journal.as_ref().map(|it| it.may_have_begun());
                headers::set_journal(&mut self.job.outgoing.headers, journal.as_deref());
            }
            Outcome::Unknown { takeover } => self.resends.is_recorded = *takeover,
            _ => {}
        }
    }

    /// Notes what the upstream's response shows about the journal.
    pub(super) fn read_marker(&mut self, UpstreamResponse { head, body, .. }: &UpstreamResponse) {
        self.resends.progress = self.job.store_policy.progress(head, body.whole());
        if let (Some(operation), Some(progress)) = (&self.job.resumes, &self.resends.progress) {
            journal::observe(operation, progress);
        }
    }

    /// Adds the handler's marker to the command that ends its attempt.
    pub(super) fn with_marker(&self, action: Action) -> Action {
        let Action::Submit { number, command } = action else { return action };
        Action::Submit {
            number,
            command: journal::reported(&self.job.backend, command, self.resends.progress.as_ref()),
        }
    }

    /// Responds with an execution's result, unless another attempt may improve on it.
    pub(super) fn respond_or_withhold(&mut self, reply: ClientResponse) {
        use ClientResponse::{Indeterminate, OutcomeUnknown, ShardUnavailable, Unreachable};
        let Some(is_continued) = self.job.store_policy.continues_journal else {
            return self.respond(reply);
        };
        let Resends { progress, withheld, is_resend, .. } = &mut self.resends;
        match (reply, progress) {
            (OutcomeUnknown(_), Some(Progress::Marked(Marker::Blocked(_)))) => {
                self.respond(Indeterminate);
            }
            (reply @ OutcomeUnknown(_), progress)
                if progress.as_ref().is_none_or(Progress::invites_resend) =>
            {
                *withheld = Some(reply);
            }
            (Unreachable { .. }, _) if is_continued => {
                *withheld = Some(Unreachable { earlier_may_have_run: true });
            }
            (ShardUnavailable, _) if *is_resend && self.refusal.is_none() => {
                *withheld = Some(ShardUnavailable);
            }
            // These rejections describe whatever has replaced the grant, not this request.
            (
                Indeterminate
                | ClientResponse::Reused { .. }
                | ClientResponse::OtherOperation
                | ClientResponse::Forgetting { .. },
                _,
            ) if *is_resend => self.respond(OutcomeUnknown(UnknownCause::GrantLost)),
            (reply, _) => self.respond(reply),
        }
    }
}
