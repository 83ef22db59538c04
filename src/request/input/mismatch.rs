//! Tells a client, and the operator, why a request is no retry of the one that has used its key.

use protocol::Millis;

use super::{ClaimInput, parts};
use crate::problem::{Code, OTHER_CREDENTIAL, Problem};
use crate::request::context::Differences;
use crate::request::other_sender::with_new_key_cure;
use crate::telemetry::log_limit::LogLimit;

/// The reason that [`compare`](super::compare()) has found.
pub(crate) enum Mismatch {
    Operation,
    /// The stored request came with another credential, so the two cannot be compared.
    Credential,
    Context(Differences),
    /// One of the two is a JSON-RPC call, and the other was taken for plain HTTP.
    Envelope,
    /// The record does not show how its path was spelled.
    Spelling,
    /// The stored fingerprint covers the bytes of a body with an unpaired surrogate.
    Surrogate,
    Request {
        /// Pointers to the JSON values that are known to differ.
        fields: Vec<String>,
        parts: Vec<&'static str>,
        /// Whether the credential cannot be the cause.
        is_same_caller: bool,
    },
    /// Another sender has the key, which may become free in this time.
    Pending(Millis),
    /// The record with this log ID was released for another sender.
    NeedsNewKey(Box<Self>, String),
}

impl Mismatch {
    /// Whether the two requests may differ in their context or their credential.
    pub(crate) fn is_of_sender(&self) -> bool {
        matches!(
            self,
            Self::Credential | Self::Context(_) | Self::Request { is_same_caller: false, .. }
        )
    }

    /// Returns the error for `request`. If only the operator can cure it, also logs how.
    pub(crate) fn report(self, request: &ClaimInput) -> Problem {
        let unproven = |detail| Problem::new(Code::KeyReused, detail).may_have_executed();
        match self {
            Self::Pending(left) => Problem::in_progress(left),
            Self::NeedsNewKey(mismatch, log_id) => {
                with_new_key_cure(mismatch.report(request), &log_id)
            }
            Self::Operation => Problem::other_operation(),
            Self::Credential => other_credential(request),
            Self::Context(differences) => differences.report(|| request.route()),
            Self::Envelope => unproven(
                "the profile \"json-rpc\" was added or removed since this key was used; if this is \
                 a retry, the request may have been executed",
            ),
            Self::Spelling => unproven(
                "this key was already used with a different request, or with another spelling of \
                 its path; if this is a retry, spell the path as before",
            ),
            Self::Surrogate => unproven(
                "this key was already used, and the unpaired surrogate in this request prevents a \
                 comparison; if this is a retry, it may have been executed",
            ),
            Self::Request { fields, parts, is_same_caller: true } => parts::reused(fields, parts),
            Self::Request { fields, parts, is_same_caller: false } => {
                let detail = "this key was already used with a different request or credential; \
                              if this is a retry, the request may have been executed";
                parts::reused(fields, parts).with_detail(detail).may_have_executed()
            }
        }
    }
}

fn other_credential(request: &ClaimInput) -> Problem {
    static LOG: LogLimit = LogLimit::new();
    if LOG.allows() {
        tracing::warn!(
            operation = request.route(),
            "a key was refused because another credential has used it; keys must be random, and a \
             retry must keep its credential, unless you choose another mode \
             (docs/guides/first-policy.md)"
        );
    }
    let detail = "this key was already used with a different credential, and the request may have \
                  been executed; check its outcome before using a new key";
    Problem::new(Code::KeyReused, detail).caused_by(OTHER_CREDENTIAL).may_have_executed()
}
