//! Renews a lease while its request runs, and until its response is stored.

use crate::command::{Command, CommandOutput, Grant, Outcome};
use crate::time::Millis;

use super::event::Failure;
use super::retry::RetryLoop;
use super::{Action, Execution, Phase};

/// Renewals per lease duration. Renewing early leaves time to retry after a failure.
const RENEWALS_PER_LEASE: u64 = 3;

/// How often a gateway renews a claim that [outlives](crate::Claim::outlives_holder) it,
/// so that a duplicate can tell a dead gateway from a slow API. Stripe's libraries may make their
/// last retry one second after a failure.
pub const HEARTBEAT: Millis = Millis::new(750);

/// The lease of a request that may have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    grant: Grant,
    /// The earliest time at which it can expire.
    pub(super) ends: Millis,
    /// When `max_execution` ends. The shard caps any later renewal.
    capped_at: Millis,
    /// `None` after the shard rejects a renewal.
    renewal: Option<Renewal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Renewal {
    retry: RetryLoop,
    /// When the last renewal was submitted.
    requested_at: Millis,
}

impl Lease {
    /// The time of the next renewal, if one is scheduled and can still have an effect.
    pub(super) fn due_at(&self) -> Option<Millis> {
        self.renewal?.retry.due_at().filter(|at| *at < self.capped_at)
    }

    fn may_be_renewed(&self) -> bool {
        let is_awaited = self.renewal.is_some_and(|renewal| renewal.retry.awaited().is_some());
        is_awaited || self.due_at().is_some()
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.renewal.is_none()
    }
}

impl Execution {
    /// Keeps renewing the lease until the completion is acknowledged. On a slow link, a response
    /// can otherwise lose its key while it is queued. A renewal may reach the shard before or after
    /// the completion, and its reply never decides the outcome.
    pub fn renew_until_stored(&mut self) {
        self.renews_until_stored = true;
    }

    /// The lease of a request that is sent `now`.
    pub(super) fn begin_lease(&self, grant: Grant, now: Millis) -> Lease {
        let retry = RetryLoop::due(self.first_send.plus(self.renewal_interval()));
        Lease {
            grant,
            ends: self.first_send.plus(self.claim.lease),
            capped_at: now.plus(self.claim.terms.max_execution),
            renewal: Some(Renewal { retry, requested_at: now }),
        }
    }

    /// Carries `lease` over to the completion that has just been submitted.
    pub(super) fn keep_lease(&mut self, mut lease: Lease) {
        // Heartbeats end here, because they would add to the queue that delays the completion.
        let renewed_at = lease.ends.minus(self.claim.lease);
        if let Some(renewal) = &mut lease.renewal {
            renewal.retry.postpone(renewed_at.plus(self.renewal_interval()));
        }

        if let Phase::Deciding(deciding) = &mut self.phase
            && self.renews_until_stored
            && lease.may_be_renewed()
        {
            deciding.lease = Some(lease);
        }
    }

    /// Submits a renewal if one is due.
    pub(super) fn keep_renewing(&mut self, now: Millis, actions: &mut Vec<Action>) {
        if self.lease().and_then(|lease| lease.due_at()).is_none_or(|at| at > now) {
            return;
        }

        let number = self.take_number();
        let Some(Lease { grant, renewal: Some(renewal), .. }) = self.lease() else { return };
        renewal.retry.resent(number);
        renewal.requested_at = now;

        let grant = *grant;
        let command =
            Command::Renew { name: self.claim.name.clone(), grant, lease: self.claim.lease };
        actions.push(Action::Submit { number, command });
    }

    /// Handles the reply to a renewal. A rejection stops renewals, but the execution continues
    /// because it may still complete the record.
    pub(super) fn renewal_reply(
        &mut self,
        now: Millis,
        number: u32,
        reply: &Result<CommandOutput, Failure>,
    ) {
        let interval = self.renewal_interval();
        let duration = self.claim.lease;
        let Some(lease) = self.lease() else { return };
        let Some(renewal) = &mut lease.renewal else { return };
        if !renewal.retry.takes(number, now) {
            return;
        }

        match reply.as_ref().map(|decided| &decided.outcome) {
            Ok(Outcome::Renewed { .. }) => {
                lease.ends = lease.ends.max(renewal.requested_at.plus(duration));
                renewal.retry.succeeded(renewal.requested_at.plus(interval));
            }
            Ok(Outcome::Stale { .. }) => lease.renewal = None,
            Ok(_) | Err(_) => renewal.retry.failed(now, interval),
        }
    }

    fn lease(&mut self) -> Option<&mut Lease> {
        match &mut self.phase {
            Phase::Running(running) => Some(&mut running.lease),
            Phase::Deciding(deciding) => deciding.lease.as_mut(),
            _ => None,
        }
    }

    fn renewal_interval(&self) -> Millis {
        let interval = Millis::new(self.claim.lease.get() / RENEWALS_PER_LEASE);
        let has_heartbeat = self.has_heartbeat && !matches!(self.phase, Phase::Deciding(_));
        if has_heartbeat { interval.min(HEARTBEAT) } else { interval }
    }
}
