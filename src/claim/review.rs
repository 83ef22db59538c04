//! Completes a shard's answer to a claim, for both drivers: `submit` and the gateway's.
//!
//! The shard sees only digests. Whatever needs the request itself is decided here, in this order:
//!
//! 1. A request that follows a stored [redirect](follower) needs a record of its own.
//! 2. A [router's answer](misrouted) to another spelling of the path is no replay.
//! 3. Nor is an import without its request, for a caller who must match that request.
//! 4. A request that differs from its record's may still be a retry. [`compare`] says so.
//! 5. A request with [another credential or context](other_sender) gets 409 while the outcome is
//!    pending, and may run after a release.

use std::sync::Arc;
use std::time::Instant;

use cluster::SubmitError;
use protocol::{Claim, CommandOutput, Fingerprint, Outcome, RequestDigest, ShardPosition};

use crate::claim::{misrouted, other_sender};
use crate::net::offload;
use crate::request::input::{ClaimInput, Compared, Conflict, Mismatch, compare};
use crate::request::redirect::follower;
use crate::store::Store;

/// What a driver does with an answer.
pub(crate) enum Reviewed {
    Final(Decided),
    /// The claim is submitted again with this digest, from the position of the answer.
    Adopt {
        digest: Box<RequestDigest>,
        basis: ShardPosition,
    },
}

/// An answer that needs no further review.
pub(crate) struct Decided {
    pub(crate) output: CommandOutput,
    /// The reason, if the key belongs to another request.
    pub(crate) mismatch: Option<Box<Mismatch>>,
}

/// Why an answer could not be reviewed, or is withheld.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReviewError {
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// The replay's record has been removed, or is a redirect to this request. The request is
    /// [served again](crate::problem::ServeAgain).
    #[error("the record has been removed")]
    ServeAgain,
}

/// False if [`review`] would certainly leave `output` as it is. This needs no I/O.
pub(crate) fn is_needed(output: &CommandOutput, input: &ClaimInput) -> bool {
    matches!(output.outcome, Outcome::Reused { .. } | Outcome::OtherOperation)
        || input.requires_match()
        || misrouted::is_possible(output)
        || follower::is_possible(output, input)
}

/// Applies the five rules to the answer to `claim`.
///
/// # Errors
///
/// If the record cannot be looked up, or has been removed.
pub(crate) async fn review(
    store: &Store,
    claim: &Claim,
    input: &Arc<ClaimInput>,
    mut output: CommandOutput,
    deadline: Instant,
) -> Result<Reviewed, ReviewError> {
    if !is_needed(&output, input) {
        return Ok(Reviewed::Final(output.into()));
    }

    if follower::is_possible(&output, input)
        && Box::pin(follower::is_misnamed(store, claim, input, deadline)).await
    {
        return Err(ReviewError::ServeAgain);
    }
    if misrouted::is_possible(&output) {
        output = Box::pin(misrouted::discard(store, claim, input, output, deadline)).await?;
    }
    if input.requires_match() && matches!(output.outcome, Outcome::Replay(_)) {
        output = withhold_import(store, claim, output, deadline).await?;
    }

    let Some(conflict) = Conflict::of(&output.outcome) else {
        return Ok(Reviewed::Final(output.into()));
    };
    let request = Arc::clone(input);
    let own = claim.print.clone();
    Ok(match offload::run(input.bytes(), move || compare(&request, &own, &conflict)).await {
        Compared::Adopt(digest) => Reviewed::Adopt { digest, basis: output.basis },
        Compared::Refuse(mismatch) if mismatch.is_of_sender() => {
            Box::pin(other_sender::reconsider(store, claim, input, output, mismatch, deadline))
                .await?
        }
        Compared::Refuse(mismatch) => {
            Reviewed::Final(Decided { output, mismatch: Some(Box::new(mismatch)) })
        }
    })
}

/// Turns a replay into key reuse if its record was imported without a request.
async fn withhold_import(
    store: &Store,
    claim: &Claim,
    decided: CommandOutput,
    deadline: Instant,
) -> Result<CommandOutput, SubmitError> {
    let name = store.stored_name(&claim.name)?;
    let status = |fresh| Box::pin(store.name_status(&name, claim.naming, fresh, deadline));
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

impl From<CommandOutput> for Decided {
    fn from(output: CommandOutput) -> Self {
        Self { output, mismatch: None }
    }
}
