//! Replay latency across distant regions.

use std::time::Duration;

use cluster::ShardId;
use tokio::time::{Instant, sleep};

use super::history::{ClientResult, History, Name};
use super::movers::Movers;
use super::run::on_simulated_time;
use super::upstream::Upstream;
use super::workload::Users;
use super::world::{FIRST, NODES, SHARDS, World, generator, id};

/// The one-way delay between regions.
const CROSSING: Duration = Duration::from_millis(40);
const TIMEOUT: Duration = Duration::from_secs(20);

/// A new leader must use the newer of its own quorum confirmation and its predecessor's, or replays
/// fall back to the log.
#[test]
fn replay_is_served_by_local_replica() {
    on_simulated_time(retries());
}

/// Two regions have two nodes each. With three replicas per shard, every node has a replica in its
/// own region.
async fn retries() {
    let history = History::begin();
    let world = World::new(history.clone(), &mut generator(1, 0));
    for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        world.network.delay(id(one), id(other), CROSSING..=CROSSING);
        world.network.delay(id(other), id(one), CROSSING..=CROSSING);
    }
    world.start_all().await;
    world.ready(FIRST, TIMEOUT).await.unwrap();
    Movers::new(&world, 1).add_last(TIMEOUT).await.unwrap();
    world.wait_until_stable(TIMEOUT).await.unwrap();
    let users = Users::new(world.clone(), Upstream::reliable(history));
    let names: Vec<_> =
        (0..6).map(|key| Name { tenant: "acme", key: format!("plain-{key}") }).collect();
    for (name, attempt) in names.iter().zip(0..) {
        let result = users.send_request(0, name.clone(), 0, attempt).await;
        assert!(matches!(result, ClientResult::Own { .. }), "{result:?}");
    }
    let mut attempt = 100;
    for leader in 0..NODES {
        for shard in (0..SHARDS).map(ShardId) {
            // The transfer fails if the node has no replica of the shard.
            let _ = world.process(0).unwrap().1.transfer(shard, id(leader)).await;
        }
        // Let the other nodes learn of the new leader.
        sleep(Duration::from_secs(1)).await;
        for (name, node) in names.iter().flat_map(|name| (0..NODES).map(move |node| (name, node))) {
            attempt += 1;
            let begin = Instant::now();
            let result = users.send_request(node, name.clone(), 0, attempt).await;
            let took = begin.elapsed();
            assert!(matches!(result, ClientResult::Replay { .. }), "{result:?}");
            assert!(took < CROSSING, "node {node}, {name}, led by {leader}: {took:?}");
        }
    }
}
