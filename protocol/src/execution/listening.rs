//! Keeps the connection to the API open after a timeout, because a late response settles the key.
//!
//! Suppose that an overloaded API takes two minutes for a payment. If the gateway hangs up when its
//! lease ends, the payment runs and its key stays blocked. But a handler that nobody hangs up on
//! keeps running, and a key that is released meanwhile would pay twice. The record must therefore
//! know for how long the gateway listens.
//!
//! # Rules
//!
//! - Listen beyond the lease only after the shard has acknowledged [`Command::Listen`]. *Prevents:*
//!   an operator or a lookup releases the key while its handler runs.
//! - Repeat that command, and trust each acknowledgement for only a lease and `max_execution`.
//!   *Prevents:* the gateway outlives its cluster, and a shard whose backup lacks the deadline
//!   releases the key.
//! - Shorten the deadline only after the API's own response. If that command is lost, the key only
//!   waits longer. *Prevents:* a handler that outlives its connection runs beside its retry.
//!
//! [`Command::Listen`]: crate::Command::Listen

use crate::command::Grant;
use crate::record::OnUnknown;
use crate::time::Millis;

use super::action::UnknownCause;
use super::deciding::{Decision, OpenUpstream};
use super::{Action, Execution, Phase};

/// How long after its claim a gateway still awaits a payment's response.
pub const LISTEN_FOR: Millis = Millis::from_secs(10 * 60);

/// The state of an execution that may wait for a late response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Listening {
    /// The time from the claim until the handler counts as finished.
    pub(super) span: Millis,
    /// When the latest `Listen` was first submitted.
    pub(super) asked_at: Millis,
    /// Whether the shard has acknowledged one.
    pub(super) is_recorded: bool,
}

impl Execution {
    /// After a timeout, waits for the response until `span` has passed since the claim. This needs
    /// feature version 20, and has no effect if another attempt could finish the request.
    pub fn keep_listening(&mut self, span: Millis) {
        let fails_closed =
            self.claim.terms.on_unknown == OnUnknown::FailClosed && self.claim.journal.is_none();
        if fails_closed && span > self.trusted_for() {
            self.listening = Some(Listening { span, asked_at: self.begun, is_recorded: false });
        }
    }

    /// Whether all that is left is to wait for a late response. The driver may end that at any
    /// time, by closing the connection and reporting it as [broken](super::Upstream::Broken).
    pub fn is_listening(&self) -> bool {
        let is_open = match &self.phase {
            Phase::Deciding(deciding) => deciding.open.is_some(),
            phase => matches!(phase, Phase::Lingering { .. }),
        };
        is_open && self.listening.is_some_and(|listening| listening.is_recorded)
    }

    /// Extends the time for which the connection stays open, after the shard's acknowledgement.
    pub(super) fn note_recorded(&mut self, now: Millis) {
        let trusted_for = self.trusted_for();
        let (Some(listening), Phase::Deciding(deciding)) = (&mut self.listening, &mut self.phase)
        else {
            return;
        };
        listening.is_recorded = true;
        if let Some(open) = deciding.open.as_mut().filter(|open| now < open.until) {
            let last = self.first_send.plus(listening.span);
            open.until = open.until.max(last.min(listening.asked_at.plus(trusted_for)));
        }
    }

    /// When to repeat `Listen`, if the `open` connection is to stay open for longer.
    pub(super) fn asks_again_at(&self, open: OpenUpstream) -> Option<Millis> {
        let listening = self.listening.filter(|it| open.until < self.first_send.plus(it.span))?;
        Some(listening.asked_at.plus(Millis::new(self.trusted_for().get() / 2)))
    }

    /// Submits the timeout, and leaves the connection `open`.
    pub(super) fn report_timeout(
        &mut self,
        now: Millis,
        grant: Grant,
        open: OpenUpstream,
        actions: &mut Vec<Action>,
    ) {
        if let Some(listening) = &mut self.listening {
            listening.asked_at = now;
        }
        self.decide(grant, Decision::Unknown(UnknownCause::TimedOut), Some(open), actions);
    }

    /// Continues after a response that is no outcome.
    pub(super) fn note_handler_ended(
        &mut self,
        now: Millis,
        grant: Grant,
        actions: &mut Vec<Action>,
    ) {
        let elapsed = now.minus(self.first_send);
        match &mut self.listening {
            Some(listening) if elapsed < listening.span => {
                listening.span = elapsed;
                self.decide(grant, Decision::Unknown(UnknownCause::TimedOut), None, actions);
            }
            _ => self.note_hung_up(actions),
        }
    }

    /// Continues after the open connection has ended. The recorded deadline stays.
    pub(super) fn note_hung_up(&mut self, actions: &mut Vec<Action>) {
        if matches!(self.phase, Phase::Lingering { .. }) {
            self.finish(actions);
        }
    }

    /// The usual drain period, less its allowance for clock skew.
    fn trusted_for(&self) -> Millis {
        self.claim.lease.plus(self.claim.terms.max_execution)
    }
}
