//! The driver's part in waiting for a late response: it keeps that wait from costing anybody else.

use cluster::features::LATE_RESPONSES;
use protocol::execution::resend::{Input, Resender};
use protocol::execution::{Event, LISTEN_FOR, Upstream};

use super::{Driver, Job};

impl Job {
    pub(super) fn allow_late_response(&mut self, resender: &mut Resender) {
        if self.listens && self.backend.supports(LATE_RESPONSES) {
            resender.keep_listening(LISTEN_FOR);
            self.upstream.expect_late_response();
        }
    }
}

impl Driver {
    /// Lets new requests and a shutdown end the wait, for as long as the execution listens.
    pub(super) fn track_listening(&mut self) {
        if !self.resender.execution().is_listening() {
            self.overdue = None;
        } else if self.overdue.is_none() {
            // Each wait keeps a connection, and new requests need the other half.
            let waits_max = self.job.upstream.connections_max() / 2;
            self.overdue = Some(self.in_flight.wait_overdue(waits_max));
            self.job.reservation = None;
            // An API that hangs must not get new keys until the first wait has ended.
            self.job.upstream.note_timeout();
        }
    }

    pub(super) fn stop_listening(&mut self) -> Input {
        self.overdue = None;
        self.close_upstream();
        Input::Attempt(Event::Upstream(Upstream::Broken))
    }
}
