//! Chooses the URL path on which a gateway sends each attempt of a request with a required journal.
//!
//! Suppose that `POST /pay` charges a card and crashes, and that the application is then rolled
//! back to *old code*, which keeps no journal. A resend to `/pay` would charge again. So a resend
//! goes under [`PREFIX`](super::PREFIX), for which old code has no route.
//!
//! The obvious rule is to send every attempt under the prefix. But a proxy or a middleware that
//! guards `/pay` does not recognize the prefixed path, so a caller whom it would refuse could be
//! charged. The *ordinary* path passes that access check, and the prefixed path excludes old code.
//! No path does both, so the first attempt is ordinary, and a prefixed one only continues the
//! journal of an attempt that has passed the check. [`Access`] stores how far a request has come:
//!
//! ```text
//! Unused ◀──▶ Ordinary ── may have run ──▶ Existing ── a report ──▶ Known
//!   ▲                                                     │ missing
//!   └── missing ── Lookup                                 ▼
//!                                                     an operator
//! ```
//!
//! # Rules
//!
//! - While no earlier attempt can have run, an attempt takes the ordinary path. *Prevents:* a
//!   caller whom a check by path refuses is charged.
//! - After that, attempts have the prefix, unless the policy declares that all code keeps the
//!   journal. *Prevents:* old code repeats the request.
//! - The first attempt may have been refused by the check, with the response lost. So a prefixed
//!   attempt begins no journal, unless a handler's report has shown that the request had one.
//!   *Prevents:* a refused caller's resend is charged.
//! - If the journal is missing after an ordinary attempt, old code may have served that attempt.
//!   Only an operator can declare that it did not. *Prevents:* the journal repeats what old code
//!   did.
//! - After a restore, a key that the backup lacks may already have a journal, so its first attempt
//!   looks for one under the prefix. *Prevents:* old code repeats that journal's steps.
//! - A rejection without a marker seems to come from before the handler, but a proxy may have
//!   dropped the marker. So the identical retry keeps the journal and its database. *Prevents:* the
//!   steps run again under a new journal.

use serde::{Deserialize, Serialize};

use super::{Journal, JournalClaim, Sender, Stop};
use crate::record::Retention;
use crate::time::{Millis, Timestamp};

/// For how long a rejection without a marker keeps its journal at most. Callers who were never
/// authenticated cause such rejections, and must not leave records for ever.
const KEPT_MAX: Millis = Millis::from_secs(86_400);

/// How the current attempt reaches its handler. The variant order is part of the record format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Access {
    /// No gateway has chosen. The holder is a worker or middleware, which has declared its journal.
    #[default]
    Unchosen,
    /// Every attempt takes the ordinary path, because of `journal = "always"`.
    Always,
    /// Code without the journal cannot have run the request, so the next attempt is ordinary.
    Unused,
    /// The attempt takes the ordinary path.
    Ordinary,
    /// The attempt looks for a journal under the prefix. Without one, the request has not run.
    Lookup,
    /// The attempt looks for a journal under the prefix. Without one, old code may have run.
    Existing,
    /// The attempt has the prefix, and a report has shown the request's journal.
    Known,
    /// The attempt has the prefix, because a library has asked for that on the ordinary path. Only
    /// [`Miss::NeedsPrefix`](super::Miss::NeedsPrefix) leads here.
    Admitted,
}

impl Access {
    /// Whether a gateway sends the attempt on the path that its client used.
    pub const fn is_ordinary(self) -> bool {
        matches!(self, Self::Always | Self::Unused | Self::Ordinary)
    }

    /// Whether the attempt may only continue a journal.
    pub const fn needs_journal(self) -> bool {
        matches!(self, Self::Lookup | Self::Existing)
    }

    /// The header's parameter `entry`. A library refuses a prefixed request without it.
    pub const fn entry(self) -> Option<&'static str> {
        match self {
            Self::Unchosen => None,
            Self::Always => Some("always"),
            Self::Unused | Self::Ordinary => Some("ordinary"),
            Self::Lookup | Self::Existing => Some("existing"),
            Self::Known | Self::Admitted => Some("known"),
        }
    }

    /// The access after an attempt that may have run.
    pub(super) const fn continued(self) -> Self {
        match self {
            Self::Ordinary => Self::Existing,
            other => other,
        }
    }

    /// The access once the request is known to have had a journal.
    pub(super) const fn with_journal(self) -> Self {
        match self {
            Self::Unchosen | Self::Always => self,
            _ => Self::Known,
        }
    }
}

/// A parameter that keeps a library of 0.6.0 from beginning a journal, because it does not know
/// `entry=existing`. It answers `behind` if the journal is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandIn {
    /// `began`, with the value of `since`.
    Began,
    /// `released`, for a journal that may have begun at another time.
    Released,
    /// `finished=1`. With `lost`, that library ignores the other two.
    Finished,
}

impl Journal {
    /// See [`Access`].
    pub fn access(&self) -> Access {
        self.pin.as_ref().map_or(Access::Unchosen, |pin| pin.access)
    }

    /// Whether code without the journal is unable to run a resend.
    pub fn excludes_old_code(&self) -> bool {
        self.is_required() && self.access() != Access::Always
    }

    /// Whether a report has shown that an attempt has held this journal.
    pub fn has_begun(&self) -> bool {
        let reports = [&self.steps.report, &self.steps.lost];
        let has_list = reports.into_iter().flatten().any(|report| report.steps.is_some());
        has_list || self.began.is_some() || self.is_revived
    }

    /// See [`StandIn`].
    pub fn stand_in(&self) -> Option<StandIn> {
        self.access().needs_journal().then_some(match (self.is_lost, self.is_restored) {
            (true, _) => StandIn::Finished,
            (false, true) => StandIn::Released,
            (false, false) => StandIn::Began,
        })
    }

    /// This journal for middleware whose request has come under the prefix, from a gateway that
    /// holds another record.
    #[must_use]
    pub fn behind_prefix(mut self) -> Self {
        if !self.has_begun() {
            self.set_access(Access::Existing);
        }
        self
    }

    /// Chooses the path of the attempt that `claim` is being granted.
    pub(crate) fn choose_access(&mut self, claim: &JournalClaim) {
        let is_gateway = matches!(claim.sender, Some(Sender::Gateway(_)));
        let access = match self.access() {
            kept @ (Access::Always | Access::Existing | Access::Known) => kept,
            _ if !is_gateway => Access::Unchosen,
            Access::Unchosen if claim.access == Access::Unchosen => Access::Unchosen,
            Access::Unchosen if self.has_begun() => Access::Known,
            // Its earlier attempts could run only through the journal.
            Access::Unchosen | Access::Lookup if self.is_lost => Access::Existing,
            Access::Unchosen if self.may_have_begun() => Access::Lookup,
            Access::Unused if self.may_have_lost_attempts() => Access::Lookup,
            Access::Unchosen | Access::Unused => Access::Ordinary,
            kept @ (Access::Ordinary | Access::Lookup | Access::Admitted) => kept,
        };
        self.set_access(access);
    }

    /// Takes in a `missing`, and returns why the request stops, if it does.
    pub(crate) fn note_absence(&mut self) -> Option<Stop> {
        match self.access() {
            Access::Unchosen => None,
            Access::Lookup if !self.is_lost => {
                self.begin_again();
                None
            }
            _ => Some(Stop::Absent),
        }
    }

    /// Sends the next attempt on the ordinary path, because nothing has run without the journal.
    pub(crate) fn begin_again(&mut self) {
        if let Some(pin) = self.pin.as_mut().filter(|pin| pin.access != Access::Always) {
            pin.access = Access::Unused;
            pin.is_searched = self.is_restored;
        }
    }

    /// Notes that the current attempt has had no effect outside the journal.
    pub(crate) fn note_no_plain_effect(&mut self) {
        if self.access() == Access::Ordinary {
            self.set_access(Access::Unused);
        }
    }

    /// Notes that a library has received the ordinary attempt, so the proxies admit it.
    pub(crate) fn note_admission(&mut self) {
        if self.access() == Access::Unused {
            self.set_access(Access::Admitted);
        }
    }

    /// Notes that a rejection without a marker frees the key.
    pub(crate) fn note_denial(&mut self) {
        self.steps.coverage.lose();
        // No step runs under an empty pin, and a revived journal is kept with its rejection.
        if let Some(pin) = self.pin.as_mut().filter(|pin| !pin.database.is_empty()) {
            pin.is_kept = !self.is_revived;
        }
    }

    /// Until when the identical retry of this released request continues its journal, if it does.
    pub(crate) fn kept_until(&self, retention: Retention) -> Option<Timestamp> {
        let start = self.kept_from.unwrap_or(self.since);
        let longest = start.plus(KEPT_MAX);
        let until = retention.until(start).map_or(longest, |end| end.min(longest));
        self.awaits_retry.then_some(until)
    }

    pub(super) fn set_access(&mut self, access: Access) {
        if let Some(pin) = &mut self.pin {
            pin.access = access;
        }
    }
}
