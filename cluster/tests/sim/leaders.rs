//! Leader failover, transfer latency and stability.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster::ShardId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::history::{History, Name};
use super::movers::Movers;
use super::repetitions;
use super::run::on_simulated_time;
use super::upstream::Upstream;
use super::workload::Users;
use super::world::{FIRST, SHARDS, World, generator, id};

/// Enough keys to cover all shards.
const NEW_KEYS: u128 = 8;
/// The maximum time until claims succeed again: a normal failover, plus the time for the leader to
/// detect that it receives nothing.
const GIVEN_UP_MAX: Duration = Duration::from_secs(3);

/// Resent entries renew the leader's lease on its followers and delay the election, so a leader
/// must stop sending them to a silent peer.
#[test]
fn leader_that_cannot_receive_is_replaced_in_time() {
    for seed in 1..=repetitions(5, 20) {
        for loaded in [false, true] {
            let took = on_simulated_time(deafened(seed, loaded));
            assert!(took <= GIVEN_UP_MAX, "seed {seed}, loaded {loaded}: it took {took:?}");
        }
    }
}

/// Drops all traffic to a shard's leader. Returns the time until another node grants a new key.
async fn deafened(seed: u64, loaded: bool) -> Duration {
    let history = History::begin();
    let world = World::new(history.clone(), &mut generator(seed, 0));
    world.start_all().await;
    world.ready(FIRST, Duration::from_secs(20)).await.unwrap();
    let users = Users::new(world.clone(), Upstream::new(history, seed));
    let mut load = JoinSet::new();
    if loaded {
        for part in 0..10 {
            load.spawn(users.clone().worker(generator(seed, 1 + part)));
        }
    }
    sleep(Duration::from_secs(3)).await;
    let leader_by = |node: usize| world.process(node).unwrap().1.status().shards[0].leader;
    let leader = (0..FIRST).find(|node| leader_by(*node) == Some(id(*node))).unwrap();
    let others: Vec<_> = (0..FIRST).filter(|node| *node != leader).collect();
    others.iter().for_each(|other| world.network.cut(id(*other), id(leader)));
    let begin = Instant::now();
    let mut claims = JoinSet::new();
    for key in 0..NEW_KEYS {
        let (users, node) = (users.clone(), others[0]);
        let name = Name { tenant: "acme", key: format!("new-{key}") };
        claims.spawn(async move { users.until_granted(node, &name, key).await });
    }
    let granted = timeout(4 * GIVEN_UP_MAX, claims.join_all()).await;
    assert!(granted.is_ok(), "seed {seed}: it leads on");
    begin.elapsed()
}

/// If all replicas move while the leader is partitioned, none of the new ones contacts it. It must
/// look up the membership itself, or its node returns 503 until restarted.
#[test]
fn deposed_leader_detects_its_replacement() {
    for seed in 1..=5 {
        on_simulated_time(left_behind(seed));
    }
}

/// Partitions a shard's leader and moves all replicas elsewhere, so that no member it knows remains
/// in the group.
async fn left_behind(seed: u64) {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let history = History::begin();
    let world = World::of(2 * FIRST, history.clone(), &mut generator(seed, 0));
    world.start_all().await;
    world.ready(FIRST, TIMEOUT).await.unwrap();
    let movers = Movers::new(&world, seed);
    for node in FIRST..2 * FIRST {
        movers.add(node, TIMEOUT).await.unwrap();
    }
    world.wait_until_stable(TIMEOUT).await.unwrap();
    let leads =
        |node: &usize| world.process(*node).unwrap().1.status().shards[0].leader == Some(id(*node));
    let leader = (0..2 * FIRST).find(leads).unwrap();
    let meta = world.process(leader).unwrap().1.meta().borrow().clone();
    let old = meta.shards[0].replicas.clone();
    let free = meta.nodes.keys().copied().filter(|node| !old.contains(node));
    world.isolate(leader);
    sleep(Duration::from_secs(5)).await;
    let via = (leader + 1) % FIRST;
    for (from, to) in old.iter().copied().zip(free) {
        movers.relocate(via, 0, [from, to], TIMEOUT).await.unwrap();
    }
    world.join();
    world.ready(2 * FIRST, TIMEOUT).await.unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    assert!(!leads(&leader), "seed {seed}: node {leader} still says that it leads");
    let users = Users::new(world.clone(), Upstream::new(history, seed));
    for key in 0..NEW_KEYS {
        let name = Name { tenant: "acme", key: format!("new-{key}") };
        let granted = users.until_granted(leader, &name, key);
        assert!(timeout(TIMEOUT, granted).await.is_ok(), "seed {seed}: {name} at node {leader}");
    }
}

/// The one-way delay for an 80 ms round trip between regions.
const ONE_WAY: Duration = Duration::from_millis(40);
/// The extra claim latency allowed during a leadership transfer: three round trips, and a fourth
/// because no follower answers for a leader that has just changed.
const MOVED_MAX: Duration = Duration::from_millis(4 * 80);

#[test]
fn cross_region_leadership_transfer_delays_claims_only_briefly() {
    for seed in 1..=repetitions(2, 10) {
        let (usual, moving) = on_simulated_time(moved(seed));
        assert!(moving <= usual + MOVED_MAX, "seed {seed}: {moving:?} in the place of {usual:?}");
    }
}

#[test]
fn graceful_shutdown_in_another_region_delays_claims_only_briefly() {
    for seed in 1..=repetitions(2, 10) {
        let (usual, stopping) = on_simulated_time(stopped(seed));
        assert!(stopping <= usual + MOVED_MAX, "seed {seed}: {stopping:?}, usually {usual:?}");
    }
}

/// The highest claim latency before and during leadership transfers.
async fn moved(seed: u64) -> (Duration, Duration) {
    let (world, users) = regions(seed).await;
    let all: Vec<_> = (0..FIRST).collect();
    let usual = longest(&users, "usual", &all, sleep(Duration::from_secs(5))).await;
    let moves = async {
        for round in 0..3 {
            for shard in (0..SHARDS).map(ShardId) {
                let (_, node) = world.process(0).unwrap();
                let to = id((round + usize::from(shard.0)) % FIRST);
                assert_eq!(node.transfer(shard, to).await, Ok(()), "seed {seed}");
                sleep(Duration::from_millis(700)).await;
            }
        }
    };
    (usual, longest(&users, "moving", &all, moves).await)
}

/// The highest claim latency on the other nodes before and during a node's restart.
async fn stopped(seed: u64) -> (Duration, Duration) {
    let (world, users) = regions(seed).await;
    let (node, others) =
        (seed as usize % FIRST, [(seed + 1) as usize % FIRST, (seed + 2) as usize % FIRST]);
    let usual = longest(&users, "usual", &others, sleep(Duration::from_secs(5))).await;
    let stops = async {
        let mut host = world.host(node).lock().await;
        world.down(node);
        host.stop().await;
        sleep(Duration::from_secs(2)).await;
        assert!(world.start(node, &mut host).await, "seed {seed}");
        sleep(Duration::from_secs(10)).await;
    };
    (usual, longest(&users, "stopping", &others, stops).await)
}

/// A cluster with one node per region and balanced leaders.
async fn regions(seed: u64) -> (World, Users) {
    let history = History::begin();
    let world = World::new(history.clone(), &mut generator(seed, 0));
    set_apart(&world, ONE_WAY);
    world.start_all().await;
    world.ready(FIRST, Duration::from_secs(20)).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    (world.clone(), Users::new(world, Upstream::new(history, seed)))
}

/// The highest claim latency on the given nodes while an operation runs.
async fn longest(
    users: &Users,
    name: &str,
    nodes: &[usize],
    until: impl Future<Output = ()>,
) -> Duration {
    let (mut clients, ended) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
    for client in 0..12 {
        let node = nodes[client % nodes.len()];
        let (users, name, ended) = (users.clone(), format!("{name}-{client}"), ended.clone());
        clients.spawn(async move {
            // Avoid short leases, whose claims would expire in transit.
            let (mut longest, mut attempt) = (Duration::ZERO, 1);
            while !ended.load(Ordering::Relaxed) {
                let (key, begin) = (format!("{name}-{attempt}"), Instant::now());
                users.until_granted(node, &Name { tenant: "acme", key }, attempt).await;
                longest = longest.max(begin.elapsed());
                attempt += 4;
            }
            longest
        });
    }
    until.await;
    ended.store(true, Ordering::Relaxed);
    clients.join_all().await.into_iter().max().unwrap()
}

fn set_apart(world: &World, delay: Duration) {
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        world.network.delay(id(one), id(other), delay..=delay);
        world.network.delay(id(other), id(one), delay..=delay);
    }
}

/// openraft waits one heartbeat interval for a heartbeat's response, so the interval must exceed
/// the round trip. Load hides this, because appends also confirm the leader.
#[test]
fn distant_idle_nodes_keep_their_leaders() {
    for one_way_ms in [40, 80, 150] {
        let terms = on_simulated_time(idle(Duration::from_millis(one_way_ms)));
        assert_eq!(terms.0, terms.1, "{one_way_ms} ms each way: leaders were elected");
    }
}

/// The terms of all shards before and after 30 idle seconds.
async fn idle(delay: Duration) -> (Vec<u64>, Vec<u64>) {
    let world = World::new(History::begin(), &mut generator(1, 0));
    set_apart(&world, delay);
    world.start_all().await;
    world.ready(FIRST, Duration::from_secs(20)).await.unwrap();
    let terms = || {
        let shards = world.process(0).unwrap().1.status().shards;
        shards.iter().map(|shard| shard.replica.map_or(0, |replica| replica.term)).collect()
    };
    // Let leader balancing finish first.
    sleep(Duration::from_secs(10)).await;
    let before = terms();
    sleep(Duration::from_secs(30)).await;
    world.ready(FIRST, Duration::ZERO).await.unwrap();
    (before, terms())
}
