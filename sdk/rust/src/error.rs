//! Errors, and their mapping from the server's problem codes.

use std::time::Duration;

use serde_json::Value;

use crate::FinalError;

/// The error type of the work.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Return this from the work if it had no effect. The key is released and can run again.
///
/// A refused connection is no proof of that, because an HTTP client may have been resending a
/// request or following a redirect.
///
/// Behind the middleware, it can be an axum handler's response or a service's error.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct NothingSent(pub BoxError);

/// Why a call returned no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another worker holds the key. Retry after [`Problem::retry_after`].
    #[error(transparent)]
    InProgress(Problem),
    /// The key was already used with a different payload or operation.
    #[error(transparent)]
    KeyReused(Problem),
    /// An earlier attempt may have run. The key is blocked until it is resolved.
    #[error(transparent)]
    Indeterminate(Problem),
    /// The work already ran, but its result was not stored or does not fit the result type.
    #[error(transparent)]
    NotReplayable(Problem),
    /// The key was not claimed in time, or the client is closed. The work was not called.
    #[error(transparent)]
    Unavailable(Problem),
    /// The work ran, but another attempt or an operator took the key first.
    #[error(transparent)]
    LeaseLost(Problem),
    /// The configuration, credential or request is invalid. The work was not called.
    #[error(transparent)]
    Rejected(Problem),
    /// The work ran, but the cluster did not confirm that its result is stored.
    #[error("the work ran, but may not be recorded")]
    NotRecorded {
        /// The result of the work, or its final error.
        result: Value,
        /// Why it could not be stored.
        source: BoxError,
    },
    /// JSON cannot hold the work's result, so its outcome is unknown.
    #[error("the work's outcome is unknown, because {path} has no JSON form")]
    Serialization {
        /// The member that could not be encoded, such as `result.items[2].charge`.
        path: String,
        /// The encoder's error.
        source: BoxError,
    },
    /// The work failed, so its outcome is unknown.
    #[error("the work failed and may have had an effect")]
    Work(#[source] BoxError),
    /// The work returned [`NothingSent`].
    #[error("the work failed without any effect")]
    NothingSent(#[source] BoxError),
    /// The work returned [`FinalError`], in this call or an earlier one.
    #[error(transparent)]
    Final(Box<FinalError>),
}

/// The details of an error.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{detail}")]
#[non_exhaustive]
pub struct Problem {
    /// Human-readable text.
    pub detail: String,
    /// The server's error document with its `code`, or null if there was none.
    pub document: Box<Value>,
    /// How long the server asked to wait.
    pub retry_after: Option<Duration>,
}

impl Problem {
    pub(crate) fn local(detail: impl ToString) -> Self {
        Self { detail: detail.to_string(), document: Box::default(), retry_after: None }
    }
}

impl Error {
    pub(crate) fn invalid(detail: impl ToString) -> Self {
        Self::Rejected(Problem::local(detail))
    }

    pub(crate) fn is_rejected_as(&self, code: &str) -> bool {
        matches!(self, Self::Rejected(problem) if problem.document["code"] == code)
    }

    pub(crate) fn from_document(document: Value, retry_after: Option<u64>) -> Self {
        let code = document["code"].as_str().unwrap_or_default();
        let kind = match code {
            "key-in-progress" => Self::InProgress,
            "key-reused" | "operation-mismatch" => Self::KeyReused,
            "outcome-indeterminate" => Self::Indeterminate,
            "response-not-replayable" | "replay-redirect" => Self::NotReplayable,
            "stale-fence" => Self::LeaseLost,
            _ if document["retryable"] == true => Self::Unavailable,
            _ => Self::Rejected,
        };
        kind(Problem {
            detail: format!("{code}: {}", document["detail"].as_str().unwrap_or_default()),
            document: Box::new(document),
            retry_after: retry_after.map(Duration::from_secs),
        })
    }
}
