//! Forwards requests to remote shard leaders, and retries them.

use std::borrow::Cow;
use std::future::{Future, pending};
use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use protocol::naming::Qualifier;
use protocol::{Command, CommandOutput, Outcome, RecordName};
use rand::RngExt;
use serde::Serialize;

use super::discovery::SUSPECT_AFTER;
use super::timing::time_left;
use super::{Forward, ForwardRead, ReadResult, Router, relay};
use crate::clock;
use crate::codec::{self, Enveloped};
use crate::error::{Certainty, SubmitError};
use crate::runtime::random;
use crate::shard::{SubmitResult, TransferError};
use crate::timings::AGE_MAX;
use crate::transport::rpc::Opcode;
use crate::transport::{CallError, Lane, Request, Transport};
use crate::types::{NodeId, ShardId};

/// How long to wait for a new leader before retrying the old one. Longer than a cross-region round
/// trip, so that few requests are in flight to the old leader when it changes.
const LEADER_PAUSE_MS: (u64, u64) = (100, 200);

/// The retry pause while a clock is not trusted.
const CLOCK_PAUSE_MS: (u64, u64) = (10, 50);

/// How long to wait for a response after a leader change. An election takes at least a round trip,
/// so the old leader's responses arrive by about the same time.
const LEADER_CHANGE_GRACE: Duration = Duration::from_millis(100);

/// Slightly longer than the leader's own transfer timeouts combined.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The leader of a shard, on another node.
#[derive(Clone, Copy)]
pub(crate) struct RemoteLeader<'a> {
    pub(crate) transport: &'a dyn Transport,
    /// The node that requests are sent to.
    pub(crate) node: NodeId,
    pub(crate) shard: ShardId,
    /// Whether `node` only passes requests on to the leader.
    pub(crate) is_relay: bool,
    pub(crate) lane: Lane,
}

impl RemoteLeader<'_> {
    /// Forwards a command. With a `ticket`, the leader also reports where it is in the log.
    pub(crate) async fn submit(
        &self,
        command: &Command,
        qualifier: Option<Qualifier>,
        ticket: Option<u64>,
        deadline: Instant,
    ) -> SubmitResult {
        let timeout = time_left(deadline)?;
        let timeout_ms = timeout.as_millis() as u64;
        let forward = Forward { command: Cow::Borrowed(command), qualifier, timeout_ms };
        let (opcode, body) = match ticket {
            None => (Opcode::Submit, forward.encode()),
            Some(ticket) => {
                let mut body = codec::encode(codec::TICKET, &ticket);
                forward.encode_into(&mut body);
                (Opcode::SubmitWithTicket, body)
            }
        };

        // A lease must not end because other responses are queued.
        let lane = if matches!(command, Command::Renew { .. }) { Lane::Control } else { self.lane };
        let reply = Self { lane, ..*self }.send(opcode, body.into(), timeout).await?;
        SubmitResult::decode(&reply).map_err(|_| SubmitError::Lost)?
    }

    /// Forwards a renewal as [`Opcode::Renew`].
    pub(super) async fn renew(&self, renewal: &Command, deadline: Instant) -> SubmitResult {
        let timeout = time_left(deadline)?;
        let timeout_ms = timeout.as_millis() as u64;
        let forward = Forward { command: Cow::Borrowed(renewal), qualifier: None, timeout_ms };

        let reply = self.send(Opcode::Renew, forward.encode().into(), timeout).await?;
        SubmitResult::decode(&reply).map_err(|_| SubmitError::Lost)?
    }

    /// Reads a record through the log.
    pub(crate) async fn read(&self, name: &RecordName, deadline: Instant) -> ReadResult {
        let timeout = time_left(deadline)?;
        let forward = ForwardRead { name: name.clone(), timeout_ms: timeout.as_millis() as u64 };
        let reply =
            self.call::<_, { codec::FORWARD_READ }>(Opcode::Read, &forward, timeout).await?;
        ReadResult::decode(&reply).map_err(|_| SubmitError::Lost)?
    }

    /// Requests a leadership transfer.
    pub(crate) async fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        let called = self
            .call::<_, { codec::TRANSFER_LEADER }>(Opcode::TransferLeader, &to, TRANSFER_TIMEOUT)
            .await;
        let reply = called.map_err(|error| match error.certainty() {
            Certainty::Definite => TransferError::NotLeader,
            Certainty::Indefinite => TransferError::NotElected,
        })?;
        codec::decode(codec::TRANSFER_LEADER_RESPONSE, &reply)
            .map_err(|_| TransferError::NotElected)?
    }

    pub(crate) async fn call<T: Serialize, const FORMAT: u8>(
        &self,
        opcode: Opcode,
        request: &T,
        timeout: Duration,
    ) -> Result<Bytes, SubmitError> {
        self.send(opcode, codec::encode(FORMAT, request).into(), timeout).await
    }

    pub(crate) async fn send(
        &self,
        opcode: Opcode,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, SubmitError> {
        let lane = if opcode.lane() == Lane::Control { Lane::Control } else { self.lane };
        let (opcode, body) = match self.is_relay {
            true => (Opcode::Relay, relay::wrap(opcode, &body)),
            false => (opcode, body),
        };
        let request = Request { kind: opcode.into(), shard: self.shard, body };
        let reply = self.transport.call_in(lane, self.node, request, timeout).await;
        reply.map_err(|error| match error {
            CallError::NotSent | CallError::Refused => SubmitError::NoLeader,
            CallError::Full => SubmitError::Overloaded,
            CallError::Expired => SubmitError::Expired,
            CallError::TimedOut => SubmitError::TimedOut,
            CallError::Lost => SubmitError::Lost,
        })
    }
}

impl Router {
    /// Waits for the `response` of `remote`, unless it is clear that none will come.
    pub(super) async fn response_of<T>(
        &self,
        remote: &RemoteLeader<'_>,
        response: impl Future<Output = Result<T, SubmitError>>,
    ) -> Result<T, SubmitError> {
        let is_replaced = async {
            match remote.is_relay {
                // The relay watches the leader.
                true => pending().await,
                false => self.leader_changed(remote.shard, Some(remote.node), SUSPECT_AFTER).await,
            }
        };
        let is_cut_off = async {
            // Within a region, silence usually means a busy node, which still responds.
            match remote.is_relay || self.links.is_distant(remote.node) {
                true => Box::pin(self.falls_silent(remote.node)).await,
                false => pending().await,
            }
        };
        let is_lost = pin!(async {
            tokio::select! {
                biased;
                () = is_replaced => {}
                () = is_cut_off => {}
            }
        });
        self.note_response(remote, unless_lost(response, is_lost).await)
    }

    /// Retries transient definite errors until `deadline`, immediately if the leader changes.
    pub(crate) async fn retry<T, F>(
        &self,
        id: ShardId,
        deadline: Instant,
        attempt: impl Fn(Instant) -> F,
    ) -> Result<T, SubmitError>
    where
        F: Future<Output = Result<T, SubmitError>>,
    {
        let request = || self.leader(id);
        retry(deadline, attempt, request, |request| {
            self.leader_changed(id, request, Duration::ZERO)
        })
        .await
    }
}

/// See [`Router::retry`]. `leader` returns an attempt's target, and `leader_changed` waits for a
/// different one.
pub(super) async fn retry<T, F, G>(
    deadline: Instant,
    attempt: impl Fn(Instant) -> F,
    leader: impl Fn() -> Option<NodeId>,
    leader_changed: impl Fn(Option<NodeId>) -> G,
) -> Result<T, SubmitError>
where
    F: Future<Output = Result<T, SubmitError>>,
    G: Future<Output = ()>,
{
    loop {
        let request = leader();
        let error = match attempt(deadline).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let definite = error.certainty() == Certainty::Definite;
        let (least, most) = match error {
            SubmitError::NoLeader if definite => LEADER_PAUSE_MS,
            SubmitError::ClockNotTrusted if definite => CLOCK_PAUSE_MS,
            _ => return Err(error),
        };
        let pause = Duration::from_millis(random::rng().random_range(least..most));
        let until = deadline.min(clock::now() + pause);
        let waited = tokio::time::timeout_at(until.into(), leader_changed(request)).await;
        if waited.is_err() && until == deadline {
            return Err(error);
        }
    }
}

/// Returns the response, or `Lost` shortly after `is_lost` resolves: a leader that was cut off
/// would be waited for in vain.
async fn unless_lost<T>(
    response: impl Future<Output = Result<T, SubmitError>>,
    is_lost: impl Future<Output = ()>,
) -> Result<T, SubmitError> {
    let given_up = async {
        is_lost.await;
        tokio::time::sleep(LEADER_CHANGE_GRACE).await;
    };
    tokio::select! {
        biased;
        response = response => response,
        () = given_up => Err(SubmitError::Lost),
    }
}

/// Converts naming mismatch and restore outcomes, which change nothing, into definite errors.
pub(crate) fn under_one_policy(decided: CommandOutput) -> SubmitResult {
    match decided.outcome {
        Outcome::OtherNaming { .. } => Err(SubmitError::ConfigMismatch),
        Outcome::Restoring => Err(SubmitError::Restoring),
        _ => Ok(decided),
    }
}

/// After a record is forgotten, waits until no lagging replica can replay it.
pub(crate) async fn wait_until_visible(decided: &CommandOutput) {
    if matches!(decided.outcome, Outcome::Forgotten { .. }) {
        tokio::time::sleep(AGE_MAX).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refused_command_goes_to_the_next_leader_as_soon_as_there_is_one() {
        let begun = tokio::time::Instant::now();
        let after = |ms| tokio::time::sleep(Duration::from_millis(ms));
        let leads = |ms| NodeId(if begun.elapsed() < Duration::from_millis(ms) { 1 } else { 2 });
        let tried = |until, change_ms| {
            let attempt = move |_| {
                let leader = leads(change_ms);
                ready(if leader == NodeId(2) { Ok(7) } else { Err(SubmitError::NoLeader) })
            };
            let leader_changed = move |request| async move {
                assert_eq!(request, Some(NodeId(1)));
                after(change_ms).await;
            };
            retry(until, attempt, move || Some(leads(change_ms)), leader_changed)
        };
        let second = clock::now() + Duration::from_secs(1);
        assert_eq!(tried(second, 30).await, Ok(7));
        assert_eq!(begun.elapsed(), Duration::from_millis(30));
        assert_eq!(tried(second, 5000).await, Err(SubmitError::NoLeader));
        assert_eq!(begun.elapsed(), Duration::from_secs(1), "there was time until then");
        let lost = |_| ready(Err::<(), _>(SubmitError::Lost));
        let waits = |_| async { panic!("what was lost may have been done") };
        assert_eq!(retry(second, lost, || None, waits).await, Err(SubmitError::Lost));
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_replaced_leader_is_cut_short() {
        let begun = tokio::time::Instant::now();
        let after = |ms| tokio::time::sleep(Duration::from_millis(ms));
        let response = async {
            after(590).await;
            Ok(7)
        };
        assert_eq!(unless_lost(response, after(500)).await, Ok(7));
        let never = pending::<Result<(), SubmitError>>();
        assert_eq!(unless_lost(never, after(500)).await, Err(SubmitError::Lost));
        assert_eq!(begun.elapsed(), Duration::from_millis(590 + 600));
        assert_eq!(unless_lost(ready(Ok(8)), ready(())).await, Ok(8));
    }
}
