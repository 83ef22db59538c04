//! Leader and quorum state derived from Raft metrics.

use std::time::Duration;

use openraft::{Instant, RaftMetrics};

use super::types::TypeConfig;

/// The time since a quorum last acknowledged this leader, or `None` if none ever has.
pub(super) fn silence(metrics: &RaftMetrics<TypeConfig>) -> Option<Duration> {
    // Every request comes here, and `voter_ids` would build a set.
    let mut voters = metrics.membership_config.membership().get_joint_config().iter().flatten();
    let alone = voters.all(|voter| *voter == metrics.id);
    if metrics.state.is_leader() && alone {
        // A sole voter is its own quorum, but Raft does not update the metric while idle.
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|acked| acked.elapsed())
}

/// Whether the leader has applied an entry that it proposed. Comparing terms is not enough, because
/// the same term may have had an earlier leader.
pub(super) fn has_applied_own_entry(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let applied = metrics.last_applied.as_ref().map(|log_id| log_id.committed_leader_id());
    applied == Some(&metrics.vote.leader_id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use openraft::ServerState;
    use openraft::alias::InstantOf;
    use openraft::metrics::SerdeInstant;

    use super::super::types::{Membership, StoredMembership};
    use super::*;

    /// The metrics of a leader whose last quorum contact was `ack_age` ago.
    fn leader_of(voters: &[u64], ack_age: Duration) -> RaftMetrics<TypeConfig> {
        let mut metrics = RaftMetrics::new_initial(1);
        let voters = BTreeSet::from_iter(voters.iter().copied());
        let membership = Membership::new(vec![voters.clone()], voters).unwrap();
        metrics.membership_config = Arc::new(StoredMembership::new(None, membership));
        metrics.state = ServerState::Leader;
        let now = InstantOf::<TypeConfig>::now();
        metrics.last_quorum_acked = Some(SerdeInstant::new(now - ack_age));
        metrics
    }

    #[test]
    fn single_node_cluster_keeps_its_quorum_while_idle() {
        let long = Duration::from_secs(3600);
        assert_eq!(silence(&leader_of(&[1], long)), Some(Duration::ZERO));
        assert!(silence(&leader_of(&[1, 2, 3], long)) >= Some(long));
        let mut follower = leader_of(&[1], long);
        follower.state = ServerState::Follower;
        follower.last_quorum_acked = None;
        assert_eq!(silence(&follower), None);
    }
}
