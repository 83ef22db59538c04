use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::raft::types::{LeaderId, Vote};
use crate::storage::disk::OsDisk;
use crate::storage::wal::WalOptions;

struct TestNode {
    id: NodeId,
    integrity: Arc<Integrity>,
    wal: Wal,
    _folder: TempDir,
}

impl TestNode {
    fn new(id: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = WalOptions::new(folder.path().join("wal"), true);
        let wal = Wal::open(Arc::new(OsDisk), options).unwrap();
        let integrity = Integrity::load(&wal).unwrap();
        integrity.add_shards(1);
        integrity.open();
        Self { id: NodeId(id), integrity, wal, _folder: folder }
    }

    fn copy(&self) -> Bytes {
        self.integrity.log.vote().unwrap()
    }

    fn start_from(&mut self, copy: Bytes) {
        self.integrity.log.save_vote(copy, Box::new(|_| ()));
        self.integrity = Integrity::load(&self.wal).unwrap();
        self.integrity.add_shards(1);
        self.integrity.open();
    }

    fn gate(&self) -> Gate {
        Gate::new(self.integrity.clone(), ShardId(0))
    }

    async fn send(&self, to: &Self) {
        let report = self.integrity.report(to.id, &[]);
        to.integrity.receive(self.id, &report, SenderStatus::Current, &[]).await.unwrap();
        // The speed of the test's own disk must not matter.
        to.integrity.lock().sessions.get_mut(&self.id).unwrap().deferral = None;
    }

    async fn meet(&self, peer: &Self) {
        for _ in 0..2 {
            self.send(peer).await;
            peer.send(self).await;
        }
    }
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 2 }, index)
}

#[tokio::test]
async fn a_node_participates_only_after_the_peer_has_recorded_its_start() {
    let [mut node, peer] = [1, 2].map(TestNode::new);
    node.meet(&peer).await;
    node.start_from(node.copy());
    peer.send(&node).await;
    assert!(!node.gate().may_participate(peer.id));
    assert!(!node.gate().may_follow(&Vote::new_committed(1, 2)));
    node.send(&peer).await;
    peer.send(&node).await;
    assert!(node.gate().may_participate(peer.id));
}

#[tokio::test]
async fn a_slow_disk_is_synced_only_for_a_new_number_or_a_changed_replica() {
    use futures_util::FutureExt;

    let [node, peer] = [1, 2].map(TestNode::new);
    node.meet(&peer).await;
    let began = clock::now().checked_sub(deferral::SLOW_SYNC).unwrap();
    node.integrity.lock().sessions.get_mut(&peer.id).unwrap().deferral =
        Deferral::after_sync(began, Vec::new());
    let durable = || node.integrity.report(peer.id, &[]).serials;
    let before = durable();
    let receive = |issued, replicas| {
        node.integrity.store_serials(
            peer.id,
            Serials { issued, witnessed: before.issued },
            replicas,
        )
    };

    receive(before.witnessed, Vec::new()).now_or_never().expect("no sync").unwrap();
    assert_eq!(durable(), before);

    let witnessed = before.witnessed + 1;
    receive(witnessed, Vec::new()).await.unwrap();
    assert_eq!(durable(), Serials { witnessed, ..before });

    let changed = ReplicaStatus { term: 1, last_index: 1, applied_index: 0, purged_index: 0 };
    receive(witnessed, vec![changed]).await.unwrap();
    assert_eq!(durable(), Serials { witnessed, issued: before.issued + 1 });
}

#[tokio::test]
async fn an_old_copy_cannot_overtake_an_absent_witness() {
    let [mut node, witness, other] = [1, 2, 3].map(TestNode::new);
    node.meet(&witness).await;
    let copy = node.copy();
    node.meet(&witness).await;
    node.start_from(copy);
    for _ in 0..5 {
        node.meet(&other).await;
        node.start_from(node.copy());
    }
    assert_eq!(node.gate().fault(), None);
    witness.send(&node).await;
    node.start_from(node.copy());
    for shard in [ShardId(0), ShardId::META] {
        assert_eq!(node.integrity.lock().ledger.fault(shard), Some(Fault::RolledBack));
    }
}

#[tokio::test]
async fn rollback_sidelines_shards_that_the_old_metadata_lacks() {
    let [mut node, witness] = [1, 2].map(TestNode::new);
    node.meet(&witness).await;
    let copy = node.copy();
    node.meet(&witness).await;
    node.start_from(copy);
    witness.send(&node).await;
    node.integrity.add_shards(2);
    drop(node.integrity.update(|state| state.ledger.rolled_back.retain(|id| *id < 2)));
    // The metadata has caught up, so this shard was created after the rollback.
    node.integrity.add_shards(3);
    let faults = [1, 2].map(|id| node.integrity.lock().ledger.fault(ShardId(id)));
    assert_eq!(faults, [Some(Fault::RolledBack), None]);
}

#[tokio::test]
async fn each_rollback_is_detected_once() {
    let [mut node, first, second] = [1, 2, 3].map(TestNode::new);
    node.meet(&first).await;
    let copy = node.copy();
    node.meet(&first).await;
    node.meet(&second).await;
    for _ in 0..2 {
        node.start_from(copy.clone());
        node.meet(&first).await;
        assert_eq!(node.gate().fault(), Some(Fault::RolledBack));
        node.integrity.accept_rollback();
        node.meet(&second).await;
        assert_eq!([&node, &first, &second].map(|it| it.gate().fault()), [None; 3]);
    }
}

#[tokio::test]
async fn a_rolled_back_replica_follows_only_a_leader_confirmed_without_it() {
    let [node, peer] = [1, 2].map(TestNode::new);
    node.meet(&peer).await;
    let (gate, before) = (node.gate(), clock::now());
    let follows = || [4, 5, 6].map(|term| gate.may_follow(&Vote::new_committed(term, 2)));
    node.integrity.sideline(0);
    node.meet(&peer).await;
    gate.set_target(log_id(5, 9), before);
    gate.release(Some(log_id(5, 9)));
    assert_eq!(follows(), [false; 3]);
    gate.set_target(log_id(5, 9), clock::now() + Duration::from_millis(1));
    assert_eq!(follows(), [false, true, true]);
    gate.release(Some(log_id(5, 8)));
    assert!(!gate.may_participate(peer.id));
    gate.release(Some(log_id(5, 9)));
    assert!(gate.may_participate(peer.id));
}

#[test]
fn checksums_are_compared_at_the_same_index() {
    let own = Checksums::default();
    (1..=5).for_each(|index| own.record(log_id(1, index), 100, &[index]));
    let compare = |applied, time_ms, grants, has_log: bool| {
        let theirs = Checksums::default();
        theirs.record(applied, time_ms, &[grants]);
        let (checksum, log) = theirs.latest().unwrap();
        own.compare(checksum, has_log.then_some(log))
    };
    let same_log = |agrees| Some(Comparison::SameLog(dispute::Verdict { index: 3, agrees }));
    let forked = Some(Comparison::Forked);
    assert_eq!(compare(log_id(1, 3), 100, 3, true), same_log(true), "behind");
    assert_eq!(compare(log_id(1, 9), 100, 9, true), None, "ahead");
    assert_eq!(compare(log_id(1, 3), 100, 4, true), same_log(false), "decided differently");
    assert_eq!(compare(log_id(1, 3), 100, 4, false), forked, "an older release");
    assert_eq!(compare(log_id(1, 3), 101, 4, true), forked, "another entry with the same ID");
    assert_eq!(compare(log_id(2, 3), 100, 3, true), forked, "another leader's entry");
}

#[test]
fn log_relation_tells_an_idle_second_cluster_from_one_that_has_served() {
    use divergence::LogRelation::{
        Ahead, Forgotten, ForkedWithWrites, ForkedWithoutWrites, Shared,
    };

    // The shard time of each entry is ten times its index.
    let own = Checksums::default();
    (100..=200).for_each(|index| own.record(log_id(1, index), 10 * index, &[index]));
    let relation_if = |has_self_report, term, index, time_ms| {
        let theirs = Checksums::default();
        theirs.record(log_id(term, index), time_ms, &[time_ms / 10]);
        let (checksum, log) = theirs.latest().unwrap();
        own.relation(checksum, Some(log), &[NodeId(1), NodeId(2)], has_self_report)
    };
    let relation = |term, index, time_ms| relation_if(true, term, index, time_ms);

    assert_eq!(relation(1, 150, 1500), Shared);
    assert_eq!(relation(3, 152, 1500), ForkedWithoutWrites);
    assert_eq!(relation(3, 152, 1505), ForkedWithWrites);
    assert_eq!(relation(2, 201, 2000), Shared, "this replica has yet to learn of an election");
    assert_eq!(relation(2, 202, 2005), Ahead(202));
    assert_eq!(relation(1, 50, 500), Forgotten);
    assert_eq!(relation(3, 101, 990), Forgotten, "the logs may have forked before the history");
    assert_eq!(relation_if(false, 3, 101, 1005), ForkedWithWrites);
    assert_eq!(relation_if(false, 3, 100, 1000), ForkedWithoutWrites);
}

#[tokio::test]
async fn witness_sidelines_a_copy_once_and_keeps_its_own_numbers() {
    let [mut node, witness] = [1, 2].map(TestNode::new);
    node.meet(&witness).await;
    let original = node.copy();

    // The copy has every number that the witness knows.
    node.start_from(original.clone());
    let report = |node: &TestNode| node.integrity.report(witness.id, &[]);
    let sideline = witness.integrity.sideline_for(node.id, &report(&node)).unwrap();
    node.integrity.receive(witness.id, &sideline, SenderStatus::Current, &[]).await.unwrap();
    assert_eq!(node.gate().fault(), Some(Fault::RolledBack));
    assert!(witness.integrity.sideline_for(node.id, &report(&node)).is_none());

    let status = witness.integrity.sender_status(node.id, &report(&node), true);
    assert_eq!(status, SenderStatus::OnProbation);
    witness.integrity.receive(node.id, &report(&node), status, &[]).await.unwrap();

    node.start_from(original);
    node.meet(&witness).await;
    assert_eq!(node.gate().fault(), None);
}

#[tokio::test]
async fn entries_that_a_known_rollback_has_lost_are_not_reported_again() {
    let [mut node, leader] = [1, 2].map(TestNode::new);
    node.meet(&leader).await;
    let is_checked = |node: &TestNode, witnessed, index| {
        let acknowledged = Some(log_id(1, index).into());
        let group = GroupReport { acknowledged, checksum: None, diverged: false };
        let serials = Serials { issued: 0, witnessed };
        let report = Report { serials, groups: [(0, group)].into(), ..Report::default() };
        node.integrity.unchecked_acknowledgement(leader.id, &report, ShardId(0)).is_some()
    };

    node.start_from(node.copy());
    assert!(is_checked(&node, 1, 9));

    node.integrity.sideline(0);
    node.integrity.accept_rollback();
    node.start_from(node.copy());
    assert!(!is_checked(&node, 1, 9));
    assert!(!is_checked(&node, u64::MAX, 9), "the end of the probation");
    assert!(is_checked(&node, u64::MAX, 10), "acknowledged since the rollback");

    node.start_from(node.copy());
    assert!(is_checked(&node, u64::MAX, 9), "a second rollback");
}

#[tokio::test]
async fn peer_verifies_a_sidelined_node_again_once_it_has_stored_a_raised_number() {
    let [node, peer] = [1, 2].map(TestNode::new);
    node.meet(&peer).await;
    node.integrity.sideline(0);
    peer.send(&node).await;
    assert!(!node.integrity.is_verified(peer.id));

    node.meet(&peer).await;
    assert!(node.integrity.is_verified(peer.id));
}

#[tokio::test]
async fn self_report_is_withheld_from_a_release_that_stops_on_it() {
    use crate::features::{SELF_REPORT_ALERTS, SELF_REPORTS};

    let node = TestNode::new(1);
    let self_reports = [SELF_REPORTS, SELF_REPORT_ALERTS].map(|version| {
        let mut report = Report { has_granted_unverified: Some(true), ..Report::default() };
        node.integrity.withhold_self_report(&mut report, version);
        Report::decode(&report.encode(SELF_REPORTS)).unwrap().has_granted_unverified
    });
    assert_eq!(self_reports, [Some(false), Some(true)]);
}

#[tokio::test]
async fn unverified_start_survives_a_restart_until_the_peer_verifies_one() {
    let [mut node, peer] = [1, 2].map(TestNode::new);
    node.integrity.note_absent([peer.id].into_iter(), &[]);
    node.start_from(node.copy());
    assert!(!node.integrity.review_absent(|_| true));

    node.meet(&peer).await;
    assert!(node.integrity.review_absent(|_| true));
    assert_eq!(node.copy()[0], crate::codec::INTEGRITY_LEDGER);
}

#[tokio::test]
async fn disputed_replica_replicates_with_others_but_sends_no_snapshot_even_after_a_restart() {
    let [mut node, other, third] = [1, 2, 3].map(TestNode::new);
    node.meet(&other).await;
    node.meet(&third).await;
    node.integrity.update(|state| {
        let verdicts = state.verdicts.entry(ShardId(0)).or_default();
        verdicts.add(other.id, dispute::Verdict { index: 9, agrees: false });
        state.ledger.disputed.insert(0, verdicts.dispute(None, node.id, &[]).unwrap());
    });
    assert_eq!([&other, &third].map(|it| node.gate().may_participate(it.id)), [false, true]);
    assert_eq!([2, 3].map(|id| node.gate().may_follow(&Vote::new_committed(1, id))), [false, true]);
    node.start_from(node.copy());
    assert_eq!(node.gate().fault(), Some(Fault::Disputed(other.id)));
    assert!(!node.gate().may_send_snapshot());
    node.integrity.accept_divergence();
    assert!(node.gate().may_send_snapshot());
}

#[test]
fn entries_contradict_when_no_log_can_hold_both() {
    let row = |term| [4, 5, 6].map(|index| contradicts(log_id(term, index), log_id(2, 5)));
    assert_eq!([1, 2, 3].map(row), [[false, true, true], [false; 3], [true, true, false]]);
}
