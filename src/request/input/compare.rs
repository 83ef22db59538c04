//! Decides whether a request is a retry of the one that its key's record has.
//!
//! The obvious test is to compare two digests, and the shard does just that. Equal digests are one
//! request. But unequal ones can be too, because a digest also depends on the policy and on the
//! release that computed it, and on what proxies did on the way. Only the sender has the request to
//! find that out. So the shard returns the stored digest, and the sender calls [`compare`]. It then
//! claims again with another digest, or refuses the request.
//!
//! A digest has two parts, which are `F` and `C` in the examples. The *fingerprint* covers mainly
//! the method, the target and the body. The [*context*](crate::request::context) has a hash of each
//! header that may say who sends the request, and for which account. `tests/pairs` has many more
//! examples, with their answers.
//!
//! # A retry through another proxy
//!
//! ```text
//! first   POST /pay {"sum":5}   Host: shop.example   stored  F1 C1
//! retry   POST /pay {"sum":5}   Host: 10.0.0.7       claims  F1 C2, and then F1 C1
//! ```
//!
//! The contexts have other bytes, but an address is no other host. The claim adopts the stored
//! context, and gets the replay. *Prevents:* a retry fails because of the way that it took.
//!
//! # Two users behind one password
//!
//! ```text
//! first   POST /pay {"sum":5}   Cookie: session=ann   stored  F1 C1
//! second  POST /pay {"sum":5}   Cookie: session=bob   claims  F1 C2, and is refused
//! ```
//!
//! This may be Bob, who must not see Ann's response. It may also be Ann with a new session, who
//! must not pay again. So the error says that the request *may have been executed*. If the first
//! request is unfinished or released, [`other_sender`](crate::request::other_sender) has the last
//! word.
//!
//! # A retry across a change of the policy
//!
//! ```text
//! first   POST /pay {"sum":5,"at":1}   stored  F1, under rules that ignore /at
//!         the operator stops ignoring /at
//! retry   POST /pay {"sum":5,"at":2}   claims  F2, and then F1
//! ```
//!
//! A stored digest carries its rules, and the request is fingerprinted again under those. The same
//! cures another spelling of the path, and `?ids=1,2` against `?ids=1%2C2`. The claim keeps its own
//! context, which the shard compares next. *Prevents:* a retry gets `key-reused`, and its
//! client pays again under a new key.
//!
//! # A key that is used again
//!
//! ```text
//! first   POST /pay {"sum":5}   stored  F1
//! second  POST /pay {"sum":7}   claims  F2, and is refused: "/sum" differs
//! ```
//!
//! No rules make these equal, so the error says that the request *was not executed*. So does that
//! for a key of another operation. But a fingerprint may also cover the credential, and then hides
//! whether the rest is equal. Such a request *may have been executed*.
//!
//! # A question about a released request
//!
//! ```text
//! first   POST /pay?ids=1,2   released; its digest predates the comparison of escapes
//! second  POST /pay?ids=3,4   claims  F2, and then F2 with "not F1"
//! ```
//!
//! A released key is free for any request, but the retry of the released one must get that one's
//! derived key. The shard cannot tell the two apart, and so rejects the claim for now. The next one
//! [rules out](RequestDigest::ruling_out) the released request, and runs with a new derived key.

use protocol::{Outcome, RequestDigest};

use super::{ClaimContent, ClaimInput, Mismatch};
use crate::protocols::Protocol;

/// How a record differs from a claim, as far as its shard can see.
pub(crate) enum Conflict {
    Operation,
    /// The record has this other digest.
    Digest(Box<RequestDigest>),
}

/// What follows a [`Conflict`].
pub(crate) enum Compared {
    /// The claim is submitted again, with this digest.
    Adopt(Box<RequestDigest>),
    Refuse(Mismatch),
}

impl Conflict {
    pub(crate) fn of(outcome: &Outcome) -> Option<Self> {
        match outcome {
            Outcome::OtherOperation => Some(Self::Operation),
            Outcome::Reused { stored } => Some(Self::Digest(stored.clone())),
            _ => None,
        }
    }
}

/// Compares `request`, whose claim had the digest `own`, with the record that has rejected it. This
/// is pure, and may parse the whole body.
pub(crate) fn compare(request: &ClaimInput, own: &RequestDigest, conflict: &Conflict) -> Compared {
    let stored = match conflict {
        Conflict::Digest(stored) => stored,
        // Another caller's record does not prove that this request has never run.
        Conflict::Operation if request.meets_foreign => {
            return Compared::Refuse(Mismatch::Credential);
        }
        Conflict::Operation => return Compared::Refuse(Mismatch::Operation),
    };

    let adopted = if own.differs_only_in_context(stored) {
        with_stored_context(request, own, stored)
    } else if let Some(matching) = request.matching(stored, own) {
        with_stored_fingerprint(request, own, stored, matching)
    } else {
        own.ruling_out(stored)
    };
    match adopted {
        Some(digest) => Compared::Adopt(Box::new(digest)),
        None => Compared::Refuse(mismatch(request, stored)),
    }
}

/// Returns `None` if the contexts differ in something that matters.
fn with_stored_context(
    request: &ClaimInput,
    own: &RequestDigest,
    stored: &RequestDigest,
) -> Option<RequestDigest> {
    request.context_differences(stored).is_none().then(|| {
        let mut digest = own.clone();
        digest.set_context(stored.context().to_vec());
        digest
    })
}

/// Completes `digest`, which has the fingerprint of `stored`, with the other parts of `own`.
fn with_stored_fingerprint(
    request: &ClaimInput,
    own: &RequestDigest,
    stored: &RequestDigest,
    mut digest: RequestDigest,
) -> Option<RequestDigest> {
    digest.set_context(own.context().to_vec());

    // The claim may start a generation, whose retries may have yet other escapes.
    if own.normalized().is_some() {
        digest.set_normalized(request.normalized_like(stored));
    }
    digest.set_details(own.details().unwrap_or_default().to_vec()).ok()?;
    Some(digest)
}

/// The first reason why the request cannot count as the stored one.
fn mismatch(request: &ClaimInput, stored: &RequestDigest) -> Mismatch {
    // This comes first, because another caller must learn nothing about the stored request.
    if request.is_other_caller(stored) {
        return Mismatch::Credential;
    }

    // A header that the policy adds to the fingerprint is known to make another request.
    if !request.differs_in_headers(stored)
        && let Some(differences) = request.context_differences(stored)
    {
        return Mismatch::Context(differences);
    }

    let had_envelope = Protocol::of_fingerprint(&stored.fingerprint).has_envelope();
    if had_envelope != request.protocol.has_envelope() {
        return Mismatch::Envelope;
    }

    let fields = request.differences(stored);
    let has_uncertain_path =
        matches!(&request.content, ClaimContent::Request(it) if it.variant.is_uncertain);
    if fields.is_empty() && has_uncertain_path {
        return Mismatch::Spelling;
    }
    if request.has_incomparable_surrogate(stored) {
        return Mismatch::Surrogate;
    }

    let is_same_caller = request.caller.is_some() || !request.may_meet_bound;
    let parts = request.differing_parts(stored, !fields.is_empty(), is_same_caller);
    Mismatch::Request { fields, parts, is_same_caller }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use protocol::Fingerprint;

    use super::*;

    #[test]
    fn key_from_before_the_json_rpc_profile_may_have_executed() {
        let input =
            || ClaimInput::new(ClaimContent::Opaque(Fingerprint::UNKNOWN), || unreachable!());
        let stored = RequestDigest::from(Fingerprint::UNKNOWN);
        for (protocol, expected) in
            [(Protocol::Http, "executed=no"), (Protocol::JsonRpc, "executed=unknown")]
        {
            let input = input().with_protocol(protocol);
            let response = mismatch(&input, &stored).report(&input).into_response();
            assert!(response.headers()["idempotency-problem"].to_str().unwrap().contains(expected));
        }
    }
}
