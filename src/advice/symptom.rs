//! What traffic can show of a policy that does not fit.

use serde::{Deserialize, Serialize};

/// A symptom may have the name of a header or a cookie, but never a value.
///
/// Processes of different releases exchange these, and skip the variants that they do not know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Symptom {
    /// A refusal with `Retry-After` was stored.
    StoredRefusal { status: u16 },
    /// A 429 has left the outcome of a payment unknown.
    UnprovenLimit,
    /// A success had `Retry-After`. It gets no advice, but shows that the header means nothing.
    RoutineRetryAfter,
    /// A stream was held back to be stored.
    BufferedStream,
    /// Measured in milliseconds.
    LongStream,
    /// Measured in milliseconds.
    SlowResponse,
    /// Measured in bytes, or as zero if the size is unknown.
    LargeRequest { limit: u64 },
    /// Too large for `resume_for`.
    LargeStoredRequest,
    /// Too large for any `max_request_body`.
    OversizedRequest,
    /// Measured in bytes.
    LargeResponse,
    /// Too large for any `max_snapshot`.
    OversizedResponse,
    /// A retry differed only in the ID of its call.
    JsonRpcId,
    /// The JSON-RPC profile has refused a body that is no single call.
    KeyedBatch,
    /// A key came with a method that is never protected.
    IgnoredKey,
    /// A request without a key had a header that looks like one.
    MisspelledKey { header: String },
    /// A request had no listed credential. `sent` has its likely ones, as `from` would name them.
    UnlistedCredential { sent: Vec<String> },
    /// A `money` operation ran without `references`.
    NoReferences,
    /// A route that admits guests has stored a response that seems to hold a credential.
    StoredCredential,
    /// A `money` operation ran without a key.
    KeylessPayment,
    /// A stored response set a cookie that its client needs. It gets advice after a replay.
    LostCookie { status: u16 },
    /// A proxy's 404 was stored.
    Unrouted,
    /// A key came again with another credential.
    OtherCredential,
    /// A worker's key belongs to another operation.
    KeyCollision,
}

impl Symptom {
    /// Its name for users.
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::StoredRefusal { .. } => "stored-refusal",
            Self::UnprovenLimit => "blocked-429",
            Self::RoutineRetryAfter => "routine-retry-after",
            Self::BufferedStream => "buffered-stream",
            Self::LongStream => "long-stream",
            Self::SlowResponse => "slow-response",
            Self::LargeRequest { .. } | Self::LargeStoredRequest | Self::OversizedRequest => {
                "large-request"
            }
            Self::LargeResponse | Self::OversizedResponse => "large-response",
            Self::JsonRpcId => "json-rpc-id",
            Self::KeyedBatch => "keyed-batch",
            Self::IgnoredKey => "ignored-key",
            Self::MisspelledKey { .. } => "misspelled-key",
            Self::UnlistedCredential { .. } => "unlisted-credential",
            Self::NoReferences => "no-references",
            Self::StoredCredential => "stored-credential",
            Self::KeylessPayment => "keyless-payment",
            Self::LostCookie { .. } => "lost-cookie",
            Self::Unrouted => "stored-no-route",
            Self::OtherCredential => "other-credential",
            Self::KeyCollision => "key-collision",
        }
    }

    /// The part of the manual that has a whole example of its cure.
    pub(crate) fn manual(&self) -> &'static str {
        match self {
            Self::StoredRefusal { .. } | Self::Unrouted => {
                "docs/guides/advice.md#refusals-that-were-stored"
            }
            Self::UnlistedCredential { .. } | Self::OtherCredential => {
                "docs/guides/advice.md#advice-about-callers"
            }
            Self::StoredCredential | Self::LostCookie { .. } => {
                "docs/guides/advice.md#logins-and-baskets"
            }
            Self::UnprovenLimit => "docs/start/policy.md#declare-your-rate-limiter",
            Self::BufferedStream | Self::LongStream => "docs/concepts/replay.md#streams",
            Self::SlowResponse => "docs/guides/upstreams.md#timeouts",
            Self::KeylessPayment => "docs/concepts/keys.md#require-a-key",
            Self::NoReferences => "docs/guides/advice.md#money-routes",
            Self::KeyCollision => "docs/guides/workers.md#one-key-for-several-jobs",
            _ => "docs/guides/advice.md#cures",
        }
    }
}
