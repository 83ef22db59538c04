//! Brings a rolled-back replica back into its Raft group.
//!
//! Suppose that node 2 starts from an old snapshot, and has forgotten that it voted in term 8. If
//! it simply followed the first leader that called, it could give a quorum to the deposed leader of
//! term 7. So it rejoins in three stages:
//!
//! 1. The replica refuses every Raft request, because it may have forgotten a vote.
//! 2. It waits for a leader that a quorum has confirmed since the refusals began. That quorum
//!    cannot include this replica, and it overlaps every quorum that this replica was ever part of.
//!    The leader therefore has all committed entries.
//! 3. The replica follows that leader or a later one. It votes again once it has applied its
//!    *target*, which is the end of the leader's log in stage 2. The leader's commit index would
//!    not be enough: the leader may still count an acknowledgement that this replica has forgotten,
//!    for an entry that was not yet committed.
//!
//! The leader needs no code for this procedure, so it may run an older release.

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

    /// Requests the end of `leader`'s log, and makes that this replica's target. A quorum must have
    /// confirmed the leader at `confirmed_at` or later.
    ///
    /// Does nothing if the request fails, or if the response does not show the same leadership.
    pub(crate) async fn catch_up_from(
        &self,
        leader: Leadership,
        confirmed_at: Instant,
        transport: &dyn Transport,
    ) {
        // A pre-vote for term 0 changes nothing on the leader, and the leader's rejection carries
        // the end of its log.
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
            // Read the shard count after `applied`, so that it includes every shard that the
            // metadata had at that entry. Those shards must be sidelined before the metadata
            // replica rejoins.
            let count = meta.borrow().shards.len() as u16;
            self.gate.add_shards(count);
        }
        self.gate.release(applied);
    }
}
