//! Faults that are too long or too precisely timed for the random ones: a disk that hangs for
//! minutes, acknowledgements that arrive when they are no longer true, and a removal that its node
//! learns of late.

use std::ops::RangeInclusive;
use std::time::Duration;

use cluster::testing::simulation::Traffic::IntegrityReports;
use cluster::{Readiness, ShardId};
use tokio::time::{sleep, timeout};

use super::history::{ClientResult, History, Name};
use super::movers::Movers;
use super::run::{on_simulated_time, simulate_script};
use super::upstream::Upstream;
use super::workload::Users;
use super::world::{FIRST, NODES, SHARDS, World, generator, id};
use super::{checks, repetitions};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Long enough for periodic messages to fill the queues of a replica that waits for its disk.
const STALL: Duration = Duration::from_secs(200);

/// The delay of a late acknowledgement. A longer one would count as a missed heartbeat.
const LATE: Duration = Duration::from_millis(300);

/// Longer than the period for which a quorum's confirmation allows local replays, and shorter than
/// the timeout of an append.
const PAUSE: Duration = Duration::from_millis(1600);

fn seeds() -> RangeInclusive<u64> {
    1..=repetitions(3, 40)
}

#[test]
fn leader_recovers_from_a_long_disk_stall() {
    for seed in seeds() {
        on_simulated_time(async {
            let (world, users) = led_by_first_node(seed).await;
            world.process(0).unwrap().0.stall_disk(STALL);
            grant_keys(&users, 1, "during").await;
            sleep(STALL).await;
            world.ready(FIRST, TIMEOUT).await.unwrap_or_else(|why| panic!("seed {seed}: {why}"));

            // Every quorum now needs the node that stalled.
            world.down(2);
            world.host(2).lock().await.kill();
            grant_keys(&users, 1, "after").await;
        });
    }
}

/// The peers send no reports of their own, so only their late responses can reveal the rollback.
#[test]
fn rollback_is_detected_over_slow_disks_and_queued_links() {
    const QUEUE: Duration = Duration::from_secs(3);

    on_simulated_time(async {
        let (world, users) = led_by_first_node(1).await;
        let copy = world.host(2).lock().await.copy_directory();
        grant_keys(&users, 0, "forgotten").await;
        sleep(Duration::from_secs(3)).await;

        world.down(2);
        world.host(2).lock().await.kill();
        world.host(2).lock().await.roll_back(copy);
        for peer in 0..2 {
            // A sync then takes 800 ms on average.
            world.host(peer).lock().await.slow_down(500);
            world.network.delay(id(peer), id(2), QUEUE..=QUEUE);
            world.network.withhold(id(peer), id(2), &[IntegrityReports]);
        }
        world.start_all().await;

        sleep(3 * QUEUE).await;
        let readiness = world.process(2).unwrap().1.readiness();
        let is_sidelined =
            matches!(&readiness, Readiness::NotReady(why) if why.contains("rolled back"));
        assert!(is_sidelined, "{readiness:?}");
    });
}

/// The node's replicas still name the old leaders, and no group will correct them.
#[test]
fn node_that_was_removed_in_isolation_reaches_the_new_leaders() {
    for (seed, removed) in seeds().flat_map(|seed| (0..NODES).map(move |node| (seed, node))) {
        on_simulated_time(async {
            let history = History::begin();
            let world = World::new(history.clone(), &mut generator(seed, 0));
            let movers = Movers::new(&world, seed);
            world.start_all().await;
            movers.add(NODES - 1, TIMEOUT).await.unwrap();

            world.isolate(removed);
            movers.remove((removed + 1) % NODES, removed, TIMEOUT).await.unwrap();
            world.join();

            let users = Users::new(world.clone(), Upstream::new(history, seed));
            grant_keys(&users, removed, &format!("seed-{seed}-node-{removed}")).await;
            assert!(world.process(removed).is_some(), "the node has served those claims");
        });
    }
}

#[test]
fn late_acknowledgement_of_a_rebuilt_follower_loses_no_record() {
    for seed in seeds() {
        let outcome = simulate_script(seed, async |world| {
            for loses_leader in [false, true] {
                sleep(Duration::from_secs(3)).await;
                timeout(3 * TIMEOUT, rebuild_follower(world, loses_leader)).await.unwrap();
            }
        });
        let violations = checks::check(&outcome);
        assert!(violations.is_empty(), "seed {seed}: {}", violations[0]);
    }
}

/// Empties a follower of shard 0 while its acknowledgements are on their way. The other follower
/// lags, so the leader commits entries on the strength of those acknowledgements alone.
async fn rebuild_follower(world: &World, loses_leader: bool) {
    let (leader, followers) = loop {
        match roles(world) {
            Some(roles) => break roles,
            None => sleep(Duration::from_millis(20)).await,
        }
    };
    let [rebuilt, lagging] = followers;
    world.network.delay(id(rebuilt), id(leader), LATE..=LATE);
    world.network.cut(id(leader), id(lagging));
    sleep(LATE).await;

    let (machine, _) = world.process(rebuilt).unwrap();
    machine.request_rebuild(ShardId(0));
    while machine.awaits_rebuild() {
        sleep(Duration::from_millis(1)).await;
    }
    sleep(LATE).await;

    if loses_leader {
        // The followers are a majority, but must elect nobody: both lack committed entries.
        world.down(leader);
        world.host(leader).lock().await.cut_power();
    }
    sleep(Duration::from_secs(4)).await;
    world.join();
    world.usual_ways(rebuilt);
    world.start_all().await;
    world.ready(NODES, TIMEOUT).await.unwrap();
}

/// The leader and the followers of shard 0, unless it has no leader or is moving.
fn roles(world: &World) -> Option<(usize, [usize; 2])> {
    let (_, client) = world.process(0)?;
    let leader_id = client.status().shards[0].leader?;
    let placement = client.meta().borrow().shards[0].clone();
    let follows = |node: &usize| id(*node) != leader_id && placement.replicas.contains(&id(*node));
    let followers = Vec::from_iter((0..NODES).filter(follows)).try_into().ok()?;
    let leader = (0..NODES).find(|node| id(*node) == leader_id)?;
    placement.next.is_none().then_some((leader, followers))
}

/// Another leader may have forgotten the key and executed it again by then.
#[test]
fn late_acknowledgement_does_not_extend_local_replays() {
    for seed in seeds() {
        assert!(!on_simulated_time(replays_in_isolation(seed, PAUSE)), "seed {seed}");
        assert!(on_simulated_time(replays_in_isolation(seed, LATE)), "the control of seed {seed}");
    }
}

/// Whether a leader that is cut off replays a key, just after it has read acknowledgements that
/// were sent before a `pause`.
async fn replays_in_isolation(seed: u64, pause: Duration) -> bool {
    let (world, users) = led_by_first_node(seed).await;
    let name = completed_key(&users).await;

    for follower in 1..FIRST {
        world.network.delay(id(follower), id(0), LATE..=LATE);
    }
    let appends = grant_keys(&users, 0, "pending");
    assert!(timeout(LATE / 2, appends).await.is_err(), "the acknowledgements are on their way");
    let (machine, _) = world.process(0).unwrap();
    machine.stand_still();
    sleep(LATE).await;
    world.isolate(0);
    sleep(pause - LATE).await;
    machine.go_on();

    sleep(Duration::from_millis(20)).await;
    matches!(users.send_request(0, name, 0, 101).await, ClientResult::Replay { .. })
}

/// Tries new keys until one replays, because the simulated API leaves some indeterminate.
async fn completed_key(users: &Users) -> Name {
    for number in 0..20 {
        let name = Name { tenant: "acme", key: format!("plain-replayed-{number}") };
        users.send_request(0, name.clone(), 0, 1).await;
        if let ClientResult::Replay { .. } = users.send_request(0, name.clone(), 0, 5).await {
            return name;
        }
    }
    panic!("no key has completed");
}

async fn led_by_first_node(seed: u64) -> (World, Users) {
    let history = History::begin();
    let world = World::of(FIRST, history.clone(), &mut generator(seed, 0));
    world.start_all().await;
    world.ready(FIRST, TIMEOUT).await.unwrap();
    // The balancer moves leaders at first.
    sleep(Duration::from_secs(10)).await;

    let (_, client) = world.process(0).unwrap();
    for shard in (0..SHARDS).map(ShardId) {
        assert_eq!(client.transfer(shard, id(0)).await, Ok(()), "seed {seed}");
    }
    (world.clone(), Users::new(world, Upstream::new(history, seed)))
}

/// Claims enough new keys through `node` to cover every shard.
pub(super) async fn grant_keys(users: &Users, node: usize, prefix: &str) {
    let claims = (0..8).map(|key| async move {
        let name = Name { tenant: "acme", key: format!("{prefix}-{key}") };
        users.until_granted(node, &name, 1).await;
    });
    let granted = timeout(TIMEOUT, futures_util::future::join_all(claims)).await;
    assert!(granted.is_ok(), "the keys {prefix}-* were not granted");
}
