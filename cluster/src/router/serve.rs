//! Serves the commands and reads that other processes forward to a leader.

use bytes::Bytes;
use protocol::{CommandOutput, Outcome};

use super::timing::deadline_after;
use super::{Forward, ForwardRead, Router, read_here, submit_here};
use crate::codec::{self, Enveloped};
use crate::raft::Ticket;
use crate::runtime::task;
use crate::shard::Responder;
use crate::transport::Reply;
use crate::types::{NodeId, ShardId};

impl Router {
    /// Serves a forwarded command. It is never forwarded again.
    pub(crate) fn serve_submit(&self, id: ShardId, body: &[u8], reply: Reply) {
        self.queue_forwarded(id, body, reply, None);
    }

    /// Serves a command from a `follower` that can answer it from its own replica.
    pub(crate) fn serve_ticket(
        &self,
        id: ShardId,
        follower: NodeId,
        mut body: Bytes,
        reply: Reply,
    ) {
        let Ok(number) = codec::decode_prefix(codec::TICKET, &mut body) else {
            return reply.refuse();
        };
        self.queue_forwarded(id, &body, reply, Some(Ticket { follower, number }));
    }

    fn queue_forwarded(&self, id: ShardId, body: &[u8], reply: Reply, ticket: Option<Ticket>) {
        // A node that has no replica of the shard does not lead it.
        let Some(shard) = self.shard(id) else { return reply.refuse() };
        let Ok(forward) = Forward::decode(body) else {
            tracing::warn!(shard = id.0, "forwarded command is unreadable");
            return reply.refuse();
        };
        let deadline = deadline_after(forward.timeout_ms);
        let ticket = ticket.filter(|_| shard.replica().may_delegate(&forward.command));
        let respond = Responder::Peer { reply, ticket };
        shard.submit(forward.command.into_owned(), forward.qualifier, deadline, respond);
    }

    /// Serves [`Opcode::Renew`](crate::transport::rpc::Opcode::Renew).
    pub(crate) fn serve_renewal(&self, id: ShardId, body: &[u8], reply: Reply) {
        let Some(shard) = self.shard(id) else { return reply.refuse() };
        let Ok(forward) = Forward::decode(body) else { return reply.refuse() };
        let deadline = deadline_after(forward.timeout_ms);
        let renewal = forward.command.into_owned();

        task::spawn(async move {
            let mut decided = submit_here(&shard, renewal, None, deadline).await;
            if let Ok(CommandOutput { outcome: Outcome::Stale { record }, .. }) = &mut decided {
                *record = None;
            }
            reply.send(decided.encode().into());
        });
    }

    /// Serves a read that another process forwarded.
    pub(crate) fn serve_read(&self, id: ShardId, body: &[u8], reply: Reply) {
        let Some(shard) = self.shard(id) else { return reply.refuse() };
        let Ok(forward) = codec::decode::<ForwardRead>(codec::FORWARD_READ, body) else {
            tracing::warn!(shard = id.0, "forwarded read is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let deadline = deadline_after(forward.timeout_ms);
            let found = read_here(&shard, forward.name, deadline).await;
            reply.send(found.encode().into());
        });
    }
}
