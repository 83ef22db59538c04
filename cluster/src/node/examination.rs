//! Deals with the reports of processes whose serial numbers do not count: second processes of a
//! node, outdated ones, and rolled-back ones on probation.
//!
//! Such a process may run any release. All of them sideline their data directory when a report
//! shows a number that they have not issued, so that is how this node stops them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::witness::{self, replicas};
use crate::clock;
use crate::raft::{ForkCheck, Integrity, IntegrityReport};
use crate::router::Router;
use crate::runtime::task;
use crate::timings::AGE_MAX;
use crate::transport::{Caller, Reply, SuspectId};
use crate::types::{NodeId, ShardId};

/// How long a comparison waits for a leader, if the other process is ahead of this node.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(20);

/// A process that is not verified repeats its report at once, so its response waits this long.
pub(super) const PACE: Duration = Duration::from_millis(500);

/// Answers the report of a process that this node turns away.
pub(super) fn serve(
    integrity: Arc<Integrity>,
    router: Arc<Router>,
    from: Caller,
    body: Bytes,
    reply: Reply,
) {
    let Ok(report) = IntegrityReport::decode(&body) else { return };
    let version = from.version;
    if let Some(sideline) = integrity.sideline_for(from.node, &report) {
        tracing::warn!(node = from.node.0, "sidelining a second or outdated process of a node");
        return reply.send(sideline.encode(version).into());
    }

    // Its raised number proves that the mark is on its disk.
    task::spawn(async move {
        check_for_fork(&integrity, &router, from.node, from.suspect, &report).await;
        let has_found_fork = integrity.has_found_fork();
        if let Some(suspect) = from.suspect.filter(|_| !has_found_fork) {
            router.transport().processes().conclude_examination(suspect);
        }

        sleep(PACE).await;
        // Either cluster may be the real one. The process stays, to stop the other one too.
        if has_found_fork {
            let report = witness::report(&integrity, &router, from.node, from.version);
            reply.send(report.encode(version).into());
        }
    });
}

/// Stops the shards in which the checksums show that the sender of `report` has keys that this
/// cluster lacks. Where they cannot tell, its self-report raises an alert.
pub(super) async fn check_for_fork(
    integrity: &Integrity,
    router: &Router,
    peer: NodeId,
    suspect: Option<SuspectId>,
    report: &IntegrityReport,
) {
    // Another process may have the seat once the checks have ended.
    let processes = router.transport().processes();
    let address = processes.address_of(peer, suspect);

    let began = clock::now();
    let check = |id: ShardId| async move {
        let Some(replica) = router.replica(id) else { return ForkCheck::OutOfReach };
        loop {
            // The override brings the leader that this check waits for, and covers this report. A
            // copy that still runs sends another.
            if integrity.has_accepted_divergence_since(began) {
                return ForkCheck::Decided;
            }

            // A confirmation is at most `AGE_MAX` old, so by then it is newer than the report.
            let waited = clock::now() - began;
            let leader_index = confirmed_index(router, id).filter(|_| waited > AGE_MAX);
            let result = integrity.check_for_fork(peer, report, &replica, leader_index);
            if result != ForkCheck::AwaitsLeader || waited >= LEADER_TIMEOUT {
                return result;
            }
            sleep(POLL).await;
        }
    };
    let results = join_all(report.shards().map(check).collect::<Vec<_>>()).await;

    let is_decided = results.iter().all(|result| *result == ForkCheck::Decided);
    if report.admits_unverified_grants() && !is_decided {
        processes.report_unverified(peer, address);
    }
}

/// Whether the sender of `report` is no longer sidelined, or could catch up from a quorum.
pub(super) fn could_take_part(router: &Router, peer: NodeId, report: &IntegrityReport) -> bool {
    let has_quorum = || router.groups().any(|id| confirmed_index(router, id).is_some());
    // An idle second cluster has elected its own leaders, and would stop this node as diverged.
    router.has_sound_replicas(peer)
        || (has_quorum() && !Integrity::has_other_log(report, &replicas(router)))
}

/// Covers every entry that a group had committed when a quorum recently confirmed its leader.
fn confirmed_index(router: &Router, id: ShardId) -> Option<u64> {
    let own = router.replica(id).and_then(|replica| replica.confirmed());
    let own = own.filter(|confirmation| confirmation.age <= AGE_MAX);
    own.map(|confirmation| confirmation.index).or_else(|| router.leader_applied(id))
}
