//! Bugs that tests can inject into a follower's answers. Without its bug, a hook changes nothing.

use std::collections::BTreeSet;

use openraft::raft::AppendEntriesRequest;

use super::{Follower, State};
use crate::raft::announcer::Synced;
use crate::raft::types::{LeaderId, LogId, Membership, StoredMembership, TypeConfig, Vote};
use crate::runtime::failpoint::{Bug, is_planted};

/// Gives every command the same ticket.
pub(super) fn ticket(ticket: u64) -> u64 {
    if is_planted(Bug::TicketsAreEqual) { 0 } else { ticket }
}

/// Puts every command at the start of its entry.
pub(super) fn announcement(mut synced: Synced) -> Synced {
    if is_planted(Bug::PositionIgnored) {
        for (_, position) in &mut synced.commands {
            *position = 0;
        }
    }
    synced
}

/// Credits `leader` with what was synced for its predecessors.
pub(super) fn before_syncing(state: &mut State, leader: LeaderId) {
    if is_planted(Bug::AnswersAcrossTerms) {
        state.synced = state.synced.map(|(_, index)| (leader, index));
    }
}

/// Credits the latest announcer with what was synced for `leader`.
pub(super) fn synced_leader(state: &State, leader: LeaderId) -> LeaderId {
    match state.announced().max() {
        Some(entry) if is_planted(Bug::AnswersAcrossTerms) => entry.leader_id,
        _ => leader,
    }
}

/// Lets the `applied` entry pass for any that was announced at its index.
pub(super) fn before_matching(state: &mut State, applied: LogId) {
    if is_planted(Bug::MatchedByIndex) {
        let places = state.waiters.values_mut().filter_map(|waiter| waiter.place.as_mut());
        places.for_each(|(entry, _)| entry.leader_id = applied.leader_id);
    }
}

/// An append that counts as synced once this is dropped, whatever Raft has made of it.
pub(super) struct AssumedSync<'a> {
    follower: &'a Follower,
    leader: LeaderId,
    last: LogId,
}

impl Drop for AssumedSync<'_> {
    fn drop(&mut self) {
        self.follower.commit(self.follower.answers.follower_synced(self.leader, self.last));
    }
}

/// Counts an append as synced at once, or when Raft has responded to it.
pub(super) fn around_append<'a>(
    follower: &'a Follower,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Option<AssumedSync<'a>> {
    let last = request.entries.last()?.log_id;
    let assume = || AssumedSync { follower, leader: request.vote.leader_id, last };
    if is_planted(Bug::AnswersBeforeSync) {
        drop(assume());
    }
    is_planted(Bug::RejectedAppendCounts).then(assume)
}

/// Commits with a vote that Raft accepts.
pub(super) fn commit_vote(vote: Vote) -> Vote {
    Vote { committed: vote.committed || is_planted(Bug::AnnouncementRenewsLease), ..vote }
}

/// Takes a learner for a voter, or the new voters of a joint membership for the only ones.
pub(super) fn membership(real: &StoredMembership, entry: LogId, follower: u64) -> StoredMembership {
    let (since, voters) = match real.membership().get_joint_config().as_slice() {
        [_] if is_planted(Bug::AnswersAsLearner) => {
            (Some(entry), BTreeSet::from([entry.leader_id.node_id, follower]))
        }
        [_, new] if is_planted(Bug::AnswersInJointMembership) => (*real.log_id(), new.clone()),
        _ => return real.clone(),
    };
    let membership = Membership::new(vec![voters.clone()], voters).expect("all voters are members");
    StoredMembership::new(since, membership)
}

impl Follower {
    /// The index up to which the clock check is skipped.
    pub(in crate::raft) fn unchecked_index(&self) -> u64 {
        let last = self.answers.lock().announced().max();
        last.filter(|_| is_planted(Bug::AnnouncementSkipsClockCheck)).map_or(0, |last| last.index)
    }
}
