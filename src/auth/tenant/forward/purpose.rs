//! Why the endpoint is called, which decides whether a response is an answer or a failure.

use http::StatusCode;

use super::verdict::Verdict;
use crate::auth::tenant::Identity;
use crate::problem::Problem;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The client gets its refusal.
    Decide,
    /// After a refusal, the gateway has another call to make.
    TryWithoutPieces,
    /// The same, with a marker on which older versions of OWIN throw an exception.
    TryWithOwinMarker,
    /// The caller is known, and the pieces may or may not name the same one.
    CheckPieces,
}

/// The result of one call.
pub(super) struct Answer {
    pub(super) identity: Result<Identity, Problem>,
    /// Whether the call's cookies may have caused a server error.
    pub(super) may_blame_cookies: bool,
}

impl Purpose {
    /// Whether a response is a lasting answer that names nobody, and so neither an error nor news.
    pub(super) fn expects(self, status: StatusCode, verdict: &Verdict) -> bool {
        // A login page is how many endpoints refuse a caller.
        let is_refusal = matches!(verdict, Verdict::Nobody(_)) || status.is_redirection();
        // The pieces may be stale, or exceed the server's limit for headers.
        let is_unreadable = matches!(verdict, Verdict::Failed(_))
            && !status.is_server_error()
            && status != StatusCode::REQUEST_TIMEOUT;
        match self {
            Self::Decide => false,
            Self::TryWithoutPieces | Self::TryWithOwinMarker => is_refusal,
            Self::CheckPieces => is_refusal || is_unreadable,
        }
    }

    /// A proxy answers 502 if the endpoint renews a cookie that exceeds its buffer.
    pub(super) fn may_blame_cookies(self, status: StatusCode) -> bool {
        matches!(
            (self, status.as_u16()),
            (Self::TryWithOwinMarker, 500) | (Self::CheckPieces, 500 | 502)
        )
    }
}

impl Answer {
    /// The caller, if the endpoint names one. Fails unless the endpoint has given an answer.
    pub(super) fn caller(self) -> Result<Option<Identity>, Problem> {
        match self.identity {
            Err(problem) if problem.code().retryable() => Err(problem),
            identity => Ok(identity.ok()),
        }
    }
}

impl From<Result<Identity, Problem>> for Answer {
    fn from(identity: Result<Identity, Problem>) -> Self {
        Self { identity, may_blame_cookies: false }
    }
}
