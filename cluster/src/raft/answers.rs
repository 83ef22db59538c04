//! Lets a follower answer the commands that it forwards to a distant leader.
//!
//! The leader's answer takes two round trips: one from here, and one to its majority. The entry
//! arrives here after one. A follower treats it as committed, and applies it, if all of this holds:
//!
//! 1. The leader that proposed the entry has [announced](super::announcer) that it synced it.
//! 2. This replica has synced it too, in an append from that leader which Raft accepted.
//! 3. The two are a majority of the voters at that index, and the membership is not joint.
//! 4. This replica is not [sidelined](super::integrity).
//!
//! That is what the leader itself concludes when the acknowledgement reaches it. Every replica
//! decides commands alike, so the answer is the leader's too.

#[cfg(feature = "testing")]
mod injected_bugs;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use protocol::CommandOutput;
use tokio::sync::oneshot;

use super::announcer::Synced;
use super::integrity::Gate;
use super::types::{Applied, LeaderId, LogId, StoredMembership, TypeConfig, Vote};
use super::{Raft, Replica};
use crate::runtime::{random, task};
use crate::types::NodeId;

/// Takes a leader's appends and announcements. Clones share the replica.
#[derive(Clone)]
pub(super) struct Follower {
    pub(super) raft: Raft,
    pub(super) gate: Gate,
    answers: Arc<Answers>,
}

/// The forwarded commands that one replica may answer.
#[derive(Debug, Default)]
pub(super) struct Answers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The next ticket. It starts at random, because a leader may still hold an earlier process's.
    next_ticket: Option<u64>,
    waiters: BTreeMap<u64, Waiter>,
    /// The latest leader whose append succeeded, and the index up to which that is durable.
    synced: Option<(LeaderId, u64)>,
    /// The last entry that [`State::take_shared`] returned.
    shared: Option<LogId>,
}

#[derive(Debug)]
struct Waiter {
    answer: oneshot::Sender<CommandOutput>,
    /// The command's entry and its position in it, once the leader has synced that entry.
    place: Option<(LogId, u32)>,
}

/// An answer that may be sent once its entry's changes are written.
pub(super) type Owed = (oneshot::Sender<CommandOutput>, CommandOutput);

/// A ticket for one command. Dropping it ends the wait.
pub(crate) struct ExpectedAnswer {
    answers: Arc<Answers>,
    gate: Gate,
    ticket: u64,
    answer: oneshot::Receiver<CommandOutput>,
}

impl Replica {
    /// Issues the ticket for a command that is about to be forwarded to the leader.
    pub(crate) fn expect_answer(&self) -> ExpectedAnswer {
        let (answers, gate) = (self.position.answers.clone(), self.gate.clone());
        let (ticket, answer) = answers.issue();
        ExpectedAnswer { answers, gate, ticket, answer }
    }
}

impl ExpectedAnswer {
    pub(crate) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// The command's result. `None`, or no result at all, if only the leader can give it.
    pub(crate) async fn answer(mut self) -> Option<CommandOutput> {
        let decided = (&mut self.answer).await.ok()?;
        self.gate.may_answer().then_some(decided)
    }
}

impl Drop for ExpectedAnswer {
    fn drop(&mut self) {
        self.answers.lock().waiters.remove(&self.ticket);
    }
}

impl Answers {
    fn issue(&self) -> (u64, oneshot::Receiver<CommandOutput>) {
        let (answer, receiver) = oneshot::channel();
        let mut state = self.lock();
        let ticket = state.next_ticket.unwrap_or_else(random::draw);
        state.next_ticket = Some(ticket.wrapping_add(1));
        #[cfg(feature = "testing")]
        let ticket = injected_bugs::ticket(ticket);
        state.waiters.insert(ticket, Waiter { answer, place: None });
        (ticket, receiver)
    }

    /// Records a leader's announcement. Returns an entry that both have now synced.
    fn leader_synced(&self, leader: NodeId, synced: Synced) -> Option<LogId> {
        let log_id =
            Some(LogId::from(synced.log_id)).filter(|it| it.leader_id.node_id == leader.0)?;
        let mut state = self.lock();
        for (ticket, position) in synced.commands {
            if let Some(waiter) = state.waiters.get_mut(&ticket) {
                waiter.place = Some((log_id, position));
            }
        }
        state.take_shared()
    }

    /// Records that an append from `leader` succeeded up to `last`. Returns an entry that both have
    /// now synced.
    fn follower_synced(&self, leader: LeaderId, last: LogId) -> Option<LogId> {
        let mut state = self.lock();
        #[cfg(feature = "testing")]
        injected_bugs::before_syncing(&mut state, leader);
        state.synced = state.synced.max(Some((leader, last.index)));
        state.take_shared()
    }

    /// Takes the waiters for the commands of an entry that has just been applied.
    pub(super) fn take_owed(&self, log_id: LogId, applied: &Applied, owed: &mut Vec<Owed>) {
        let Applied::Decided(outputs) = applied else { return };
        let mut state = self.lock();
        #[cfg(feature = "testing")]
        injected_bugs::before_matching(&mut state, log_id);

        // A later leader may have put another entry at the same index.
        let is_due = |_: &u64, it: &mut Waiter| it.place.is_some_and(|(entry, _)| entry == log_id);
        for (_, Waiter { answer, place }) in state.waiters.extract_if(.., is_due) {
            let output = place.and_then(|(_, position)| outputs.get(position as usize));
            owed.extend(output.map(|output| (answer, output.clone())));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

impl State {
    /// The entries that are known to hold a waiter's command.
    fn announced(&self) -> impl Iterator<Item = LogId> {
        self.waiters.values().filter_map(|waiter| Some(waiter.place?.0))
    }

    /// The last announced entry that this replica has synced for the same leader, if it is new.
    fn take_shared(&mut self) -> Option<LogId> {
        let (leader, index) = self.synced?;
        #[cfg(feature = "testing")]
        let leader = injected_bugs::synced_leader(self, leader);
        let announced = self.announced();
        let shared = announced.filter(|it| it.leader_id == leader && it.index <= index).max()?;

        (Some(shared) > self.shared).then(|| *self.shared.insert(shared))
    }
}

impl Follower {
    pub(super) fn new(raft: Raft, gate: Gate, answers: Arc<Answers>) -> Self {
        Self { raft, gate, answers }
    }

    /// Passes an append to Raft. The first poll puts it into Raft's queue, and the result follows
    /// once the entries are durable.
    pub(super) async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
        let leader = request.vote.leader_id;
        #[cfg(feature = "testing")]
        let _on_return = injected_bugs::around_append(self, &request);

        let result = self.raft.append_entries(request).await;
        if let Ok(Ok(Some(last))) = &result {
            self.commit(self.answers.follower_synced(leader, *last));
        }
        result
    }

    /// Takes a leader's announcement.
    pub(super) fn note_synced(&self, leader: NodeId, synced: Synced) {
        #[cfg(feature = "testing")]
        let synced = injected_bugs::announcement(synced);
        self.commit(self.answers.leader_synced(leader, synced));
    }

    fn commit(&self, shared: Option<LogId>) {
        if let Some(entry) = shared.filter(|_| self.gate.may_answer()) {
            task::spawn(commit_shared(self.raft.clone(), entry));
        }
    }
}

/// Commits an entry that this replica and its leader have both synced, if they are a majority.
async fn commit_shared(raft: Raft, entry: LogId) {
    let (own, leader_id) = (*raft.node_id(), entry.leader_id);
    let is_committed = raft.with_raft_state(move |state| {
        let membership = state.membership_state.effective();
        #[cfg(feature = "testing")]
        let membership = &injected_bugs::membership(membership, entry, own);

        // Under a later vote, the log may have changed, and the membership with it.
        *state.vote_ref() == (Vote { leader_id, committed: true })
            && are_a_majority(membership, entry, own)
    });
    if !is_committed.await.unwrap_or(false) {
        return;
    }

    // openraft takes the commit index of an append even if it rejects its vote. It rejects this
    // vote, which is the leader's from before its election, and so renews no lease.
    let vote = Vote { leader_id, committed: false };
    #[cfg(feature = "testing")]
    let vote = injected_bugs::commit_vote(vote);
    let leader_commit = Some(entry);
    let commit =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit };
    let _ = raft.append_entries(commit).await;
}

/// Whether `follower` and the leader of `entry` are a majority of the voters at that entry.
/// `membership` is the last one in the follower's log.
fn are_a_majority(membership: &StoredMembership, entry: LogId, follower: u64) -> bool {
    let voter_sets = membership.membership().get_joint_config().as_slice();
    let [voters] = voter_sets else { return false };
    let is_in_effect = membership.log_id().is_some_and(|since| since.index <= entry.index);
    let both_vote = voters.contains(&follower) && voters.contains(&entry.leader_id.node_id);

    is_in_effect && both_vote && voters.len() <= 3
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protocol::{Outcome, ShardPosition};

    use super::super::types::Membership;
    use super::*;

    const LEADER: NodeId = NodeId(1);

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: LEADER.0 }, index)
    }

    fn announced(entry: LogId, ticket: u64, position: u32) -> Synced {
        Synced { log_id: entry.into(), commands: vec![(ticket, position)] }
    }

    #[test]
    fn an_entry_is_shared_once_both_have_synced_it_under_the_same_leader() {
        let answers = Answers::default();
        let [(first, _one), (second, _two)] = [answers.issue(), answers.issue()];
        let appended =
            |term, index| answers.follower_synced(entry(term, 0).leader_id, entry(term, index));

        assert_eq!(appended(2, 7), None, "the leader has announced nothing");
        assert_eq!(answers.leader_synced(NodeId(9), announced(entry(2, 7), first, 0)), None);
        assert_eq!(answers.leader_synced(LEADER, announced(entry(1, 7), first, 0)), None);
        assert_eq!(
            answers.leader_synced(LEADER, announced(entry(2, 7), first, 0)),
            Some(entry(2, 7))
        );

        assert_eq!(answers.leader_synced(LEADER, announced(entry(2, 9), second, 0)), None);
        assert_eq!(appended(2, 8), None, "this replica lacks the entry");
        assert_eq!(appended(3, 20), None, "another leader wrote that part of the log");
        assert_eq!(appended(2, 9), None, "the response to an earlier append came late");
    }

    #[test]
    fn a_command_gets_the_output_at_its_position_in_its_own_entry() {
        let answers = Answers::default();
        let (ticket, mut answer) = answers.issue();
        answers.leader_synced(LEADER, announced(entry(2, 7), ticket, 1));
        let output = |outcome| CommandOutput { outcome, basis: ShardPosition::default() };
        let applied = Applied::Decided(vec![output(Outcome::Nothing), output(Outcome::Released)]);

        let mut owed = Vec::new();
        answers.take_owed(entry(3, 7), &applied, &mut owed);
        assert!(owed.is_empty());
        answers.take_owed(entry(2, 7), &applied, &mut owed);
        owed.into_iter().for_each(|(waiter, output)| waiter.send(output).unwrap());
        assert_eq!(answer.try_recv().unwrap().outcome, Outcome::Released);
    }

    #[test]
    fn two_replicas_are_a_majority_only_of_a_plain_membership_of_three_voters_at_most() {
        let are_enough = |voters: &[&[u64]], since| {
            let voters = voters.iter().map(|set| BTreeSet::from_iter(set.iter().copied()));
            let membership = Membership::new(voters.collect(), BTreeSet::from_iter(1..=5)).unwrap();
            are_a_majority(
                &StoredMembership::new(Some(entry(2, since)), membership),
                entry(2, 7),
                2,
            )
        };
        assert!(are_enough(&[&[1, 2, 3]], 7) && are_enough(&[&[1, 2]], 1));
        assert!(!are_enough(&[&[1, 2, 3]], 8), "the membership at the entry is unknown");
        assert!(!are_enough(&[&[1, 3, 4]], 1), "the follower is a learner");
        assert!(!are_enough(&[&[2, 3, 4]], 1), "the leader is being removed");
        assert!(!are_enough(&[&[1, 2, 3], &[1, 2, 4]], 1), "the membership is joint");
        assert!(!are_enough(&[&[1, 2, 3, 4]], 1));
    }
}
