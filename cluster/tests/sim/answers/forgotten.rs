//! A follower grants keys, its acknowledgement is lost, and it starts from a copy that is too
//! recent for any peer to notice the rollback. Only the leader still has those keys.

use std::time::Duration;

use cluster::failpoint::Bug;
use cluster::testing::simulation::Traffic::{Entries, Heartbeats, IntegrityReports, PreVotes};
use tokio::time::sleep;

use super::assert_found;
use super::stage::{FOLLOWER, LEADER, ROUND_TRIP, Stage, THIRD, is_grant, keys};
use crate::history::Name;
use crate::run::on_simulated_time;
use crate::world::id;

#[test]
fn a_follower_elects_no_leader_that_lacks_what_it_has_forgotten() {
    for (candidate, voter) in [(THIRD, FOLLOWER), (FOLLOWER, THIRD)] {
        assert_found(Bug::AnnouncementForgotten, async |stage| {
            let granted = grant_and_forget(&stage).await;
            stage.world.network.withhold(id(voter), id(candidate), &[PreVotes]);
            is_granted_again(&stage, &granted).await
        });
    }
}

#[test]
fn a_leader_that_restarts_is_still_a_witness() {
    assert_found(Bug::AnnouncementForgotten, async |stage| {
        let granted = grant_and_forget(&stage).await;
        stage.restart(LEADER, async |host| host.kill()).await;
        is_granted_again(&stage, &granted).await
    });
}

#[test]
fn a_follower_votes_again_if_its_witness_stays_unreachable() {
    on_simulated_time(async {
        let stage = Stage::new().await;
        grant_and_forget(&stage).await;
        sleep(Duration::from_secs(2)).await;
        stage.world.isolate(LEADER);

        sleep(Duration::from_secs(25)).await;
        assert!(!stage.leads(FOLLOWER) && !stage.leads(THIRD));
        sleep(Duration::from_secs(10)).await;
        assert_eq!(stage.claim_keys(THIRD, "later").await, keys("later"));
    });
}

/// Returns the granted keys. Afterwards, the leader's reports reach the follower, but its Raft
/// requests reach nobody, so the other two are the first to hold an election.
async fn grant_and_forget(stage: &Stage) -> Vec<Name> {
    let network = &stage.world.network;
    let withhold_both_ways = |peer, traffic: &[_]| {
        network.withhold(id(FOLLOWER), id(peer), traffic);
        network.withhold(id(peer), id(FOLLOWER), traffic);
    };

    // Everything until the restart falls between two reports.
    withhold_both_ways(LEADER, &[IntegrityReports]);
    withhold_both_ways(THIRD, &[IntegrityReports]);
    sleep(2 * ROUND_TRIP).await;
    let copy = stage.world.host(FOLLOWER).lock().await.copy_directory();

    network.sever(id(LEADER), id(THIRD));
    let granted = stage.claim_keys(FOLLOWER, "new");
    sleep(ROUND_TRIP * 3 / 4).await;
    network.cut(id(FOLLOWER), id(LEADER));
    let granted = granted.await;
    assert_eq!(granted, keys("new"));

    let rollback = stage.restart(FOLLOWER, async |host| {
        host.kill();
        host.roll_back(copy);
        network.heal(id(FOLLOWER), id(LEADER));
        withhold_both_ways(LEADER, &[Entries, Heartbeats, PreVotes]);
        withhold_both_ways(THIRD, &[]);
    });
    rollback.await;
    granted
}

/// Leaves more time for elections than an unreachable witness gets, ends the faults, and retries.
async fn is_granted_again(stage: &Stage, names: &[Name]) -> bool {
    sleep(Duration::from_secs(40)).await;
    stage.withhold(FOLLOWER, &[]);
    stage.world.network.withhold(id(FOLLOWER), id(LEADER), &[]);
    stage.world.join();
    sleep(Duration::from_secs(10)).await;

    let mut is_granted = false;
    for name in names {
        let answer = stage.claim(THIRD, name, 2).await;
        assert!(answer.is_some(), "the shard serves again");
        is_granted |= is_grant(&answer);
    }
    is_granted
}
