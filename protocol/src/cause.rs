//! Why the outcome of a request is unknown.

use serde::{Deserialize, Serialize};

use crate::lineage::AttemptOutcome;
use crate::record::Generation;

/// Why a record became indeterminate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cause {
    /// The record was created by a release that did not store causes.
    Unrecorded,
    /// The holder stopped renewing its lease, usually because it crashed.
    LeaseExpired,
    /// The upstream connection closed without a complete response.
    Reset,
    /// The upstream did not respond within `max_execution`.
    Timeout,
    /// The upstream responded with a status that does not show whether the request executed.
    UpstreamStatus(u16),
    /// The holder reported an unknown outcome without giving a cause.
    Reported,
    /// The request was in flight in the backup from which the cluster was restored.
    Restored,
    /// The backup lacks the key, so the lost cluster may have executed the request.
    Quarantined,
    /// Middleware reported that the handler failed without a response, as after an exception.
    HandlerError,
    /// The handler reported that its journal is incomplete.
    Incomplete,
    /// The handler reported that its journal is blocked.
    Blocked,
    /// The request crashed its handler repeatedly, and is no longer resumed.
    #[serde(serialize_with = "crate::envelope::unit_since::<9, _>")]
    Crashing,
    /// The handler has another database than the one to which the request is pinned.
    #[serde(serialize_with = "crate::envelope::unit_since::<10, _>")]
    WrongDatabase,
    /// The request requires a journal, and the API seems to have none for its route.
    #[serde(serialize_with = "crate::envelope::unit_since::<10, _>")]
    JournalMissing,
    /// An attempt that could only continue the request's journal has found none.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    JournalAbsent,
}

impl Cause {
    /// Every value of [`Cause::name`].
    pub const NAMES: &[&str] = &[
        "lease_expired",
        "reset",
        "timeout",
        "upstream_status",
        "reported",
        "restored",
        "quarantined",
        "handler_error",
        "incomplete",
        "blocked",
        "crashing",
        "wrong_database",
        "journal_missing",
        "journal_absent",
        "unrecorded",
    ];

    /// The name used in the admin API and in logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unrecorded => "unrecorded",
            Self::LeaseExpired => "lease_expired",
            Self::Reset => "reset",
            Self::Timeout => "timeout",
            Self::UpstreamStatus(_) => "upstream_status",
            Self::Reported => "reported",
            Self::Restored => "restored",
            Self::Quarantined => "quarantined",
            Self::HandlerError => "handler_error",
            Self::Incomplete => "incomplete",
            Self::Blocked => "blocked",
            Self::Crashing => "crashing",
            Self::WrongDatabase => "wrong_database",
            Self::JournalMissing => "journal_missing",
            Self::JournalAbsent => "journal_absent",
        }
    }

    /// Whether the handler's process may have died. A proxy reports that with 502.
    pub(crate) const fn is_crash(self) -> bool {
        matches!(self, Self::Reset | Self::UpstreamStatus(502))
    }

    /// The upstream's status code, if it is the cause.
    pub const fn status(self) -> Option<u16> {
        match self {
            Self::UpstreamStatus(status) => Some(status),
            _ => None,
        }
    }
}

impl Generation {
    /// Why the outcome is unknown: the last cause that any attempt reported, or else lease expiry.
    /// Only meaningful if the generation is or was indeterminate.
    pub fn cause(&self) -> Cause {
        self.cause.unwrap_or(match self.print.details() {
            Some(_) => Cause::LeaseExpired,
            None => Cause::Unrecorded,
        })
    }

    /// Records a cause. A generation without details is unchanged, so that replicas of the first
    /// release derive the same record from the same log.
    pub(crate) fn caused_by(mut self, cause: Cause) -> Self {
        if self.print.details().is_some() {
            self.cause = Some(cause);
        }
        self.with_attempt_outcome(AttemptOutcome::Unknown(cause))
    }
}
