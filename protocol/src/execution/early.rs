//! Early responses: the client gets a successful response while its completion commits.

use crate::lease::send_window;
use crate::record::OnUnknown;
use crate::time::Millis;

use super::running::Running;
use super::{Action, ClientResponse, Execution};

/// The lowest status of an error.
const ERROR_MIN: u16 = 400;

/// The progress of an early response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Early {
    /// The response waits for the commit.
    Off,
    /// The response may precede the commit.
    Allowed,
    /// The response preceded the commit.
    Sent,
    /// The response was sent, and the shard then rejected its completion.
    Lost,
}

impl Execution {
    /// Lets a successful response reach the client before it is durable. The execution still
    /// continues until the shard has decided the completion.
    ///
    /// This has no effect unless the record fails closed, so that a lost completion cannot lead to
    /// another execution. A record with a journal resumes, so call this only for a response that
    /// [can be rebuilt](crate::journal::Progress::can_be_rebuilt).
    pub fn allow_early_response(&mut self) {
        if self.claim.terms.on_unknown == OnUnknown::FailClosed {
            self.early = Early::Allowed;
        }
    }

    /// Whether the client has an early response that will never be stored, because the key was
    /// resolved or restored first.
    pub fn has_lost_early_response(&self) -> bool {
        self.early == Early::Lost
    }

    /// Responds right after the completion was submitted, if that is allowed.
    ///
    /// An error always waits. It may leave no trace at the API, so a lookup after a crash would
    /// release a key whose client was told that the request had failed for good.
    pub(super) fn respond_early(
        &mut self,
        now: Millis,
        running: &Running,
        status: u16,
        actions: &mut Vec<Action>,
    ) {
        let margin = self.claim.lease.minus(send_window(self.claim.lease));
        if self.early == Early::Allowed
            && !self.responded
            && status < ERROR_MIN
            // A later attempt runs under the policy of the first one, which allows takeover.
            && running.is_first_attempt()
            // Once the lease has ended, the key may already have another outcome.
            && running.is_leased(now, margin, self.claim.terms.max_execution)
        {
            self.early = Early::Sent;
            self.respond(ClientResponse::Own, actions);
        }
    }

    /// Notes that the shard rejected this execution's decision.
    pub(super) fn note_stale_decision(&mut self) {
        if self.early == Early::Sent {
            self.early = Early::Lost;
        }
    }
}
