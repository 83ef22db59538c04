//! What a response shows about a request that has a journal.

use serde::{Deserialize, Serialize};

use super::{Access, Database, Journal, Marker, required};
use crate::cause::Cause;
use crate::steps::{Report, Step};

/// What the reader of a response needs to know about its grant. Middleware's handles carry it as
/// JSON, and those of feature version 9 have only the first field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Expectation {
    /// See [`Journal::may_have_begun`].
    pub is_continued: bool,
    /// Whether a success without `complete` would hide the steps of an earlier attempt.
    #[serde(default)]
    pub needs_complete: bool,
    /// Whether a rejection may hide a call that the database has lost.
    #[serde(default)]
    pub doubts_rejection: bool,
    /// The calls that were reported before the database lost steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_calls: Vec<String>,
    /// The pin of a required journal.
    pub database: Option<String>,
    /// How the attempt reaches its handler.
    #[serde(default)]
    pub access: Access,
    /// See [`Journal::has_begun`].
    #[serde(default)]
    pub has_begun: bool,
    /// Whether `lost_calls` has every call that may have been made.
    #[serde(default)]
    pub lists_all_lost: bool,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The handler reported on its journal.
    Marked(Marker),
    /// The journal is complete and the response frees the key, but steps have taken effect. An
    /// identical retry must find them.
    RejectedAfterEffects,
    /// The journal is complete, and the handler or a `store` rule declares that nothing remains.
    StartsOver,
    /// The request succeeded without a marker, so its handler keeps no journal.
    Unjournaled,
    /// The attempt failed in a way that may not last.
    Failed,
    /// The response does not come from the request's journal, and the record must know why.
    Missed(Miss),
}

/// Why a response does not come from its request's journal. Numbers are HTTP statuses. The variant
/// order is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Miss {
    /// The application responded before the journal began, and no attempt has run a step. The
    /// response is the request's outcome.
    Answered,
    /// The application responded before the journal began, and that decides nothing.
    NotBegun(u16),
    /// The journal could not begin, as when its database is down.
    Unstarted,
    /// The library did not call the application.
    Refused,
    /// The handler has another database than the pinned one.
    WrongDatabase {
        /// That database.
        database: Database,
        /// Whether no other replica is left to try.
        is_conclusive: bool,
    },
    /// A success without a marker, although the journal may be open.
    UnmarkedSuccess(u16),
    /// A 500 or a redirect that code without a journal may have sent after its effects.
    UnmarkedError(u16),
    /// A rejection of a prefixed path, as by code without the library.
    UnmarkedRejection(u16),
    /// The handler ended the request in a database that may lack its steps, and may not have
    /// reached a call that an earlier attempt made.
    LostRejection(u16),
    /// The attempt could only continue a journal, and the pinned database has none.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    Absent,
    /// The library wants the prefix for an ordinary attempt. Only a process of the previous release
    /// or a stored log has this variant.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    NeedsPrefix,
    /// A rejection of the ordinary path without a marker, as by a proxy. No earlier attempt has
    /// run, so it is the request's outcome.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    Denied,
    /// Such a rejection that is no outcome.
    Rejection {
        /// Its status.
        #[serde(serialize_with = "crate::envelope::since::<11, _, _>")]
        status: u16,
        /// Whether the operation's rules take it to have had no effect.
        is_retryable: bool,
    },
    /// A 500 before `begin`, of a request whose journal has no pin and has begun earlier. It has
    /// the same sources as `NeedsPrefix`.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    EarlyError,
    /// A proxy's error proves that it has not forwarded an ordinary attempt.
    Unforwarded(#[serde(serialize_with = "crate::envelope::since::<11, _, _>")] u16),
}

impl Journal {
    /// How to read the response to the current grant.
    pub fn expectation(&self) -> Expectation {
        let lost_steps = self.steps.lost.iter().flat_map(|report| report.steps.iter().flatten());
        let lost_calls = lost_steps.filter(|step| may_have_called(step));
        Expectation {
            is_continued: self.may_have_begun(),
            needs_complete: self.may_have_begun() || self.is_revived,
            doubts_rejection: self.is_lost && !self.allows_rejection,
            lost_calls: lost_calls.map(|step| step.name.clone()).collect(),
            database: self.pin.as_ref().map(|pin| pin.database.clone()),
            access: self.access(),
            has_begun: self.has_begun(),
            lists_all_lost: self.steps.lists_all_lost,
        }
    }
}

impl Expectation {
    /// Classifies a response by its status, the value of its marker and the report in that.
    pub fn read(&self, status: u16, marker: Option<&str>, report: Option<&Report>) -> Progress {
        let progress = match (&self.database, marker.and_then(Marker::parse)) {
            (Some(pin), _) => required::read(self, pin, status, marker.unwrap_or_default()),
            // An attempt that began before an upgrade may have no pin. Only its marker counts.
            (None, Some(marker)) => Progress::marked(status, marker),
            (None, None) => Progress::Failed,
        };
        let starts_over = marker.is_some_and(|value| super::has_flag(value, "start-over"));
        let is_behind = report.is_some_and(|report| report.reason.as_deref() == Some("behind"));
        match progress {
            // Nothing was reported, so a library of 0.6.0 is answering the stand-in.
            Progress::Marked(Marker::Blocked(_)) if self.access.needs_journal() && is_behind => {
                Progress::Missed(Miss::Absent)
            }
            Progress::Marked(Marker::Complete)
                if self.doubts_rejection && self.may_hide_call(status, starts_over, report) =>
            {
                Progress::Missed(Miss::LostRejection(status))
            }
            Progress::Marked(Marker::Complete) if starts_over => Progress::StartsOver,
            progress => progress,
        }
    }

    /// Whether the handler may have finished a lost journal without reaching an earlier call.
    fn may_hide_call(&self, status: u16, starts_over: bool, report: Option<&Report>) -> bool {
        let is_rejection = starts_over || !is_success(status);
        // Older libraries send no report, and middleware relays none after its own check.
        let Some(steps) = report.and_then(|report| report.steps.as_deref()) else {
            return is_rejection;
        };
        let is_reached =
            |name: &String| steps.iter().any(|step| step.name == *name && step.state != "pending");
        if !self.lost_calls.iter().all(is_reached) {
            return true;
        }

        // A page, a redirect or a job's result can say "sold out", and a crash reports no call.
        let may_be_rejection = matches!(status, 200 | 303) && !steps.iter().any(may_have_called);
        !self.lists_all_lost && (is_rejection || may_be_rejection)
    }
}

/// Whether the step may have had an effect outside its database.
fn may_have_called(step: &Step) -> bool {
    matches!(&*step.state, "open" | "finished") && step.kind.as_deref() != Some("transaction")
}

impl Progress {
    /// Classifies a response that has a marker of the request's journal.
    pub fn marked(status: u16, marker: Marker) -> Self {
        match (marker, status) {
            (Marker::Complete, 408 | 425 | 429 | 500..) => Self::Marked(Marker::Incomplete),
            (marker, _) => Self::Marked(marker),
        }
    }

    /// Whether a later attempt would make this response again from the journal, without an effect.
    /// Only such a response may reach the client before it is stored.
    pub const fn can_be_rebuilt(&self) -> bool {
        matches!(self, Self::Marked(Marker::Complete))
    }

    /// Whether the operation's ordinary rules store or release the response.
    pub const fn is_outcome(&self) -> bool {
        matches!(self.marker(), Some(Marker::Complete))
            || matches!(self, Self::Unjournaled)
            || matches!(self, Self::Missed(miss) if miss.is_outcome())
    }

    /// The state of the journal, if the handler reported it.
    pub const fn marker(&self) -> Option<&Marker> {
        match self {
            Self::Marked(marker) => Some(marker),
            Self::RejectedAfterEffects | Self::StartsOver => Some(&Marker::Complete),
            _ => None,
        }
    }

    /// Whether the response shows that this attempt has not crashed the handler.
    pub(crate) const fn rules_out_crash(&self) -> bool {
        self.marker().is_some() || matches!(self, Self::Missed(miss) if miss.ran_nothing())
    }

    /// Whether sending the same bytes again may finish the request.
    pub const fn invites_resend(&self) -> bool {
        match self {
            Self::Missed(
                Miss::NotBegun(status)
                | Miss::UnmarkedError(status)
                | Miss::Rejection { status, .. },
            ) => is_temporary(*status),
            Self::Missed(Miss::Unstarted | Miss::Unforwarded(_)) => true,
            _ if self.corrects_attempt() => true,
            other => matches!(other, Self::Marked(Marker::Incomplete) | Self::Failed),
        }
    }

    /// Whether the replica seems to have no journal for a route that requires one.
    pub const fn lacks_required_journal(&self) -> bool {
        matches!(self, Self::Missed(Miss::Refused | Miss::UnmarkedRejection(_)))
    }

    /// Whether the library only says where or how to send the request, which is no failure.
    pub const fn corrects_attempt(&self) -> bool {
        matches!(self, Self::Missed(Miss::WrongDatabase { .. } | Miss::Absent))
    }
}

impl Miss {
    /// Whether the operation's ordinary rules store or release the response.
    pub const fn is_outcome(&self) -> bool {
        matches!(self, Self::Answered | Self::Denied)
    }

    /// Whether the attempt provably ran no step. A missing marker proves nothing, because a proxy
    /// may have dropped it.
    pub const fn ran_nothing(&self) -> bool {
        matches!(
            self,
            Self::Answered
                | Self::NotBegun(_)
                | Self::Unstarted
                | Self::Refused
                | Self::Absent
                | Self::NeedsPrefix
                | Self::Unforwarded(_)
                | Self::WrongDatabase { .. }
        )
    }

    pub(crate) const fn cause(&self) -> Cause {
        match *self {
            Self::Answered | Self::Denied => Cause::Reported,
            Self::Unstarted | Self::NeedsPrefix => Cause::Incomplete,
            Self::Absent => Cause::JournalAbsent,
            Self::EarlyError => Cause::UpstreamStatus(500),
            Self::WrongDatabase { .. } => Cause::WrongDatabase,
            Self::NotBegun(status)
            | Self::UnmarkedSuccess(status)
            | Self::LostRejection(status)
            | Self::Rejection { status, .. }
            | Self::Unforwarded(status)
            | Self::UnmarkedError(status) => Cause::UpstreamStatus(status),
            Self::Refused | Self::UnmarkedRejection(_) => Cause::JournalMissing,
        }
    }

    /// Whether the handler reported a success without looking at its journal.
    pub(crate) const fn is_early_success(&self) -> bool {
        matches!(self, Self::NotBegun(status) if is_success(*status))
    }
}

/// A form's handler reports its success with 303.
pub const fn is_success(status: u16) -> bool {
    matches!(status, 200..300 | 303)
}

pub(crate) const fn is_temporary(status: u16) -> bool {
    matches!(status, 408 | 409 | 425 | 429 | 500..)
}
