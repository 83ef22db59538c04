//! Submits commands and retries them when that is safe.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Certainty, ClaimError, ClaimOptions, SubmitError};
use protocol::{Claim, Command, CommandOutput, Outcome, ShardPosition};

use crate::claim::review::{Decided, ReviewError, Reviewed, review};
use crate::config::ReplayMode;
use crate::problem::{Executed, Problem, ServeAgain};
use crate::request::input::ClaimInput;
use crate::stats::request_log;
use crate::store::Store;

/// Maximum submissions per command. Each takes at least a round trip or [`PAUSE`], so the deadline
/// usually expires first.
const TRIES_MAX: usize = 64;

/// The delay after a lost response, to avoid spinning on a failing connection.
const PAUSE: Duration = Duration::from_millis(50);

/// Submits a new claim until it is decided. A lost or superseded claim is resubmitted with the same
/// holder, which recovers any earlier grant. So is one that adopts another digest in its
/// [`review`]. Sets `is_open` if a copy may still be granted although this call fails.
///
/// # Errors
///
/// `shard-unavailable` if it is undecided at `deadline`; `config-mismatch` if this process's policy
/// does not match the shard's.
pub(crate) async fn claim(
    backend: &Store,
    claim: &mut Claim,
    input: &Arc<ClaimInput>,
    replay: ReplayMode,
    deadline: Instant,
    is_open: &mut bool,
) -> Result<Decided, Problem> {
    request_log::note_record(backend, &claim.name);
    let (mut reported, mut is_retry): (Option<ShardPosition>, _) = (None, false);
    for attempt in 0..TRIES_MAX {
        if attempt > 0 {
            claim.seen = freshest(backend.seen(&claim.name)?, reported);
        }
        // A replica may miss a revision that the log has.
        let may_repeat = replay == ReplayMode::Snapshot;
        let decided = if may_repeat && let Some(decided) = backend.replay_local(claim).await {
            Ok(decided)
        } else {
            let options = ClaimOptions { claimant: None, may_repeat };
            backend.claim(claim.clone(), options, deadline).await
        };
        let decided = match decided {
            Ok(decided) => match review(backend, claim, input, decided, deadline).await {
                Ok(reviewed) => Ok(reviewed),
                Err(ReviewError::Submit(error)) => Err(error),
                Err(ReviewError::ServeAgain) => return Err(ServeAgain.into()),
            },
            Err(refusal @ ClaimError::Backlog(_)) if !is_retry => return Err(refusal.into()),
            Err(error) => Err(error.into()),
        };
        *is_open |= !matches!(&decided, Err(error) if error.certainty() == Certainty::Definite);
        match decided {
            Ok(Reviewed::Final(Decided { output, .. }))
                if matches!(output.outcome, Outcome::Superseded) =>
            {
                reported = Some(output.basis);
            }
            Ok(Reviewed::Final(decided)) => return Ok(decided),
            Ok(Reviewed::Adopt { digest, basis }) => {
                claim.print = *digest;
                is_retry = true;
                reported = Some(basis);
            }
            Err(error) => wait_or_give_up(error, deadline)
                .await
                .map_err(|problem| if is_retry { problem.may_have_executed() } else { problem })?,
        }
    }
    Err(SubmitError::TimedOut.into())
}

/// Submits a command under a grant. Such commands are idempotent and are retried unchanged.
///
/// # Errors
///
/// `shard-unavailable` if it is undecided at `deadline`. The caller held a grant, so the request
/// may have executed.
pub(crate) async fn command(
    backend: &Store,
    command: Command,
    deadline: Instant,
) -> Result<CommandOutput, Problem> {
    request_log::note_record(backend, command.name());
    for _ in 0..TRIES_MAX {
        match Box::pin(backend.submit(command.clone(), deadline)).await {
            Ok(decided) => return Ok(decided),
            Err(error) => wait_or_give_up(error, deadline)
                .await
                .map_err(|problem| problem.with_executed(Executed::Unknown))?,
        }
    }
    Err(Problem::from(SubmitError::TimedOut).with_executed(Executed::Unknown))
}

/// Combines the local time with the later of the local and reported shard positions.
fn freshest(seen: ShardPosition, reported: Option<ShardPosition>) -> ShardPosition {
    match reported {
        Some(reported) if (reported.epoch, reported.index) > (seen.epoch, seen.index) => {
            ShardPosition { time: seen.time, ..reported }
        }
        _ => seen,
    }
}

/// Pauses before a retry, or returns the error if no retry should follow.
async fn wait_or_give_up(error: SubmitError, deadline: Instant) -> Result<(), Problem> {
    // The cluster client has already retried definite errors.
    if error.certainty() == Certainty::Definite || Instant::now() + PAUSE >= deadline {
        return Err(error.into());
    }
    tokio::time::sleep(PAUSE).await;
    Ok(())
}
