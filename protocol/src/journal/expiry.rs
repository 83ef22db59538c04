//! When a journal expires, which the application's database decides by its own clock.
//!
//! A library prunes a finished journal at `since` plus `retention`, and creates none from then on.
//! An attempt therefore finds its request's journal or is blocked, provided that no attempt states
//! a later expiry than the one that created the journal. That holds whatever any clock shows.
//!
//! `since` is cluster time, which skips an outage of all machines until an operator accepts the
//! step. After a retention of such outages, every new journal would have expired already. The wall
//! time cannot take its place, because `since` also orders the requests under one key.
//!
//! # Rules
//!
//! - A new journal's retention includes the [lag](super::JournalClaim::clock_lag) of cluster time.
//!   *Prevents:* a new request is blocked. Wrong wall clocks only keep the journal for longer.
//! - The record fixes that amount. *Prevents:* a retry after an outage finds its journal pruned,
//!   and starts again.
//! - It changes only with proof that no attempt has begun the journal. *Prevents:* the same.

use super::{Journal, JournalClaim};
use crate::record::Retention;
use crate::time::Timestamp;

/// The reason that a library gives if the journal is missing after its expiry.
const PRUNED: &str = "pruned";

impl Journal {
    /// The retention that the header states.
    pub(super) const fn stated_retention(&self) -> Retention {
        match self.retention {
            Retention::For(span) => Retention::For(span.plus(self.added_retention)),
            Retention::Forever => Retention::Forever,
        }
    }

    /// Whether the request is blocked as pruned, although it never had a journal to prune.
    pub fn has_expired_unused(&self) -> bool {
        self.is_blocked_because(PRUNED) && self.has_never_begun()
    }

    /// Whether every attempt has ended, and has shown that it did not hold the journal.
    pub(crate) fn has_never_begun(&self) -> bool {
        let covers_all_attempts = if self.is_required() {
            self.steps.coverage.has_all_attempts()
        } else {
            // Such a journal keeps no account of its attempts, so there must have been only one.
            !self.is_continued && self.reported_reason() == Some(PRUNED)
        };
        covers_all_attempts && !self.has_begun() && !self.is_restored && !self.is_lost
    }

    /// Gives a request that [has never begun](Self::has_never_begun) a whole retention from `now`.
    /// While over half of it is left, its attempts keep the same header.
    pub(crate) fn postpone_expiry(&mut self, claim: &JournalClaim, now: Timestamp) {
        let (Some(lag), Retention::For(span)) = (claim.clock_lag, self.retention) else { return };
        let age = now.plus(lag).since(self.since);
        if age.minus(self.added_retention).times(2) > span {
            self.added_retention = age;
        }
    }
}
