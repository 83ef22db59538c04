//! Reconsiders the refusal of a request with another context or credential.
//!
//! The shard's rejection does not show the state of the key, so the record is read.
//! [`request::other_sender`](crate::request::other_sender) has the rules.

use std::time::Instant;

use cluster::SubmitError;
use cluster::features::SUCCESSORS;
use protocol::next::Operation;
use protocol::record::Generation;
use protocol::{Claim, CommandOutput, Millis, Outcome, RequestDigest};

use super::review::{Decided, Reviewed};
use crate::request::input::{ClaimInput, Mismatch};
use crate::request::other_sender::{Access, KeyState};
use crate::store::Store;

/// Returns what follows `mismatch`, for which the shard has answered `claim` with `output`.
pub(super) async fn reconsider(
    store: &Store,
    claim: &Claim,
    input: &ClaimInput,
    output: CommandOutput,
    mismatch: Mismatch,
    deadline: Instant,
) -> Result<Reviewed, SubmitError> {
    let found = store.read(&claim.name, deadline).await?;
    let operation = Operation::of_claim(claim, Millis::ZERO);
    let claim_again = || {
        let superseded = CommandOutput { outcome: Outcome::Superseded, basis: found.basis };
        Ok(Reviewed::Final(superseded.into()))
    };

    let mismatch = match KeyState::of(&found, &operation) {
        KeyState::Pending(left) => Mismatch::Pending(left),
        KeyState::Taken => mismatch,
        // The key has become free since the rejection.
        KeyState::Unused => return claim_again(),
        KeyState::Released(released)
            if released.tombstone().is_some_and(|it| it.watermark.index >= output.basis.index) =>
        {
            return claim_again();
        }
        KeyState::Released(released) => {
            match access(store, claim, input, &output.outcome, released, &mismatch) {
                Access::Free => {
                    let digest = RequestDigest::succeeding(claim.print.clone(), released.fence);
                    return Ok(Reviewed::Adopt { digest: Box::new(digest), basis: found.basis });
                }
                Access::NeedsNewKey => {
                    Mismatch::NeedsNewKey(Box::new(mismatch), store.log_id(&claim.name))
                }
                Access::Refused => mismatch,
            }
        }
    };
    Ok(Reviewed::Final(Decided { output, mismatch: Some(Box::new(mismatch)) }))
}

fn access(
    store: &Store,
    claim: &Claim,
    input: &ClaimInput,
    rejection: &Outcome,
    released: &Generation,
    mismatch: &Mismatch,
) -> Access {
    let own = &claim.print;
    let is_same_request =
        matches!(rejection, Outcome::Reused { stored } if own.differs_only_in_context(stored));
    match mismatch {
        Mismatch::Context(differences) if is_same_request && store.supports(SUCCESSORS) => {
            let is_apart = input.has_derived_key() || !differences.are_only_credentials();
            Access::to(released, own, claim.operation.as_deref(), is_apart)
        }
        // Its fingerprint covers its credential, and so the shard has kept it from a derived key.
        _ if claim.caller_tag_bytes > 0 && !is_same_request => {
            let can_drop_keys = released.keeps_derived_key() && !released.keeps_rejection();
            if can_drop_keys { Access::NeedsNewKey } else { Access::Refused }
        }
        _ => Access::Refused,
    }
}
