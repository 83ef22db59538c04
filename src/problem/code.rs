//! Problem codes with their statuses, retry semantics and explanations.

use http::StatusCode;

/// Whether the upstream may have acted on the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Executed {
    /// This attempt was not executed and will not be, and no earlier one is known.
    No,
    /// The request was executed.
    Yes,
    /// The outcome is unknown.
    Unknown,
}

impl Executed {
    /// The value of the `executed` field.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Yes => "yes",
            Self::Unknown => "unknown",
        }
    }
}

/// The kind of error. Variants that differ only in status or retry semantics share a
/// [name](Self::name).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    /// The operation needs a key and the request has none.
    KeyMissing,
    /// The key cannot be parsed.
    KeyMalformed,
    /// The key is longer than the operation's limit.
    KeyTooLong,
    /// The request is malformed.
    InvalidRequest,
    /// The credential is missing or invalid.
    Unauthenticated,
    /// The credential lacks the required permission.
    Forbidden,
    /// The path or record does not exist.
    NotFound,
    /// The resource does not support the method.
    MethodNotAllowed,
    /// The request body timed out.
    BodyTimeout,
    /// The body is larger than the limit.
    BodyTooLarge,
    /// The request headers exceed the limit.
    HeadTooLarge,
    /// The request's target is longer than the limit.
    TargetTooLong,
    /// Another request with this key is being executed.
    KeyInProgress,
    /// It is unknown whether the request was executed.
    OutcomeIndeterminate,
    /// The request was executed, but its response was not stored.
    ResponseNotReplayable,
    /// The request was executed; the client must fetch the result from `Location`.
    ReplayRedirect,
    /// The fence is not the current one.
    StaleFence,
    /// The call conflicts with the record's current state.
    StateConflict,
    /// The key was used before with another request.
    KeyReused,
    /// The key was used before for another operation.
    OperationMismatch,
    /// The tenant exceeded its rate limit.
    RateLimited,
    /// The tenant's quota does not allow new keys.
    QuotaExceeded,
    /// The client requested a protocol upgrade.
    UpgradeRefused,
    /// Nothing could be sent to the upstream.
    UpstreamUnreachable,
    /// The upstream connection failed after request bytes were sent.
    OutcomeUnknownReset,
    /// The upstream timed out, or its response could not be made durable.
    OutcomeUnknown,
    /// The upstream has not responded within `answer_within`; the execution continues.
    OutcomePending,
    /// The key's shard is temporarily unavailable.
    ShardUnavailable,
    /// This process's policy differs from the cluster's.
    ConfigMismatch,
    /// An internal error.
    Internal,
}

/// Name, status, retryable, executed and title.
type Row = (&'static str, u16, bool, Executed, &'static str);

const ANOTHER_REQUEST: &str = "This key was already used with a different request or \
    credential. The \"differs\" field, if present, lists the body fields that changed. Use a new \
    key only for new work. If the error reports executed as \"unknown\", the request may have run \
    under another credential or account: check its outcome in the API instead of sending it again.";

/// The explanation of [`Code::KeyMalformed`].
const NO_KEY: &str = "The key is empty, badly quoted or repeated, or has invalid bytes. Send it in \
    a single header, as visible ASCII without commas or as a quoted string. Some operations accept \
    only the quoted form.";

/// The explanation of [`Code::OutcomeUnknown`].
const UNKNOWN: &str = "The request was sent to the upstream, but its outcome is not known yet. \
    Retry with the same key to get the outcome once it is known. The request is executed again \
    only if the operation declares that the API deduplicates retries itself.";

/// The explanation of [`Code::Internal`].
const DEFECT: &str = "An internal error occurred in oncegate. Please report it, including the \
    problem's instance ID. The request may have been executed; retry with the same key to get its \
    outcome.";

/// The explanation of [`Code::KeyInProgress`].
const IN_PROGRESS: &str = "A request with this key is in progress, or its outcome is being looked \
    up. Retry after the delay in Retry-After to get its response.";

/// The explanation of [`Code::ShardUnavailable`].
const UNAVAILABLE: &str = "The key cannot be processed right now. Retry the request. With the \
    cause auth-endpoint, the API could not say who the caller is. Any other cause names what the \
    server lacks.";

/// The explanation of [`Code::RateLimited`].
const TOO_MANY_REQUESTS: &str = "The tenant or the caller exceeded a rate limit. Nothing was \
    executed or stored. Retry after the delay in Retry-After. With the cause auth-endpoint, the \
    limit is that of the endpoint that identifies the caller.";

/// The explanation of [`Code::QuotaExceeded`].
const QUOTA: &str = "The tenant reached its quota of keys or stored bytes, so this new key was \
    rejected. Nothing was executed. Existing keys are unaffected. Retry after older keys expire, \
    or ask an operator to raise the quota.";

/// The explanation of [`Code::ConfigMismatch`].
const ANOTHER_POLICY: &str = "This process lacks the cluster's active policy or an encryption key. \
    Retry the request, which may reach another process. If the error persists, an operator must \
    give all processes the same policy and keys.";

/// The explanation of [`Code::OperationMismatch`].
const ANOTHER_OPERATION: &str = "This key was already used with a different endpoint. Use a new \
    key for a new request. This request was not executed.";

/// The request can be retried unchanged.
const AGAIN: bool = true;

/// An unchanged retry would fail the same way.
const STOP: bool = false;

impl Code {
    /// Every code, in the order in which the documentation lists them.
    pub(crate) const ALL: [Self; 30] = [
        Self::KeyMissing,
        Self::KeyMalformed,
        Self::KeyTooLong,
        Self::InvalidRequest,
        Self::Unauthenticated,
        Self::Forbidden,
        Self::NotFound,
        Self::MethodNotAllowed,
        Self::BodyTimeout,
        Self::BodyTooLarge,
        Self::HeadTooLarge,
        Self::TargetTooLong,
        Self::KeyInProgress,
        Self::OutcomeIndeterminate,
        Self::ResponseNotReplayable,
        Self::ReplayRedirect,
        Self::StaleFence,
        Self::StateConflict,
        Self::KeyReused,
        Self::OperationMismatch,
        Self::RateLimited,
        Self::QuotaExceeded,
        Self::UpgradeRefused,
        Self::UpstreamUnreachable,
        Self::OutcomeUnknownReset,
        Self::OutcomeUnknown,
        Self::OutcomePending,
        Self::ShardUnavailable,
        Self::ConfigMismatch,
        Self::Internal,
    ];

    /// The single mapping from codes to default statuses.
    const fn row(self) -> Row {
        use Executed::{No, Unknown, Yes};
        match self {
            Self::KeyMissing => ("key-missing", 400, STOP, No, "Key missing"),
            Self::KeyMalformed => ("key-malformed", 400, STOP, No, "Key malformed"),
            Self::KeyTooLong => ("key-too-long", 400, STOP, No, "Key too long"),
            Self::InvalidRequest => ("invalid-request", 400, STOP, No, "Invalid request"),
            Self::Unauthenticated => ("unauthenticated", 401, STOP, No, "Not authenticated"),
            Self::Forbidden => ("forbidden", 403, STOP, No, "Not allowed"),
            Self::NotFound => ("not-found", 404, STOP, No, "Not found"),
            Self::MethodNotAllowed => ("invalid-request", 405, STOP, No, "Method not allowed"),
            Self::BodyTimeout => ("invalid-request", 408, AGAIN, No, "Body timeout"),
            Self::BodyTooLarge => ("body-too-large", 413, STOP, No, "Body too large"),
            Self::TargetTooLong => ("invalid-request", 414, STOP, No, "Target too long"),
            Self::HeadTooLarge => ("invalid-request", 431, STOP, No, "Header fields too large"),
            Self::KeyInProgress => ("key-in-progress", 409, AGAIN, Unknown, "In progress"),
            Self::OutcomeIndeterminate => {
                ("outcome-indeterminate", 409, STOP, Unknown, "Outcome indeterminate")
            }
            Self::ResponseNotReplayable => {
                ("response-not-replayable", 409, STOP, Yes, "Response not replayable")
            }
            Self::ReplayRedirect => ("replay-redirect", 409, STOP, Yes, "See the resource"),
            Self::StaleFence => ("stale-fence", 409, STOP, Unknown, "Stale fence"),
            Self::StateConflict => ("invalid-request", 409, STOP, Unknown, "State conflict"),
            Self::KeyReused => ("key-reused", 422, STOP, No, "Key used with another request"),
            Self::RateLimited => ("rate-limited", 429, AGAIN, No, "Too many requests"),
            Self::QuotaExceeded => ("quota-exceeded", 429, AGAIN, No, "Quota exceeded"),
            Self::OperationMismatch => {
                ("operation-mismatch", 422, STOP, No, "Key used for another operation")
            }
            Self::UpgradeRefused => ("invalid-request", 501, STOP, No, "Upgrade not supported"),
            Self::UpstreamUnreachable => {
                ("upstream-unreachable", 502, AGAIN, No, "Upstream unreachable")
            }
            Self::OutcomeUnknownReset => {
                ("outcome-unknown", 502, AGAIN, Unknown, "Outcome unknown")
            }
            Self::OutcomeUnknown => ("outcome-unknown", 504, AGAIN, Unknown, "Outcome unknown"),
            Self::OutcomePending => ("outcome-pending", 504, AGAIN, Unknown, "Outcome pending"),
            Self::ShardUnavailable => ("shard-unavailable", 503, AGAIN, No, "Shard unavailable"),
            Self::ConfigMismatch => ("config-mismatch", 503, AGAIN, No, "Policy mismatch"),
            Self::Internal => ("internal", 500, STOP, Unknown, "Internal error"),
        }
    }

    /// The value of the `code` field.
    pub(crate) const fn name(self) -> &'static str {
        self.row().0
    }

    /// The default HTTP status.
    pub(crate) fn status(self) -> StatusCode {
        StatusCode::from_u16(self.row().1).expect("the table holds statuses of three digits")
    }

    /// Whether the request can be retried unchanged.
    pub(crate) const fn retryable(self) -> bool {
        self.row().2
    }

    /// Whether the upstream may have acted.
    pub(crate) const fn executed(self) -> Executed {
        self.row().3
    }

    /// A short human-readable summary.
    pub(crate) const fn title(self) -> &'static str {
        self.row().4
    }

    /// The cause and remedy, as shown on the code's explanation page.
    pub(crate) const fn explanation(self) -> &'static str {
        match self {
            Self::KeyMissing => "This operation requires an idempotency key.",
            Self::KeyMalformed => NO_KEY,
            Self::KeyTooLong => "The key exceeds the operation's key_max. Use a shorter key.",
            Self::InvalidRequest => "The request is malformed. See the error detail.",
            Self::Unauthenticated => {
                "The credential is missing or invalid. With the cause no-credential, the request \
                 has none of the headers or cookies in which the API expects one."
            }
            Self::Forbidden => "The credential is valid but lacks the required permission.",
            Self::NotFound => "The path does not exist, or the key has no record.",
            Self::MethodNotAllowed => "Use one of the methods listed in the Allow header.",
            Self::BodyTimeout => "The request body timed out. Nothing was executed.",
            Self::BodyTooLarge => "The body exceeds the limit, before or after decompression.",
            Self::TargetTooLong => "The request's target is longer than the limit.",
            Self::HeadTooLarge => "The request's header fields are too many or too large.",
            Self::KeyInProgress => IN_PROGRESS,
            Self::OutcomeIndeterminate => {
                "The request may or may not have been executed. It will not be executed again \
                 until the key is resolved, or until it expires if the error has expires_in_ms. \
                 Retry later with the same key, but before any such expiry: a released request \
                 runs only when its client sends it again."
            }
            Self::ResponseNotReplayable => {
                "The request was executed, but its response is not stored, as when it was too \
                 large. Fetch the result from Location, if present, or look it up in the API."
            }
            Self::ReplayRedirect => {
                "The request was executed. This operation does not replay responses; fetch the \
                 current state of the resource from Location."
            }
            Self::StaleFence => {
                "Another attempt now holds this key, or its outcome is already recorded. Stop all \
                 work under the old grant."
            }
            Self::StateConflict => "The record's current state does not allow this call.",
            Self::KeyReused => ANOTHER_REQUEST,
            Self::RateLimited => TOO_MANY_REQUESTS,
            Self::QuotaExceeded => QUOTA,
            Self::OperationMismatch => ANOTHER_OPERATION,
            Self::UpgradeRefused => "Protocol upgrades are not supported.",
            Self::UpstreamUnreachable => {
                "The upstream is down or keeps failing. Nothing was sent to it, so nothing was \
                 executed. Retry the request with the same key."
            }
            Self::OutcomeUnknown | Self::OutcomeUnknownReset => UNKNOWN,
            Self::OutcomePending => {
                "The request is still in progress. Retry with the same key to get its response."
            }
            Self::ShardUnavailable => UNAVAILABLE,
            Self::ConfigMismatch => ANOTHER_POLICY,
            Self::Internal => DEFECT,
        }
    }
}
