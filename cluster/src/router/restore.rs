//! Takes many restored records to their leader in one message.
//!
//! The message is a [`Chunk`], as in a backup's files. The leader queues an ordinary command for
//! each record, so the log and the rules of a restore are those of single records.

use std::time::Instant;

use protocol::{Command, Outcome, Record, RecordName};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::Router;
use super::timing::time_left;
use crate::clock;
use crate::codec::Enveloped;
use crate::error::SubmitError;
use crate::runtime::task;
use crate::shard::{Responder, ShardHandle, SubmitResult};
use crate::storage::records::Chunk;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

impl Router {
    /// Submits records of one shard, once. The outcome is `Kept` only if it is so for all of them.
    /// Any error is indefinite, because some of the records may have been stored.
    pub(crate) async fn restore(&self, id: ShardId, chunk: &Chunk, until: Instant) -> SubmitResult {
        let Some(remote) = self.route(id)? else {
            let shard = self.shard(id).ok_or(SubmitError::NoLeader)?;
            return restore_here(&shard, chunk.clone(), until).await;
        };

        let mut body = Vec::new();
        chunk.encode_into(&mut body);
        let response = remote.send(Opcode::Restore, body.into(), time_left(until)?);
        let reply = self.response_of(&remote, response).await?;
        SubmitResult::decode(&reply).map_err(|_| SubmitError::Lost)?
    }

    /// Serves [`Opcode::Restore`].
    pub(crate) fn serve_restore(&self, id: ShardId, body: &[u8], reply: Reply) {
        let Some(shard) = self.shard(id) else { return reply.refuse() };
        let Ok(chunk) = Chunk::decode(body) else { return reply.refuse() };
        let until = clock::now() + reply.time_left();

        task::spawn(async move {
            let decided = restore_here(&shard, chunk, until).await;
            reply.send(decided.encode().into());
        });
    }
}

/// Returns the first result that is not `Kept`, or else the last.
async fn restore_here(shard: &ShardHandle, chunk: Chunk, until: Instant) -> SubmitResult {
    let mut responses = Vec::with_capacity(chunk.entries.len());
    for (name, stored) in chunk.entries {
        let record = Box::new(Record::decode(&stored).map_err(|_| SubmitError::Lost)?);
        let command = Command::Restore { name: RecordName::from_bytes(name.into()), record };
        let (sender, response) = oneshot::channel();
        shard.submit(command, None, until, Responder::Local(sender));
        responses.push(response);
    }

    let decided = async {
        let mut last = Err(SubmitError::Lost);
        for response in responses {
            last = response.await.unwrap_or(Err(SubmitError::Lost));
            if !last.as_ref().is_ok_and(|decided| decided.outcome == Outcome::Kept) {
                break;
            }
        }
        last
    };
    timeout_at(until.into(), decided).await.unwrap_or(Err(SubmitError::TimedOut))
}
