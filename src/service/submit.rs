//! Submits commands and retries them when that is safe.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Certainty, ClaimError, ClaimOptions, SubmitError};
use protocol::{Claim, Command, CommandOutput, Fingerprint, Outcome, RequestDigest, ShardPosition};

use crate::config::ReplayMode;
use crate::net::offload;
use crate::problem::{Executed, Problem, ServeAgain};
use crate::service::backend::Store;
use crate::service::claim_input::ClaimInput;
use crate::service::redirect::follower;
use crate::service::{misrouted, request_log};

/// Maximum submissions per command. Each takes at least a round trip or [`PAUSE`], so the deadline
/// usually expires first.
const TRIES_MAX: usize = 64;

/// The delay after a lost response, to avoid spinning on a failing connection.
const PAUSE: Duration = Duration::from_millis(50);

/// Submits a new claim until it is decided. A lost or superseded claim is resubmitted with the same
/// holder, which recovers any earlier grant. A claim rejected as key reuse is resubmitted if
/// `input` matches under the record's own fingerprint rules. Sets `is_open` if a copy may still be
/// granted although this call fails.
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
) -> Result<CommandOutput, Problem> {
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
            Ok(decided) => match withhold_unmatched(backend, claim, input, decided, deadline).await
            {
                Ok(decided) => Ok(decided),
                Err(CheckError::Submit(error)) => Err(error),
                Err(CheckError::ServeAgain) => return Err(ServeAgain.into()),
            },
            Err(refusal @ ClaimError::Backlog(_)) if !is_retry => return Err(refusal.into()),
            Err(error) => Err(error.into()),
        };
        *is_open |= !matches!(&decided, Err(error) if error.certainty() == Certainty::Definite);
        match decided {
            Ok(CommandOutput { outcome: Outcome::Superseded, basis: position }) => {
                reported = Some(position)
            }
            Ok(decided) => match redigest(&decided, claim, input).await {
                Some(request_digest) => {
                    (claim.print, is_retry) = (request_digest, true);
                    reported = Some(decided.basis);
                }
                None => return Ok(decided),
            },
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

/// Why a replay could not be checked, or is withheld.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// The replay's record has been removed, or is a redirect to this request; see [`ServeAgain`].
    #[error("the record has been removed")]
    ServeAgain,
}

/// Turns a replay into key reuse if the caller must match the request, and the record was imported
/// without one. Also withholds a [router's answer](misrouted) to another spelling of the path.
///
/// # Errors
///
/// If the record cannot be looked up, or has been removed.
pub(crate) async fn withhold_unmatched(
    backend: &Store,
    claim: &Claim,
    input: &ClaimInput,
    mut decided: CommandOutput,
    deadline: Instant,
) -> Result<CommandOutput, CheckError> {
    if follower::is_possible(&decided, input)
        && Box::pin(follower::is_misnamed(backend, claim, input, deadline)).await
    {
        return Err(CheckError::ServeAgain);
    }
    if misrouted::is_possible(&decided) {
        decided = Box::pin(misrouted::discard(backend, claim, input, decided, deadline)).await?;
    }
    if !(input.requires_match() && matches!(decided.outcome, Outcome::Replay(_))) {
        return Ok(decided);
    }
    let name = backend.stored_name(&claim.name)?;
    let status = |fresh| Box::pin(backend.name_status(&name, claim.naming, fresh, deadline));
    let mut found = status(false).await?;
    if found.generation.is_none() {
        found = status(true).await?;
    }
    Ok(match found.generation {
        Some(_) if !found.matches_any_request => decided,
        Some(_) => {
            let stored = Box::new(Fingerprint::UNKNOWN.into());
            CommandOutput { outcome: Outcome::Reused { stored }, ..decided }
        }
        // The record has just ended, so the claim is submitted again.
        None => CommandOutput { outcome: Outcome::Superseded, ..decided },
    })
}

/// After a key reuse rejection, returns the digest with which the claim goes on, if it does.
async fn redigest(
    decided: &CommandOutput,
    claim: &Claim,
    input: &Arc<ClaimInput>,
) -> Option<RequestDigest> {
    let Outcome::Reused { stored } = &decided.outcome else { return None };
    let (input, stored, own) = (Arc::clone(input), stored.clone(), claim.print.clone());
    offload::run(input.bytes(), move || input.redigest(&stored, &own)).await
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
