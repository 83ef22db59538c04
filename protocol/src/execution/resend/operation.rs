//! What the requests of one operation share in a process: a resend budget, and evidence of crashes.

use crate::cause::Cause;
use crate::journal::{Marker, Progress};
use crate::time::Millis;

/// The budget's capacity, in resends. A new request's first resend does not count.
const BURST: u64 = 10;

/// The time in which the budget regains one resend, so that a failing operation is still tested.
const REFILL: Millis = Millis::from_secs(1);

/// The resends that a finished request earns. More than one lets a backlog drain exponentially.
const EARNED: u64 = 2;

/// The resends that background attempts leave to clients that are waiting.
const RESERVED: u64 = BURST / 2;

/// The most resends that background attempts can save beyond the burst.
const SURPLUS_MAX: u32 = 16;

/// After this time without a background attempt, one goes ahead of the waiting clients.
const BACKGROUND_WAIT_MAX: Millis = Millis::from_secs(5);

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct OperationState {
    /// Whether the handler keeps a journal; `None` until a response has shown that. The driver
    /// keeps it up to date.
    pub has_journal: Option<bool>,
    /// Whether a request has found no replica with its required journal since the last marker.
    pub(super) lacks_journal: bool,
    /// When the budget is full again.
    full_at: Millis,
    /// From when a background attempt may overdraw the budget.
    background_due_at: Millis,
    /// The resends that background attempts have earned for each other.
    surplus: u32,
    crashed: Crashed,
    trials_begun: u64,
    trials_running: u64,
}

/// The requests that have crashed since the handler last responded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Crashed {
    #[default]
    None,
    One([u8; 16]),
    Several,
}

/// An attempt of a request that has crashed repeatedly. Another crash shows that the request is at
/// fault only if the API served others before it, and no other trial ran beside it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    number: u64,
    began_alone: bool,
    follows_response: bool,
}

impl OperationState {
    /// Takes one resend from the budget, if it has one.
    pub(crate) fn withdraw(&mut self, now: Millis) -> bool {
        let full_at = self.full_at.max(now).plus(REFILL);
        let is_allowed = full_at <= now.plus(REFILL.times(BURST));
        if is_allowed {
            self.full_at = full_at;
        }
        is_allowed
    }

    /// Takes one resend for a background attempt, if waiting clients can spare it.
    pub fn withdraw_for_background(&mut self, now: Millis) -> bool {
        if self.surplus > 0 {
            self.surplus -= 1;
            return true;
        }

        let full_at = self.full_at.max(now).plus(REFILL);
        let is_spare = full_at <= now.plus(REFILL.times(BURST - RESERVED));
        let is_allowed = is_spare || self.background_due_at <= now;
        if is_allowed {
            self.full_at = full_at;
            self.background_due_at = now.plus(BACKGROUND_WAIT_MAX);
        }
        is_allowed
    }

    /// Adds resends that only background attempts can take.
    pub(crate) fn deposit_for_background(&mut self, resends: u32) {
        self.surplus = (self.surplus + resends).min(SURPLUS_MAX);
    }

    pub(super) fn deposit(&mut self, resends: u64) {
        self.full_at = self.full_at.minus(REFILL.times(resends));
    }

    pub(super) fn note_response(&mut self, progress: &Progress) {
        if let Some(marker) = progress.marker() {
            self.crashed = Crashed::None;
            self.lacks_journal = false;
            self.deposit(if *marker == Marker::Complete { EARNED } else { 0 });
        }
    }

    pub(super) fn note_crash(&mut self, key: [u8; 16]) {
        self.crashed = if self.fails_others(key) { Crashed::Several } else { Crashed::One(key) };
    }

    pub(super) fn begin_trial(&mut self, key: [u8; 16]) -> Trial {
        self.trials_begun += 1;
        self.trials_running += 1;
        Trial {
            number: self.trials_begun,
            began_alone: self.trials_running == 1 && !self.fails_others(key),
            follows_response: self.crashed == Crashed::None,
        }
    }

    /// Returns whether a crash with this cause would be the request's own fault.
    pub(super) fn end_trial(&mut self, trial: Trial, cause: Option<Cause>) -> bool {
        self.trials_running -= 1;
        // A proxy also sends 502 while an API without other traffic is down.
        let reached_handler = trial.follows_response || cause == Some(Cause::Reset);
        trial.began_alone && trial.number == self.trials_begun && reached_handler
    }

    fn fails_others(&self, key: [u8; 16]) -> bool {
        ![Crashed::None, Crashed::One(key)].contains(&self.crashed)
    }
}
