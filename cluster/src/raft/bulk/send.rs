//! Sends bulk requests through a peer's window.

use std::future::ready;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};
use futures_util::stream::{BoxStream, unfold};
use futures_util::{FutureExt, StreamExt};
use openraft::errors::RPCError;

use super::pieces::PieceHead;
use crate::raft::network::{AppendRange, DATA_TIMEOUT, PeerReplica};
use crate::raft::pipeline::{Reply, Request};
use crate::raft::types::{Entry, LogId, TypeConfig};
use crate::raft::wire;
use crate::runtime::{random, task};
use crate::transport::rpc::Opcode;

/// Smaller appends are never bulk. A follower that keeps up often gets committed entries too.
const BULK_BYTES_MIN: usize = 16 << 10;

/// Whether an append only lets its follower catch up, and is large enough to delay others.
pub(in crate::raft) fn is_bulk(request: &Request) -> bool {
    let is_committed = |entry: &Entry| Some(entry.log_id) <= request.leader_commit;
    request.entries.first().is_some_and(is_committed)
        && prefix(&request.entries, usize::MAX).1 >= BULK_BYTES_MIN
}

/// Sends an append in parts, and yields the future reply of each part once it is on its way. If
/// the append `is_guess`, its entries are sent only if the follower lacks them and can take them.
pub(in crate::raft) fn send_in_parts(
    peer: PeerReplica,
    request: Request,
    is_guess: bool,
) -> BoxStream<'static, BoxFuture<'static, Reply>> {
    let next_part = |state: Option<(PeerReplica, Request, bool)>| async move {
        let (peer, mut rest, is_guess) = state?;
        if is_guess && let Some(reply) = reply_without_entries(&peer, &rest).await {
            return Some((ready(reply).boxed(), None));
        }

        let (count, _) = prefix(&rest.entries, peer.window.part_bytes());
        let entries = rest.entries.drain(..count).collect();
        let part = Request { entries, ..rest };
        let range = AppendRange::of(&part);
        rest.prev_log_id = range.last;

        let response = peer.send_paced(Opcode::StreamAppend, wire::encode_append(&part)).await;
        let reply = async move { range.result(&response.await?) }.boxed();
        Some((reply, (!rest.entries.is_empty()).then_some((peer, rest, false))))
    };
    unfold(Some((peer, request, is_guess)), next_part).boxed()
}

/// The reply to an append, if it does not depend on the entries. openraft searches for the end of
/// a follower's log with full appends, most of which that follower rejects or has already.
async fn reply_without_entries(peer: &PeerReplica, request: &Request) -> Option<Reply> {
    let has = |prev_log_id: Option<LogId>| {
        let probe = Request { prev_log_id, entries: Vec::new(), ..*request };
        let response = peer.call(Opcode::StreamAppend, wire::encode_append(&probe), DATA_TIMEOUT);
        async move { AppendRange::of(&probe).result(&response.await?) }
    };

    let range = AppendRange::of(request);
    match join(has(range.previous), has(range.last)).await {
        (Ok(Ok(_)), all @ Ok(Ok(_))) => Some(all),
        (Ok(Ok(_)), _) => None,
        (failure, _) => Some(failure),
    }
}

/// The number and size of the first `entries` that fit into `bytes_max`; at least one.
fn prefix(entries: &[Entry], bytes_max: usize) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for size in entries.iter().map(|entry| wire::batch_of(entry).len()) {
        if count > 0 && bytes + size > bytes_max {
            break;
        }
        (count, bytes) = (count + 1, bytes + size);
    }
    (count, bytes)
}

impl PeerReplica {
    /// Sends a request as its window has space, and returns its future response.
    pub(in crate::raft) async fn send_paced(
        &self,
        opcode: Opcode,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RPCError<TypeConfig>>> {
        if self.window.needs_pieces(body.len()) {
            return self.send_in_pieces(opcode, body).await;
        }

        let permit = self.window.clone().reserve(body.len()).await;
        let response = self.call(opcode, body, DATA_TIMEOUT);
        async move { response.await.inspect(|_| permit.delivered()) }.boxed()
    }

    async fn send_in_pieces(
        &self,
        opcode: Opcode,
        mut rest: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RPCError<TypeConfig>>> {
        let mut head = PieceHead { request: random::draw(), offset: 0, completes: None };
        loop {
            let piece = rest.split_to(self.window.part_bytes().min(rest.len()));
            head.completes = rest.is_empty().then(|| opcode.into());
            let permit = self.window.clone().reserve(piece.len()).await;
            let response = self.call_as(opcode, Opcode::Piece, head.with(&piece), DATA_TIMEOUT);

            // The response to the last piece waits for the disk, and so says little of the link.
            if rest.is_empty() {
                drop(permit);
                return response.boxed();
            }
            // If this piece is lost, the peer refuses the last one.
            task::spawn(async move { drop(response.await.inspect(|_| permit.delivered())) });
            head.offset += piece.len() as u64;
        }
    }
}
