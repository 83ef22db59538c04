//! A follower answers only for an entry that a majority has synced, and only if it is sound itself.

use std::time::Duration;

use cluster::failpoint::Bug;
use cluster::testing::simulation::Traffic::{Entries, IntegrityReports};
use futures_util::future::join_all;
use protocol::{Command, Fence, Outcome};
use tokio::time::sleep;

use super::assert_found;
use super::stage::{FOLLOWER, LEADER, ROUND_TRIP, Stage, THIRD, TIMEOUT, is_grant};
use crate::history::Name;
use crate::movers::Movers;
use crate::workload::name_of;
use crate::world::{NODES, id};

#[test]
fn an_answered_entry_is_durable_on_the_leader() {
    assert_found(Bug::AnnouncedBeforeSync, async |stage| {
        stage.stall_disk(LEADER);
        stage.withhold(THIRD, &[Entries]);
        let granted = stage.claim_keys(FOLLOWER, "new").await;
        stage.is_lost_with_power(LEADER, FOLLOWER, &granted).await
    });
}

#[test]
fn an_answered_entry_is_durable_on_the_follower() {
    assert_found(Bug::AnswersBeforeSync, async |stage| {
        stage.stall_disk(FOLLOWER);
        stage.withhold(THIRD, &[Entries]);
        let granted = stage.claim_keys(FOLLOWER, "new").await;
        stage.is_lost_with_power(FOLLOWER, LEADER, &granted).await
    });
}

/// The follower misses one entry, so Raft rejects the next, which has the follower's commands.
/// The leader then resends both to a disk that hangs.
#[test]
fn a_rejected_append_does_not_count_as_synced() {
    assert_found(Bug::RejectedAppendCounts, async |stage| {
        stage.stall_disk(FOLLOWER);
        stage.withhold(THIRD, &[Entries]);
        let granted = stage.claim_keys(FOLLOWER, "new");

        // The follower's commands are still on their way.
        sleep(ROUND_TRIP / 8).await;
        stage.withhold(FOLLOWER, &[Entries]);
        drop(stage.claim_keys(LEADER, "missed"));
        sleep(ROUND_TRIP / 8).await;
        stage.withhold(FOLLOWER, &[]);

        stage.is_lost_with_power(FOLLOWER, LEADER, &granted.await).await
    });
}

/// The follower has synced entries that its leader lost in a crash. In a later term, the same
/// leader puts the follower's commands at those indexes, and sends them to a disk that hangs.
#[test]
fn entries_of_an_earlier_term_do_not_count_as_synced() {
    assert_found(Bug::AnswersAcrossTerms, async |stage| {
        stage.stall_disk(LEADER);
        stage.withhold(THIRD, &[Entries]);
        for entry in 0..12 {
            drop(stage.claim_keys(LEADER, &format!("lost-{entry}")));
            sleep(ROUND_TRIP / 2).await;
        }

        stage.world.isolate(FOLLOWER);
        stage.restart(LEADER, async |host| host.cut_power()).await;
        stage.withhold(THIRD, &[]);
        stage.settle().await;
        stage.world.join();
        sleep(Duration::from_secs(1)).await;

        stage.withhold(THIRD, &[Entries]);
        stage.stall_disk(FOLLOWER);
        let granted = stage.claim_keys(FOLLOWER, "new").await;
        stage.is_lost_with_power(FOLLOWER, LEADER, &granted).await
    });
}

#[test]
fn a_learner_does_not_answer() {
    assert_found(Bug::AnswersAsLearner, async |stage| loses_key_in_move(stage, false).await);
}

#[test]
fn a_voter_of_a_joint_membership_does_not_answer() {
    assert_found(Bug::AnswersInJointMembership, async |stage| loses_key_in_move(stage, true).await);
}

/// Moves a replica of shard 0 to a new node, but keeps the other followers from seeing the move
/// through. The new replica takes claims, and then those followers elect a leader.
async fn loses_key_in_move(stage: Stage, becomes_voter: bool) -> bool {
    let movers = Movers::new(&stage.world, 1);
    movers.add(NODES - 1, TIMEOUT).await.unwrap();
    stage.world.wait_until_stable(TIMEOUT).await.unwrap();
    sleep(Duration::from_secs(15)).await;

    let shard = stage.client(0).status().shards.swap_remove(0);
    let is_voter = |node: &usize| shard.placement.replicas.contains(&id(*node));
    let leader = (0..NODES).find(|node| Some(id(*node)) == shard.leader).unwrap();
    let added = (0..NODES).find(|node| !is_voter(node)).unwrap();
    let others = Vec::from_iter((0..NODES).filter(is_voter).filter(|node| *node != leader));

    // The leader proposes the joint membership once the new replica has acknowledged its log.
    let has_begun = async {
        let replica = || stage.client(added).status().shards[0].replica;
        while replica().is_none_or(|replica| becomes_voter && replica.last_index == 0) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = has_begun => {}
        _ = movers.relocate(leader, 0, [id(others[0]), id(added)], TIMEOUT) => unreachable!(),
    }
    for other in &others {
        stage.world.network.withhold(id(leader), id(*other), &[Entries]);
    }
    if becomes_voter {
        sleep(3 * ROUND_TRIP).await;
    }

    let granted = stage.claim_keys(added, "new").await;
    stage.world.isolate(leader);
    stage.world.isolate(added);
    stage.is_any_lost(others[0], &granted).await
}

/// Takes many keys, and then has the follower lose their records without a trace.
async fn damage_follower(stage: &Stage) -> Vec<Name> {
    let batches = (0..16).map(|batch| format!("taken-{batch}"));
    let taken = join_all(batches.map(|label| stage.claim_keys(LEADER, &label))).await.concat();

    // The records become indeterminate, and no later entry touches them by itself.
    sleep(Duration::from_secs(20)).await;
    let damage = stage.restart(FOLLOWER, async |host| {
        host.stop().await;
        taken.iter().for_each(|name| host.lose_record(&name_of(name)));
    });
    damage.await;
    stage.settle().await;
    taken
}

#[test]
fn a_follower_that_has_lost_a_record_does_not_grant_its_key() {
    assert_found(Bug::FollowerGrantsTakenKey, async |stage| {
        let taken = damage_follower(&stage).await;
        let retries = join_all(taken[..8].iter().map(|name| stage.claim(FOLLOWER, name, 2))).await;
        assert!(retries.iter().all(Option::is_some));
        retries.iter().any(is_grant)
    });
}

/// The third node notices the follower's damage, but the leader does not, so the follower still
/// gets the entries of the commands that it has forwarded by then.
#[test]
fn a_replica_whose_records_are_disputed_does_not_answer() {
    assert_found(Bug::AnswersWhileSidelined, async |stage| {
        let taken = damage_follower(&stage).await;
        stage.withhold(FOLLOWER, &[IntegrityReports]);
        stage.world.network.withhold(id(FOLLOWER), id(LEADER), &[IntegrityReports]);

        // Only the follower takes these keys as new, so its state now differs from the others'.
        let (retried, others) = taken.split_at(8);
        retried.iter().for_each(|name| drop(stage.claim(FOLLOWER, name, 2)));

        // A sidelined replica names no leader.
        let is_sidelined =
            || stage.client(FOLLOWER).status().shards.iter().all(|shard| shard.leader.is_none());
        let removals = others.iter().zip(0..).map(async |(name, position)| {
            sleep(ROUND_TRIP / 4 * position).await;

            // A sound replica finds the fence stale, and the follower finds no record.
            let removal = Command::Forget { name: name_of(name), fence: Fence::from_number(0) };
            let answer = stage.submit(FOLLOWER, removal).await;
            answer.is_some_and(|answer| answer.outcome == Outcome::Conflict) && is_sidelined()
        });
        let answered_while_sidelined = join_all(removals).await;
        assert!(is_sidelined());
        answered_while_sidelined.contains(&true)
    });
}
