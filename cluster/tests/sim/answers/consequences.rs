//! Reads, elections and clock checks keep their promises, although an entry can be acknowledged
//! before its leader knows that it is committed.

use std::time::Duration;

use cluster::backup::{Backup, take};
use cluster::failpoint::Bug;
use cluster::testing::simulation::Traffic::{Entries, Heartbeats};
use cluster::{SearchPage, ShardId};
use futures_util::future::try_join_all;
use protocol::{Command, Millis, Outcome};
use tokio::time::{Instant, sleep};

use super::assert_found;
use super::stage::{FOLLOWER, LEADER, ROUND_TRIP, Stage, THIRD, TIMEOUT, is_grant, keys};
use crate::gateway;
use crate::history::{ClientResult, Name, Seen};
use crate::run::on_simulated_time;
use crate::workload::{claim, name_of};
use crate::world::{SHARDS, id};

#[test]
fn a_leader_does_not_replay_what_a_follower_has_reported_as_forgotten() {
    assert_found(Bug::ConfirmsBehindAnswers, async |stage| {
        let name = Name { tenant: "acme", key: "plain".to_owned() };
        stage.users.send_request(LEADER, name.clone(), 0, 1).await;
        let Some(Seen::Done { fence, .. }) = stage.users.look(LEADER, &name, TIMEOUT).await else {
            panic!("the request has not completed");
        };

        let forgotten = hidden_from_leader(&stage, stage.users.removal(&name, fence)).await;
        assert!(matches!(forgotten, Outcome::Forgotten { .. }), "{forgotten:?}");
        let retry = stage.users.send_request(LEADER, name, 0, 2).await;
        matches!(retry, ClientResult::Replay { .. })
    });
}

#[test]
fn a_leader_lists_what_a_follower_has_granted() {
    assert_found(Bug::ReadsBehindAnswers, async |stage| {
        let name = Name { tenant: "acme", key: "usual".to_owned() };
        let claim = claim(&stage.client(FOLLOWER), &name, 0, 1).unwrap();
        let granted = hidden_from_leader(&stage, Command::Claim(claim)).await;
        assert!(matches!(granted, Outcome::Granted { .. }), "{granted:?}");

        let (machine, leader) = stage.world.process(LEADER).unwrap();
        let until = gateway::now() + Duration::from_secs(1);
        let listed = machine.spawn(async move { leader.recent(None, 9, until).await });
        let lacks =
            |page: SearchPage| page.records.iter().all(|(listed, _)| *listed != name_of(&name));
        listed.await.unwrap().is_ok_and(lacks)
    });
}

#[test]
fn a_leaders_digest_covers_what_a_follower_has_granted() {
    assert_found(Bug::ReadsBehindAnswers, async |stage| {
        grant_ahead_of_leader(&stage).await;
        let answered = digested_indexes(&stage, FOLLOWER).await;
        let covered = digested_indexes(&stage, LEADER).await;
        covered.iter().zip(&answered).any(|(covered, answered)| covered < answered)
    });
}

/// The last index that a node's digest of each shard covers.
async fn digested_indexes(stage: &Stage, node: usize) -> Vec<u64> {
    let (machine, client) = stage.world.process(node).unwrap();
    let digests = machine.spawn(async move {
        try_join_all((0..SHARDS).map(|shard| client.digest(ShardId(shard)))).await
    });
    let digests = digests.await.unwrap().unwrap();
    digests.into_iter().map(|digest| digest.unwrap().applied_index).collect()
}

#[test]
fn a_backup_holds_what_a_follower_has_granted() {
    assert_found(Bug::ReadsBehindAnswers, async |stage| {
        grant_ahead_of_leader(&stage).await;
        let (machine, leader) = stage.world.process(LEADER).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let mut backup = Backup::create(directory.path(), "simulated", SHARDS).unwrap();
        let taken = machine.spawn(async move { take(&leader, &mut backup, u64::MAX).await });
        taken.await.unwrap().unwrap().records == 0
    });
}

/// Has the follower grant a key, and delays its acknowledgement of that entry.
async fn grant_ahead_of_leader(stage: &Stage) {
    let name = Name { tenant: "acme", key: "usual".to_owned() };
    stage.stall_disk(THIRD);
    let answer = stage.claim(FOLLOWER, &name, 1);
    sleep(ROUND_TRIP * 3 / 4).await;
    stage.world.network.delay(id(FOLLOWER), id(LEADER), 4 * ROUND_TRIP..=4 * ROUND_TRIP);

    let answer = answer.await;
    assert!(is_grant(&answer), "{answer:?}");
}

/// Submits a command at the follower, whose acknowledgement of the entry is lost. The third node
/// confirms the leader's heartbeats, but its disk hangs.
async fn hidden_from_leader(stage: &Stage, command: Command) -> Outcome {
    stage.stall_disk(THIRD);
    let answer = stage.submit(FOLLOWER, command);
    sleep(ROUND_TRIP * 3 / 4).await;
    stage.world.network.cut(id(FOLLOWER), id(LEADER));
    answer.await.unwrap().outcome
}

/// Has the follower grant keys that the third node lacks, and cuts the leader off before it can
/// learn of that.
async fn granted_behind_leader(stage: &Stage) -> Vec<Name> {
    stage.withhold(THIRD, &[Entries]);
    let granted = stage.claim_keys(FOLLOWER, "new").await;
    stage.world.isolate(LEADER);
    assert_eq!(granted, keys("new"));
    granted
}

#[test]
fn a_rebuilt_replica_elects_no_leader_that_lacks_what_it_has_answered() {
    assert_found(Bug::DroppedLogForgotten, async |stage| {
        let granted = granted_behind_leader(&stage).await;
        let (machine, _) = stage.world.process(FOLLOWER).unwrap();
        (0..SHARDS).for_each(|shard| machine.request_rebuild(ShardId(shard)));
        stage.is_any_lost(THIRD, &granted).await
    });
}

#[test]
fn a_rolled_back_replica_elects_no_leader_that_lacks_what_it_has_answered() {
    assert_found(Bug::RollbackIgnored, async |stage| {
        let copy = stage.restart(FOLLOWER, async |host| {
            host.stop().await;
            host.copy_directory()
        });
        let copy = copy.await;
        stage.settle().await;

        let granted = granted_behind_leader(&stage).await;
        let rollback = stage.restart(FOLLOWER, async |host| {
            host.kill();
            host.roll_back(copy);
        });
        rollback.await;
        stage.is_any_lost(THIRD, &granted).await
    });
}

/// The leader's last append takes the follower a second to sync. Only the follower has it, so only
/// the follower can succeed that leader.
#[test]
fn an_answer_does_not_delay_an_election() {
    // The lease and the longest election timeout, and then two rounds of votes.
    const ELECTED_WITHIN: Duration = Duration::from_millis(2200);

    assert_found(Bug::AnnouncementRenewsLease, async |stage| {
        stage.withhold(THIRD, &[Entries, Heartbeats]);
        stage.world.process(FOLLOWER).unwrap().0.stall_disk(Duration::from_millis(1200));
        drop(stage.claim_keys(FOLLOWER, "new"));
        sleep(ROUND_TRIP).await;
        stage.withhold(FOLLOWER, &[Entries, Heartbeats]);

        let last_append = Instant::now();
        while !stage.leads(FOLLOWER) && !stage.leads(THIRD) {
            sleep(Duration::from_millis(10)).await;
        }
        last_append.elapsed() > ELECTED_WITHIN
    });
}

#[test]
fn an_announced_entry_from_the_future_is_refused() {
    assert_found(Bug::AnnouncementSkipsClockCheck, async |stage| {
        commits_ahead(stage, Millis::from_secs(4)).await
    });
}

/// The followers refuse the entry for so long that the same leader is elected again.
#[test]
fn an_entry_from_the_future_is_refused_in_a_later_term_too() {
    assert_found(Bug::JumpTakenForStep, async |stage| {
        commits_ahead(stage, Millis::from_secs(8)).await
    });
}

#[test]
fn no_jump_of_a_leaders_clocks_moves_shard_time_ahead() {
    for jump in [3, 6, 9, 10, 11, 12, 60, 2 * 86_400].map(Millis::from_secs) {
        let script = async { commits_ahead(Stage::new().await, jump).await };
        assert!(!on_simulated_time(script), "after a jump of {jump:?}");
    }
}

/// Whether a shard's time runs ahead after both clocks of its leader have jumped. Leases and
/// retentions would then end early.
async fn commits_ahead(stage: Stage, jump: Millis) -> bool {
    let answer = stage.submit(FOLLOWER, stage.renewal().await);
    sleep(ROUND_TRIP / 2).await;
    stage.world.host(LEADER).lock().await.clock().skip(jump.get());

    let answer = answer.await;
    let now = stage.client(FOLLOWER).cluster_time().time;
    answer.is_some_and(|answer| answer.basis.time.since(now) > Millis::from_secs(2))
}
