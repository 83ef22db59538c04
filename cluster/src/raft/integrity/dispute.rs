//! Decides by majority between replicas that applied the same log with different results.
//!
//! Suppose that node 3 has silently lost a record. A retry of that key enters the log. Node 1 finds
//! the record and grants nothing, but node 3 grants the key again, so their checksums differ. One
//! of the two has damaged records, and neither knows which. That is a *dispute*:
//!
//! 1. Both replicas stop serving clients and sending snapshots, even after a restart, and they
//!    exchange no Raft requests with each other. Their logs are intact, so both keep replicating
//!    with the remaining replicas. If node 2 lags, it can therefore catch up, and it applies the
//!    entries to its own records.
//! 2. A replica serves again once a majority of the voters, itself included, has had the same state
//!    as it, at or after the index of the difference. Here node 2 confirms node 1. Node 3 ends up
//!    different from all other replicas, and `node::rebuild` rebuilds it.
//!
//! Two states can be compared only at the same log index. A report carries only its sender's latest
//! checksum, so the replica that is behind has nothing to compare that with. The replica that is
//! ahead makes the comparison from its history, and sends the result as a [`Verdict`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// The result of comparing two replicas that have the same log up to `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verdict {
    pub(super) index: u64,
    /// Whether the two replicas had the same state after the entry at `index`.
    pub(super) agrees: bool,
}

/// A difference from `peer` at the log position `index`, which no majority has decided in this
/// replica's favour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Dispute {
    index: u64,
    pub(super) peer: NodeId,
}

/// How one replica compares with each other replica of its group.
#[derive(Debug, Default)]
pub(super) struct Verdicts(BTreeMap<NodeId, Verdict>);

impl Verdicts {
    pub(super) fn of(&self, peer: NodeId) -> Option<Verdict> {
        self.0.get(&peer).copied()
    }

    /// Records a comparison with `peer`. Keeps the latest agreement, or else the earliest
    /// difference since that agreement. Later reports of the same difference thus do not move the
    /// index that a majority must confirm.
    pub(super) fn add(&mut self, peer: NodeId, new: Verdict) {
        let known = self.0.entry(peer).or_insert(new);
        let supersedes = match (new.agrees, known.agrees) {
            (true, _) => new.index > known.index,
            (false, true) => new.index >= known.index,
            (false, false) => new.index < known.index,
        };
        if supersedes {
            *known = new;
        }
    }

    /// Forgets the comparison with `peer`, because one of the two replicas has been emptied.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    /// The dispute that keeps the replica on node `own` from serving, if there is one.
    ///
    /// It is the latest of the known differences and the `previous` dispute, which may have been
    /// stored before a restart. It ends once a majority of each of the `voter_sets` confirms this
    /// replica's state. There are two sets during a membership change.
    pub(super) fn dispute(
        &self,
        previous: Option<Dispute>,
        own: NodeId,
        voter_sets: &[Vec<NodeId>],
    ) -> Option<Dispute> {
        let differences = self.0.iter().filter(|(_, verdict)| !verdict.agrees);
        let disputes = differences.map(|(peer, it)| Dispute { index: it.index, peer: *peer });
        let dispute = disputes.chain(previous).max()?;
        let confirms = |voter: &&NodeId| {
            **voter == own
                || self.of(**voter).is_some_and(|it| it.agrees && it.index >= dispute.index)
        };
        let has_majority =
            |voters: &Vec<NodeId>| voters.iter().filter(confirms).count() > voters.len() / 2;
        (voter_sets.is_empty() || !voter_sets.iter().all(has_majority)).then_some(dispute)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peer that node 1 is in dispute with, given verdicts as (peer, index, agrees).
    fn disputed(voters: u64, verdicts: &[(u64, u64, bool)]) -> Option<u64> {
        let (mut known, mut dispute) = (Verdicts::default(), None);
        for &(peer, index, agrees) in verdicts {
            known.add(NodeId(peer), Verdict { index, agrees });
            dispute = known.dispute(dispute, NodeId(1), &[(1..=voters).map(NodeId).collect()]);
        }
        dispute.map(|dispute| dispute.peer.0)
    }

    #[test]
    fn only_an_agreement_since_the_difference_ends_a_dispute() {
        assert_eq!(disputed(3, &[(2, 9, true)]), None);
        assert_eq!(disputed(3, &[(2, 9, true), (3, 10, false)]), Some(3));
        assert_eq!(disputed(3, &[(3, 10, false), (2, 10, true)]), None);
        assert_eq!(disputed(3, &[(2, 11, true), (3, 10, false)]), None);
    }

    #[test]
    fn later_reports_of_a_decided_difference_change_nothing() {
        assert_eq!(disputed(3, &[(3, 10, false), (2, 10, true), (3, 15, false)]), None);
    }

    #[test]
    fn replica_without_a_majority_stays_in_dispute() {
        assert_eq!(disputed(3, &[(2, 9, true), (3, 10, false), (2, 10, false)]), Some(3));
        assert_eq!(disputed(3, &[(3, 10, false), (2, 10, true), (2, 12, false)]), Some(2));
        assert_eq!(disputed(5, &[(3, 10, false), (2, 10, true)]), Some(3));
        assert_eq!(disputed(3, &[(3, 10, false), (4, 10, true)]), Some(3), "4 is a learner");
    }

    #[test]
    fn stored_dispute_outlasts_the_verdicts() {
        let stored = Some(Dispute { index: 10, peer: NodeId(3) });
        let voters = [[1, 2, 3].map(NodeId).to_vec()];
        assert_eq!(Verdicts::default().dispute(stored, NodeId(1), &voters), stored);
    }
}
