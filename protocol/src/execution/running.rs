//! The running phase: sends the upstream request and waits for its response.

use crate::lease::send_window;
use crate::time::Millis;

use super::action::UnknownCause;
use super::deciding::{Decision, OpenUpstream, Release};
use super::event::{Disposition, Upstream};
use super::renewal::Lease;
use super::{Action, ActiveGrant, Execution, Phase};

/// Status codes that an idempotency layer uses for "key in use".
const CONFLICT: u16 = 409;
const TOO_EARLY: u16 = 425;

/// An execution whose request may have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Running {
    held: ActiveGrant,
    /// When sending was permitted.
    sent_at: Millis,
    pub(super) lease: Lease,
}

impl Running {
    /// Returns the time of the next renewal or the execution timeout, whichever is first.
    pub(super) fn due_at(&self, max_execution: Millis) -> Millis {
        let ends = self.sent_at.plus(max_execution);
        self.lease.due_at().map_or(ends, |at| at.min(ends))
    }

    pub(super) fn is_first_attempt(&self) -> bool {
        self.held.attempt_no == 1
    }

    /// Whether the lease lasts for at least `margin`. After `max_execution`, a renewal may have
    /// been capped.
    pub(super) fn is_leased(&self, now: Millis, margin: Millis, max_execution: Millis) -> bool {
        !self.lease.is_rejected()
            && now.plus(margin) < self.lease.ends
            && now < self.sent_at.plus(max_execution)
    }
}

impl Execution {
    /// Returns the deadline for starting to send. It is measured from the first copy that may have
    /// been granted, and renewals do not extend it.
    ///
    /// The driver must check it again when writing the first byte, because a task can be delayed
    /// between [`Action::Send`] and the write.
    pub fn send_before(&self) -> Millis {
        self.first_send.plus(send_window(self.claim.lease))
    }

    pub(super) fn connect(&mut self, held: ActiveGrant, actions: &mut Vec<Action>) {
        self.phase = Phase::Connecting(held);
        actions.push(Action::Connect {
            fence: held.grant.fence,
            generation: held.generation,
            attempt_no: held.attempt_no,
            fresh: held.fresh,
        });
    }

    /// Handles an upstream event.
    pub(super) fn upstream(&mut self, now: Millis, news: Upstream, actions: &mut Vec<Action>) {
        match &self.phase {
            Phase::Connecting(held) => {
                let held = *held;
                match news {
                    Upstream::Ready if now < self.send_before() => self.send(now, held, actions),
                    Upstream::Ready => self.too_late(held, actions),
                    Upstream::Unsent { pooled } => self.unsent(held, pooled, actions),
                    // Nothing was sent, so this cannot be a response to the request.
                    Upstream::Answered { .. } | Upstream::Broken => {}
                }
            }
            Phase::Running(running) => {
                let (running, held) = (*running, running.held);
                match news {
                    Upstream::Unsent { pooled } => self.unsent(held, pooled, actions),
                    Upstream::Answered { status, disposition } => {
                        self.on_response(now, &running, status, disposition, actions);
                    }
                    Upstream::Broken => {
                        let decision = Decision::Unknown(UnknownCause::Reset);
                        self.decide(held.grant, decision, None, actions);
                    }
                    Upstream::Ready => {}
                }
            }
            Phase::Deciding(_) | Phase::Lingering { .. } => self.late_news(now, news, actions),
            Phase::Claiming(_) | Phase::Settling { .. } | Phase::Finished => {}
        }
    }

    /// Applies a timeout if one is due.
    pub(super) fn keep_running(&mut self, now: Millis, actions: &mut Vec<Action>) {
        match &self.phase {
            Phase::Connecting(held) if now >= self.send_before() => {
                self.too_late(*held, actions);
            }
            Phase::Running(running) => {
                let running = *running;
                if now >= running.sent_at.plus(self.claim.terms.max_execution) {
                    self.time_out(now, running, actions);
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, now: Millis, held: ActiveGrant, actions: &mut Vec<Action>) {
        let lease = self.begin_lease(held.grant, now);
        self.phase = Phase::Running(Running { held, sent_at: now, lease });
        actions.push(Action::Send);
    }

    /// Reports the outcome as unknown after `max_execution`. A complete response that arrives
    /// before the lease expires, or while the execution [listens](Self::keep_listening), is still
    /// stored.
    fn time_out(&mut self, now: Millis, running: Running, actions: &mut Vec<Action>) {
        let ActiveGrant { grant, attempt_no, .. } = running.held;
        // A later attempt runs under the policy of the first one, which allows takeover.
        self.listening.take_if(|_| attempt_no > 1);
        let open = OpenUpstream { attempt_no, until: running.lease.ends };
        self.report_timeout(now, grant, open, actions);
    }

    /// Handles an unsent request. A dead pooled connection does not mean the upstream is down, so
    /// one new connection is tried.
    fn unsent(&mut self, held: ActiveGrant, pooled: bool, actions: &mut Vec<Action>) {
        if pooled && !held.fresh {
            self.connect(ActiveGrant { fresh: true, ..held }, actions);
        } else {
            self.decide(held.grant, unreachable(held), None, actions);
        }
    }

    fn too_late(&mut self, held: ActiveGrant, actions: &mut Vec<Action>) {
        actions.push(Action::CloseUpstream);
        self.decide(held.grant, unreachable(held), None, actions);
    }

    fn on_response(
        &mut self,
        now: Millis,
        running: &Running,
        status: u16,
        disposition: Disposition,
        actions: &mut Vec<Action>,
    ) {
        let held = running.held;
        let decision = match disposition {
            // With a journal, the marker shows whether such a response is the handler's own.
            _ if self.claim.journal.is_none() && means_in_use(held.attempt_no, status) => {
                Decision::Unknown(UnknownCause::Ambiguous)
            }
            Disposition::Store(response) => Decision::Complete(response),
            Disposition::Retryable => Decision::Release(Release::PassThrough),
            Disposition::Unknown => Decision::Unknown(UnknownCause::Ambiguous),
        };
        let completes = matches!(decision, Decision::Complete(_));
        self.decide(held.grant, decision, None, actions);
        if completes {
            self.keep_lease(running.lease);
            self.respond_early(now, running, status, actions);
        }
    }
}

/// Whether the upstream's own idempotency layer may be reporting that an earlier attempt is in
/// progress. Such a response is never an outcome, regardless of policy.
pub(super) fn means_in_use(attempt_no: u32, status: u16) -> bool {
    attempt_no > 1 && matches!(status, CONFLICT | TOO_EARLY)
}

fn unreachable(held: ActiveGrant) -> Decision {
    Decision::Release(Release::Unreachable { earlier_may_have_run: held.attempt_no > 1 })
}
