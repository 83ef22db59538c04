//! Calls to a shard: their timeouts, and what their failures mean to the state machine.

use std::time::{Duration, Instant};

use cluster::{COMPLETION_TIMEOUT, Certainty, ClaimError, ClaimOptions, SubmitError};
use protocol::execution::{Event, Failure, RecordAt};
use protocol::{Command, Millis, RecordName};
use tokio::time::timeout;
use tracing::Instrument;

use super::{Driver, now};
use crate::config::ReplayMode;
use crate::gateway::metrics;
use crate::recovery::journal;
use crate::store::Store;
use crate::telemetry::trace;

/// Timeout for one submission. Leader failover takes up to two seconds and a submitted claim is
/// valid for at most four, so retrying is better than waiting longer.
pub(super) const SUBMIT_WAIT: Duration = Duration::from_secs(2);

/// The same while a link or a disk is slow, where a second copy would only queue behind the first.
const SLOW_SUBMIT_WAIT: Duration = Duration::from_secs(10);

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
        let command = journal::reported(command, self.resender.progress(), self.steps.as_deref());
        let backend = self.job.backend.clone();
        let started = Instant::now();
        // Other replay modes need the latest revision, which a lagging replica may lack.
        let may_repeat = self.job.terms.replay == ReplayMode::Snapshot;
        let options = ClaimOptions { claimant: self.job.claimant, may_repeat };
        let wait = match (&command, &backend) {
            (Command::Claim(_), _) => self.claim_wait(),
            // The cluster ends this wait as soon as the completion has to take another way.
            (Command::Complete { .. }, Store::Cluster(..)) => COMPLETION_TIMEOUT,
            // Renewals pass the queue, and the next one extends the lease even without a reply.
            (Command::Renew { .. }, _) => SUBMIT_WAIT,
            _ => self.usual_wait(),
        };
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
                Command::Claim(claim) => {
                    let reply = in_time(wait, backend.claim(claim, options, until)).await;
                    metrics::claimed(started.elapsed(), reply.is_ok());
                    match reply {
                        Ok(decided) => Ok(decided),
                        Err(ClaimError::Other(error)) if !error.is_lasting() => Err(error),
                        // A backlog outlasts the claim too, so its client gets a quick refusal.
                        Err(refusal) => {
                            let reply = Err(Failure::Lasting);
                            return (Event::Reply { number, reply }, Some(refusal));
                        }
                    }
                }
                renewal @ Command::Renew { .. } => {
                    in_time(wait, Box::pin(backend.renew(renewal, until))).await
                }
                command => in_time(wait, Box::pin(backend.submit(command, until))).await,
            };
            (Event::Reply { number, reply: reply.map_err(|error| failure(&error)) }, None)
        };
        self.replies.push(Box::pin(submission.instrument(span)));
    }

    /// The timeout for one submission of the claim.
    fn claim_wait(&mut self) -> Duration {
        let longest = self.usual_wait();
        if longest == SLOW_SUBMIT_WAIT {
            self.resender.expect_delay();
        }

        let left = self.resender.execution().patience_ends().minus(now(&self.job.backend));
        left.minus(CLAIM_REPLY_MARGIN).max(CLAIM_WAIT_MIN).to_std().min(longest)
    }

    fn usual_wait(&self) -> Duration {
        let is_slow = self.job.backend.bottleneck(&self.job.claim.name).is_some();
        if is_slow { SLOW_SUBMIT_WAIT } else { SUBMIT_WAIT }
    }

    pub(super) fn read(&mut self, number: u32, name: RecordName) {
        let backend = self.job.backend.clone();
        let wait = self.usual_wait();
        self.replies.push(Box::pin(async move {
            let reply = in_time(wait, backend.read(&name, Instant::now() + wait)).await;
            let reply = reply
                .map(|found| RecordAt { at: found.basis.time, record: found.record.map(Box::new) })
                .map_err(|error| failure(&error));
            (Event::Read { number, reply }, None)
        }));
    }
}

/// Applies the submission timeout to a backend call.
async fn in_time<T, E: From<SubmitError>>(
    wait: Duration,
    reply: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let reply = timeout(wait.max(SUBMIT_WAIT) + SUBMIT_GRACE, reply).await;
    reply.unwrap_or_else(|_| Err(SubmitError::TimedOut.into()))
}

/// Classifies an error for the state machine.
pub(super) fn failure(error: &SubmitError) -> Failure {
    match error.certainty() {
        Certainty::Definite if error.is_lasting() => Failure::Lasting,
        Certainty::Definite => Failure::Definite,
        Certainty::Indefinite => Failure::Indefinite,
    }
}
