//! Routes shard-wide commands.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::command::ShardCommand;
use protocol::machine::LogEntry;
use protocol::{Batch, Command, CommandOutput, RecordName, ShardPosition, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::timing::{deadline_after, time_left};
use super::{RemoteLeader, Router};
use crate::clock;
use crate::codec::{self, Enveloped};
use crate::error::SubmitError;
use crate::runtime::task;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

/// The timeout per attempt, so that one lost response does not use up the deadline.
const ORDER_TRY: Duration = Duration::from_secs(2);

/// The pause between attempts.
const ORDER_PAUSE: Duration = Duration::from_millis(50);

/// A forwarded shard command.
#[derive(Serialize, Deserialize)]
pub(super) struct ForwardShardCommand {
    order: ShardCommand,
    timeout_ms: u64,
}

pub(crate) type ShardCommandResult = Result<ShardPosition, SubmitError>;

impl Router {
    /// Submits a shard-wide command and returns the shard's position after it.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried, because these commands are idempotent.
    pub(crate) async fn order(
        &self,
        id: ShardId,
        order: ShardCommand,
        until: Instant,
    ) -> ShardCommandResult {
        let attempt = |until| async move {
            self.features.active.check(&order)?;
            let Some(remote) = self.route(id)? else {
                return self.order_here(id, order, until).await;
            };
            self.note_response(&remote, remote.order(order, until).await)
        };
        persist(until, |until| self.retry(id, until, attempt)).await
    }

    pub(super) async fn order_here(
        &self,
        id: ShardId,
        order: ShardCommand,
        until: Instant,
    ) -> ShardCommandResult {
        self.features.active.require_window()?;
        let shard = self.shard(id).ok_or(SubmitError::NoLeader)?;
        if !shard.replica().takes_proposals() {
            return Err(SubmitError::NoLeader);
        }
        // The zero timestamp leaves shard time unchanged. The no-op command returns the position.
        let no_op = Command::Expire { name: RecordName::from_bytes(Vec::new()) };
        let batch = Batch { at: Timestamp::ZERO, order: Some(order), commands: vec![no_op] };
        let (done, applied) = oneshot::channel();
        let body = LogEntry::from(batch).encode().into();
        let response = |decided: Result<Vec<CommandOutput>, SubmitError>| {
            let first = |decided: Vec<CommandOutput>| decided.first().map(|first| first.basis);
            let position = decided.and_then(|decided| first(decided).ok_or(SubmitError::Lost));
            // The caller may have stopped waiting.
            let _ = done.send(position);
        };
        shard.replica().propose(body, Vec::new(), response).await.map_err(|_| SubmitError::Lost)?;
        match tokio::time::timeout_at(until.into(), applied).await {
            Ok(Ok(Ok(position))) => Ok(position),
            Ok(Ok(Err(error))) => Err(error),
            Ok(Err(_)) => Err(SubmitError::Lost),
            Err(_) => Err(SubmitError::TimedOut),
        }
    }

    /// Serves a request forwarded by another process.
    pub(crate) fn serve_shard_command(self: Arc<Self>, id: ShardId, body: &[u8], reply: Reply) {
        let Ok(forward) = codec::decode::<ForwardShardCommand>(codec::FORWARD_SHARD_COMMAND, body)
        else {
            tracing::warn!(shard = id.0, "forwarded shard command is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let until = deadline_after(forward.timeout_ms);
            let ordered = self.order_here(id, forward.order, until).await;
            reply.send(codec::encode(codec::SHARD_COMMAND_RESPONSE, &ordered).into());
        });
    }
}

/// Retries a shard command until the deadline, even after indefinite errors: it is idempotent.
pub(crate) async fn persist<T, F>(
    until: Instant,
    attempt: impl Fn(Instant) -> F,
) -> Result<T, SubmitError>
where
    F: Future<Output = Result<T, SubmitError>>,
{
    loop {
        let soon = until.min(clock::now() + ORDER_TRY);
        match attempt(soon).await {
            Err(error) if !error.is_lasting() && clock::now() + ORDER_PAUSE < until => {
                tokio::time::sleep(ORDER_PAUSE).await;
            }
            responded => return responded,
        }
    }
}

impl RemoteLeader<'_> {
    /// Forwards a shard command.
    pub(crate) async fn order(&self, order: ShardCommand, until: Instant) -> ShardCommandResult {
        let timeout = time_left(until)?;
        let forward = ForwardShardCommand { order, timeout_ms: timeout.as_millis() as u64 };
        let reply = self
            .call::<_, { codec::FORWARD_SHARD_COMMAND }>(Opcode::ShardCommand, &forward, timeout)
            .await?;
        codec::decode::<ShardCommandResult>(codec::SHARD_COMMAND_RESPONSE, &reply)
            .map_err(|_| SubmitError::Lost)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shard_command_with_a_lost_response_is_retried_until_the_deadline() {
        let given = std::cell::Cell::new(0);
        let attempt = |lost: u32| {
            let given = &given;
            move |_| {
                given.set(given.get() + 1);
                let response = if given.get() <= lost { Err(SubmitError::Lost) } else { Ok(at(1)) };
                std::future::ready(response)
            }
        };
        let until = || clock::now() + Duration::from_secs(1);
        assert_eq!(persist(until(), attempt(2)).await, Ok(at(1)));
        assert_eq!(given.get(), 3);
        assert_eq!(persist(clock::now(), attempt(9)).await, Err(SubmitError::Lost));
    }

    fn at(epoch: u8) -> ShardPosition {
        ShardPosition { epoch, ..ShardPosition::default() }
    }
}
