//! Passes the requests of other processes on to a leader. See [`route`](super::route).

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::timing::deadline_after;
use super::{Forward, Router};
use crate::clock;
use crate::codec::{self, Enveloped};
use crate::error::{Certainty, SubmitError};
use crate::runtime::task;
use crate::timings::POLL_INTERVAL;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

/// How long after its last request a node still counts as somebody's relay.
const IN_USE_FOR: Duration = Duration::from_secs(10);

/// How long a stopping node waits for the responses to requests that it has passed on.
const DRAIN_MAX: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// The requests that a node passes on.
#[derive(Default)]
pub(super) struct Relayed(Mutex<Activity>);

#[derive(Default)]
struct Activity {
    in_flight: usize,
    latest: Option<Instant>,
    is_closed: bool,
}

impl Relayed {
    /// Counts a request, unless the node is about to stop.
    fn admit(&self) -> bool {
        let mut activity = self.lock();
        if !activity.is_closed {
            activity.in_flight += 1;
            activity.latest = Some(clock::now());
        }
        !activity.is_closed
    }

    fn lock(&self) -> MutexGuard<'_, Activity> {
        self.0.lock().expect("no holder panics")
    }
}

/// The body of [`Opcode::Relay`] for a request.
pub(super) fn wrap(opcode: Opcode, body: &[u8]) -> Bytes {
    [&codec::encode(codec::RELAY, &u8::from(opcode)), body].concat().into()
}

/// The request inside [`Opcode::Relay`], if it is one that may be relayed.
pub(crate) fn unwrap(mut body: Bytes) -> Option<(Opcode, Bytes)> {
    let opcode = Opcode::from_wire(codec::decode_prefix(codec::RELAY, &mut body).ok()?)?;
    opcode.is_for_any_leader().then_some((opcode, body))
}

impl Router {
    /// Sends a request to the leader of its group, once and directly. The request is refused only
    /// if the leader cannot have executed it.
    pub(crate) fn serve_relay(
        self: Arc<Self>,
        id: ShardId,
        opcode: Opcode,
        body: Bytes,
        reply: Reply,
    ) {
        if !self.relayed.admit() {
            return reply.refuse();
        }
        task::spawn(async move {
            match self.pass_on(id, opcode, body, &reply).await {
                Ok(response) => reply.send(response),
                Err(error) if error.certainty() == Certainty::Definite => reply.refuse(),
                Err(_) => drop(reply),
            }
            self.relayed.lock().in_flight -= 1;
        });
    }

    /// Finishes the requests that this stopping node has passed on, whose senders could otherwise
    /// not tell whether they took effect. The node must have reported that it is unfit.
    pub(crate) async fn stop_relaying(&self) {
        let latest = {
            let mut activity = self.relayed.lock();
            activity.is_closed = true;
            activity.latest
        };
        if latest.is_none_or(|at| clock::now() > at + IN_USE_FOR) {
            return;
        }

        // Until its senders have polled it, they need a definite refusal.
        tokio::time::sleep(2 * POLL_INTERVAL).await;
        let deadline = clock::now() + DRAIN_MAX;
        while self.relayed.lock().in_flight > 0 && clock::now() < deadline {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    async fn pass_on(
        &self,
        id: ShardId,
        opcode: Opcode,
        body: Bytes,
        reply: &Reply,
    ) -> Result<Bytes, SubmitError> {
        let leader = self.direct_route(id)?.filter(|leader| self.reaches(leader.node));
        let leader = leader.ok_or(SubmitError::NoLeader)?;
        if opcode != Opcode::Submit {
            return self.response_of(&leader, leader.send(opcode, body, reply.time_left())).await;
        }

        let forward = Forward::decode(&body).map_err(|_| SubmitError::NoLeader)?;
        let deadline = deadline_after(forward.timeout_ms);
        let decided = self.submit_to(&leader, &forward.command, forward.qualifier, deadline).await;
        Ok(decided.encode().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_for_a_leader_are_relayed() {
        let relayed = |opcode| unwrap(wrap(opcode, b"body"));
        for opcode in [Opcode::Read, Opcode::ChangeMetadata, Opcode::RenameHeartbeat] {
            assert_eq!(relayed(opcode), Some((opcode, Bytes::from("body"))));
        }
        for opcode in [Opcode::Relay, Opcode::Append, Opcode::SubmitWithTicket, Opcode::Bootstrap] {
            assert_eq!(relayed(opcode), None, "{opcode:?}");
        }
    }
}
