//! A follower gives each command the result of that command, and of no other.

use std::time::Duration;

use cluster::failpoint::Bug;
use cluster::testing::simulation::Traffic::{Entries, Heartbeats};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::assert_found;
use super::stage::{FOLLOWER, LEADER, ROUND_TRIP, THIRD, is_grant, keys};
use crate::world::id;

/// A holder counts its lease from the moment at which it sent the renewal.
#[test]
fn a_lost_renewal_does_not_get_the_answer_to_an_identical_one() {
    assert_found(Bug::TicketsAreEqual, async |stage| {
        let renewal = stage.renewal().await;

        // The first reaches the leader, but times out before its announcement arrives.
        let first = stage.submit_within(ROUND_TRIP * 3 / 4, FOLLOWER, renewal.clone()).await;
        assert!(first.is_none());
        stage.world.network.cut(id(FOLLOWER), id(LEADER));
        stage.submit(FOLLOWER, renewal).await.is_some()
    });
}

#[test]
fn one_of_two_claims_in_the_same_entry_is_granted() {
    assert_found(Bug::PositionIgnored, async |stage| {
        let races = keys("raced")
            .into_iter()
            .map(|name| join_all([1, 2].map(|attempt| stage.claim(FOLLOWER, &name, attempt))));
        let answers = join_all(races).await;
        answers.iter().any(|race| race.iter().filter(|answer| is_grant(answer)).count() != 1)
    });
}

/// The leader announces entries that no follower gets. Its successor puts other claims at the same
/// indexes, while the follower still waits.
#[test]
fn a_command_gets_no_result_from_the_entry_that_replaced_its_own() {
    assert_found(Bug::MatchedByIndex, async |stage| {
        let nearby = Duration::from_millis(1);
        for (from, to) in [(FOLLOWER, THIRD), (THIRD, FOLLOWER)] {
            stage.world.network.delay(id(from), id(to), nearby..=nearby);
            stage.withhold(from, &[Entries, Heartbeats]);
        }
        let mut claims = Vec::new();
        for entry in 0..6 {
            claims.push(stage.claim_keys(FOLLOWER, &format!("replaced-{entry}")));
            sleep(ROUND_TRIP / 2).await;
        }

        let successor_proposes = async {
            for entry in 0.. {
                sleep(5 * nearby).await;
                for node in [FOLLOWER, THIRD].into_iter().filter(|node| stage.leads(*node)) {
                    drop(stage.claim_keys(node, &format!("other-{entry}")));
                }
            }
        };
        let granted = tokio::select! {
            biased;
            granted = join_all(claims) => granted.concat(),
            () = successor_proposes => unreachable!(),
        };
        stage.world.isolate(LEADER);
        stage.is_any_lost(THIRD, &granted).await
    });
}
