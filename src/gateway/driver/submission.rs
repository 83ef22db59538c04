//! Calls to a shard: their timeouts, and what their failures mean to the state machine.

use std::time::{Duration, Instant};

use cluster::{Certainty, SubmitError};
use protocol::internal::Command;
use protocol::internal::execution::{Event, Failure, RecordAt};
use protocol::{Millis, RecordName};
use tokio::time::timeout;
use tracing::Instrument;

use super::{Driver, now};
use crate::config::ReplayMode;
use crate::gateway::metrics;
use crate::service::journal;
use crate::telemetry::trace;

/// Timeout for one submission. Leader failover takes up to two seconds and a submitted claim is
/// valid for at most four, so retrying is better than waiting longer.
pub(super) const SUBMIT_WAIT: Duration = Duration::from_secs(2);

/// Extra wait after a submission's deadline, so that the backend's own error, which may be
/// definite, arrives first.
const SUBMIT_GRACE: Duration = Duration::from_millis(250);

/// How long before the client's deadline a claim submission ends. This leaves time for a definite
/// failure to arrive, which needs no cleanup.
const CLAIM_REPLY_MARGIN: Millis = Millis::new(50);

/// Minimum claim timeout. Even a local leader could not reply in less.
const CLAIM_WAIT_MIN: Millis = Millis::new(10);

impl Driver {
    pub(super) fn submit(&mut self, number: u32, command: Command) {
        let command = journal::reported(
            &self.job.backend,
            command,
            self.resender.progress(),
            self.steps.as_deref(),
        );
        let backend = self.job.backend.clone();
        let started = Instant::now();
        let claims = matches!(command, Command::Claim(_));
        // Other replay modes need the latest revision, which a lagging replica may lack.
        let may_repeat = self.job.terms.replay == ReplayMode::Snapshot;
        let wait = if claims { self.claim_wait() } else { SUBMIT_WAIT };
        let span = trace::command(&command);
        let submission = async move {
            if let Command::Claim(claim) = &command
                && may_repeat
                && let Some(decided) = backend.replay_local(claim).await
            {
                metrics::responded_locally();
                return (Event::Reply { number, reply: Ok(decided) }, None);
            }
            let until = started + wait;
            let reply = match command {
                Command::Claim(claim) if may_repeat => {
                    in_time(Box::pin(backend.submit_or_repeat(claim, until))).await
                }
                command => in_time(Box::pin(backend.submit(command, until))).await,
            };
            if claims {
                metrics::claimed(started.elapsed(), reply.is_ok());
            }
            let lasting = reply.as_ref().err().filter(|error| claims && error.is_lasting());
            let lasting = lasting.cloned();
            (Event::Reply { number, reply: reply.map_err(|error| failure(&error)) }, lasting)
        };
        self.replies.push(Box::pin(submission.instrument(span)));
    }

    /// The timeout for one submission of the claim.
    fn claim_wait(&self) -> Duration {
        let left = self.resender.execution().patience_ends().minus(now(&self.job.backend));
        left.minus(CLAIM_REPLY_MARGIN).max(CLAIM_WAIT_MIN).to_std().min(SUBMIT_WAIT)
    }

    pub(super) fn read(&mut self, number: u32, name: RecordName) {
        let backend = self.job.backend.clone();
        self.replies.push(Box::pin(async move {
            let reply = in_time(backend.read(&name, Instant::now() + SUBMIT_WAIT)).await;
            let reply = reply
                .map(|found| RecordAt { at: found.basis.time, record: found.record.map(Box::new) })
                .map_err(|error| failure(&error));
            (Event::Read { number, reply }, None)
        }));
    }
}

/// Applies the submission timeout to a backend call.
async fn in_time<T>(reply: impl Future<Output = Result<T, SubmitError>>) -> Result<T, SubmitError> {
    timeout(SUBMIT_WAIT + SUBMIT_GRACE, reply).await.unwrap_or(Err(SubmitError::TimedOut))
}

/// Classifies an error for the state machine.
pub(super) fn failure(error: &SubmitError) -> Failure {
    match error.certainty() {
        Certainty::Definite if error.is_lasting() => Failure::Lasting,
        Certainty::Definite => Failure::Definite,
        Certainty::Indefinite => Failure::Indefinite,
    }
}
