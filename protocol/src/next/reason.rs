//! The actors, and the reasons for which a request waits for each.

use crate::stored::Obstacle;

/// Who acts next on an unfinished request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Actor {
    /// An attempt holds the key.
    Attempt,
    /// A gateway resends the stored request.
    Gateway,
    /// The reconciler asks the API what happened.
    Reconciler,
    /// Only the client's retry is certain to continue the request.
    Client,
    /// A person has to repair or resolve it.
    Operator,
    /// Its key stays blocked until its retention ends.
    Nobody,
}

/// Why a request waits for its actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// An attempt has a valid lease.
    Running,
    /// It has timed out, and its gateway still waits for the response.
    LateResponse,
    /// The request is stored, and nothing stands in its way.
    Resend,
    /// A lookup can still decide it.
    Lookup,
    /// The request is not stored, and a retry continues it.
    Retry,
    /// The handler rejected it after steps with effects, and its journal is kept.
    Rejected,
    /// The cluster would continue the request but for this obstacle.
    NotResent(Obstacle),
    /// It may have executed, and nothing makes another attempt safe.
    OutcomeUnknown,
    /// Likewise, but its record expires by itself.
    Expires,
    /// A lost cluster may have executed it.
    Quarantined,
    /// An operator has stopped its attempts.
    Paused,
    /// Its handler cannot continue the journal.
    Blocked,
    /// A call stays open only because its error is named like a timeout. Attempts go on.
    TimeoutName,
    /// It kept crashing its handler.
    Crashing,
    /// One of its attempts may have run without a journal.
    Unjournaled,
    /// Code without the journal has answered, and may have run it.
    Unmarked,
    /// Its handler answered with a success before `begin`, although steps may be unfinished.
    NotBegun,
    /// No replica has the database that holds its journal.
    WrongDatabase,
    /// Its operation has stopped resuming, because a success had no marker, or no replica serves
    /// the request through its journal.
    JournalMissing,
    /// Its database has no journal of it, so either nothing ran or code without the journal did.
    JournalAbsent,
    /// Its operation no longer has `on_unknown = "resume"`, or it began without `journal`.
    ResumeRemoved,
}

impl Actor {
    /// Every actor.
    pub const ALL: [Self; 6] = [
        Self::Attempt,
        Self::Gateway,
        Self::Reconciler,
        Self::Client,
        Self::Operator,
        Self::Nobody,
    ];

    /// The name used in the admin API and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Attempt => "attempt",
            Self::Gateway => "gateway",
            Self::Reconciler => "reconciler",
            Self::Client => "client",
            Self::Operator => "operator",
            Self::Nobody => "nobody",
        }
    }
}

impl Reason {
    /// Who acts for this reason.
    pub const fn actor(self) -> Actor {
        match self {
            Self::Running | Self::LateResponse => Actor::Attempt,
            Self::Resend => Actor::Gateway,
            Self::Lookup => Actor::Reconciler,
            Self::Expires => Actor::Nobody,
            Self::Retry | Self::Rejected | Self::NotResent(Obstacle::Deleted) => Actor::Client,
            // The client of a stored request was told that it need not come back, so any other
            // obstacle is an operator's, even if a retry would remove it.
            _ => Actor::Operator,
        }
    }

    /// The name used in the admin API and in logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::LateResponse => "late_response",
            Self::Resend => "resend",
            Self::Lookup => "lookup",
            Self::Retry => "retry",
            Self::Rejected => "rejected",
            Self::NotResent(obstacle) => obstacle.name(),
            Self::OutcomeUnknown => "outcome_unknown",
            Self::Expires => "expires",
            Self::Quarantined => "quarantined",
            Self::Paused => "paused",
            Self::Blocked => "blocked",
            Self::TimeoutName => "timeout_name",
            Self::Crashing => "crashing",
            Self::Unjournaled => "unjournaled",
            Self::Unmarked => "unmarked",
            Self::NotBegun => "not_begun",
            Self::WrongDatabase => "wrong_database",
            Self::JournalMissing => "journal_missing",
            Self::JournalAbsent => "journal_absent",
            Self::ResumeRemoved => "resume_removed",
        }
    }
}
