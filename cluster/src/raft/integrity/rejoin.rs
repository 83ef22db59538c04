//! Brings a rolled-back replica back into its group.
//!
//! 1. The replica refuses every Raft request. It may have forgotten a vote, and acknowledging a
//!    deposed leader would give that leader a quorum.
//! 2. A leader shows that a quorum has confirmed it since then. That quorum excludes this replica
//!    and overlaps every quorum that it was ever part of, so the leader has all committed entries.
//! 3. The replica follows that leader or a later one. It votes again once it has applied the
//!    leader's whole log as of step 2: the leader may still count a forgotten acknowledgement for
//!    an entry that was not yet committed.
//!
//! The leader needs no support for this, so it may run an older release.

use std::time::Instant;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;

use super::Fault;
use crate::raft::network::APPEND_TIMEOUT;
use crate::raft::types::{LeaderId, LogId, Vote};
use crate::raft::{Leadership, Replica, wire};
use crate::transport::rpc::Opcode;
use crate::transport::{Request, Transport};

impl Replica {
    /// Whether this replica was rolled back and has no leader to catch up from yet.
    pub(crate) fn needs_leader(&self) -> bool {
        self.fault() == Some(Fault::RolledBack) && self.gate.target().is_none()
    }

    /// Starts catching up from `leader`, which a quorum confirmed at `confirmed_at` or later.
    pub(crate) async fn catch_up_from(
        &self,
        leader: Leadership,
        confirmed_at: Instant,
        transport: &dyn Transport,
    ) {
        // A pre-vote for term 0 changes nothing, and its rejection carries the end of the log.
        let leader_id = LeaderId { term: leader.term, node_id: leader.node.0 };
        let probe = VoteRequest::new(Vote::new(0, 0), Some(LogId::new(leader_id, u64::MAX)));
        let body = wire::encode_vote_request(&probe);
        let request = Request { kind: Opcode::PreVote.into(), shard: self.shard, body };
        if let Ok(reply) = transport.call(leader.node, request, APPEND_TIMEOUT).await
            && let Ok(reply) = wire::decode_vote_reply(&reply)
            && reply.vote == (Vote { leader_id, committed: true })
            && let Some(end) = reply.last_log_id.filter(|end| end.leader_id == leader_id)
        {
            self.gate.set_target(end, confirmed_at);
        }
    }

    /// Lets a rolled-back replica vote and serve again if it has caught up.
    pub(crate) fn rejoin_if_caught_up(&self) {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        if let Some(meta) = &self.meta {
            // After `applied`, so that it has every shard that the metadata had by then.
            let count = meta.borrow().shards.len() as u16;
            self.gate.add_shards(count);
        }
        self.gate.release(applied);
    }
}
