//! Latency and availability in three regions, through faults of the links between them.

mod slow;

use std::ops::Range;
use std::time::Duration;

use cluster::backup::{Backup, take};
use cluster::testing::simulation::Traffic::{Relayed, Tickets};
use cluster::{LeaderReason, NodeId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::history::{ClientResult, History, Name};
use super::movers::Movers;
use super::run::on_simulated_time;
use super::upstream::Upstream;
use super::workload::Users;
use super::world::{FIRST, NODES, SHARDS, World, generator, id};

const REGIONS: [usize; 3] = [0, 1, 2];
const LINKS: [(usize, usize); 3] = [(0, 1), (0, 2), (1, 2)];

/// The last node, which only one test adds, is in the last region.
fn round_trip_ms(one: usize, other: usize) -> u64 {
    [[0, 80, 120], [80, 0, 200], [120, 200, 0]][one.min(2)][other.min(2)]
}

/// Two writes, each one round trip to the nearest of `others`, plus 15% and the simulated disks.
fn limit(region: usize, others: &[usize]) -> Duration {
    let others = others.iter().filter(|other| **other != region);
    let nearest = others.map(|other| round_trip_ms(region, *other)).min().unwrap();
    Duration::from_millis(2 * nearest * 115 / 100 + 30)
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

struct Request {
    node: usize,
    began: Duration,
    took: Duration,
    result: ClientResult,
}

struct Regions {
    world: World,
    users: Users,
}

impl Regions {
    /// A cluster whose leaders have settled.
    async fn start(seed: u64) -> Self {
        Self::with_round_trips(seed, round_trip_ms).await
    }

    async fn with_round_trips(seed: u64, round_trip_ms: fn(usize, usize) -> u64) -> Self {
        let history = History::begin();
        let world = World::new(history.clone(), &mut generator(seed, 0)).spread(round_trip_ms);
        world.start_all().await;
        world.ready(FIRST, seconds(20)).await.unwrap();
        sleep(seconds(20)).await;
        Self { users: Users::new(world.clone(), Upstream::reliable(history)), world }
    }

    /// Sends five new keys a second to each of `nodes` while `faults` runs. Nobody retries.
    async fn load(&self, nodes: &[usize], faults: impl Future<Output = ()>) -> Requests {
        let (start, mut requests) = (Instant::now(), JoinSet::new());
        let send = async {
            loop {
                for node in nodes.iter().copied() {
                    let (users, number) = (self.users.clone(), self.users.next_request());
                    requests.spawn(async move {
                        let name = Name { tenant: "acme", key: format!("usual-{number}") };
                        let began = start.elapsed();
                        let result = users.send_request(node, name, 0, number.into()).await;
                        Request { node, began, took: start.elapsed() - began, result }
                    });
                    sleep(Duration::from_millis(200) / nodes.len() as u32).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = faults => {}
            () = send => {}
        }
        Requests(requests.join_all().await)
    }

    fn leaders(&self, seen_by: usize) -> Vec<Option<NodeId>> {
        let status = self.world.process(seen_by).unwrap().1.status();
        status.shards.iter().map(|shard| shard.leader).collect()
    }

    fn cut(&self, one: usize, other: usize) {
        self.world.network.cut(id(one), id(other));
        self.world.network.cut(id(other), id(one));
    }
}

struct Requests(Vec<Request>);

impl Requests {
    fn assert_all_succeeded(&self, case: &str) {
        for Request { node, began, took, result } in &self.0 {
            let ran = matches!(result, ClientResult::Own { .. });
            assert!(ran, "{case}: at {began:?}, node {node} answered {result:?} after {took:?}");
        }
    }

    /// The longest request at `node` of those that began in these seconds.
    fn longest(&self, node: usize, within: Range<u64>) -> Duration {
        let counts = |it: &&Request| it.node == node && within.contains(&it.began.as_secs());
        self.0.iter().filter(counts).map(|request| request.took).max().unwrap()
    }

    fn assert_at_limit(&self, case: &str, regions: &[usize], within: Range<u64>) {
        for region in regions.iter().copied() {
            let took = self.longest(region, within.clone());
            assert!(took <= limit(region, regions), "{case}: {took:?} in region {region}");
        }
    }
}

fn others(region: usize) -> Vec<usize> {
    REGIONS.into_iter().filter(|other| *other != region).collect()
}

#[test]
fn every_region_waits_only_for_its_nearest_neighbour() {
    on_simulated_time(async {
        let regions = Regions::start(1).await;
        let requests = regions.load(&REGIONS, sleep(seconds(5))).await;
        requests.assert_all_succeeded("no fault");
        requests.assert_at_limit("no fault", &REGIONS, 0..5);

        let network = regions.world.process(2).unwrap().1.network();
        assert!(network.leaders.values().all(|reason| *reason == LeaderReason::Nearest));
        for (link, (one, other)) in network.links.iter().zip(LINKS) {
            let measured = link.round_trip.unwrap().as_millis() as u64;
            assert!(measured.abs_diff(round_trip_ms(one, other)) <= 8, "{link:?}");
        }
    });
}

/// The network loses every request that only regions need, so a client fails if one is sent.
#[test]
fn nearby_nodes_send_no_request_that_only_regions_need() {
    let fails_a_client = |round_trip_ms| {
        on_simulated_time(async {
            let regions = Regions::with_round_trips(1, round_trip_ms).await;
            for (from, to) in
                LINKS.into_iter().flat_map(|(one, other)| [(one, other), (other, one)])
            {
                regions.world.network.withhold(id(from), id(to), &[Tickets, Relayed]);
            }
            let requests = regions.load(&REGIONS, sleep(seconds(5))).await;
            requests.0.iter().any(|request| !matches!(request.result, ClientResult::Own { .. }))
        })
    };
    assert!(!fails_a_client(|_, _| 0));
    assert!(fails_a_client(round_trip_ms));
}

#[test]
fn a_node_without_a_replica_is_as_fast_as_the_replica_in_its_region() {
    on_simulated_time(async {
        let (regions, spare) = (Regions::start(1).await, NODES - 1);
        let movers = Movers::new(&regions.world, 1);
        movers.add(spare, seconds(60)).await.unwrap();
        regions.world.wait_until_stable(seconds(60)).await.unwrap();
        for shard in 0..SHARDS {
            let meta = regions.world.process(0).unwrap().1.meta().borrow().clone();
            let replicas = &meta.shards[usize::from(shard)].replicas;
            if let Some(home) = REGIONS.map(id).into_iter().find(|node| !replicas.contains(node)) {
                movers.relocate(0, shard, [id(spare), home], seconds(60)).await.unwrap();
            }
        }
        sleep(seconds(20)).await;

        let requests = regions.load(&[spare], sleep(seconds(3))).await;
        requests.assert_all_succeeded("no replica");
        let took = requests.longest(spare, 0..3);
        assert!(took <= limit(2, &REGIONS), "{took:?}");
    });
}

#[test]
fn a_backup_goes_around_a_broken_link() {
    on_simulated_time(async {
        let regions = Regions::start(1).await;
        let requests = regions.load(&[0], sleep(seconds(2))).await;
        let leaders = regions.leaders(0);
        regions.world.network.sever(id(0), id(2));

        let (machine, client) = regions.world.process(2).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let mut backup = Backup::create(directory.path(), "simulated", SHARDS).unwrap();
        let taken = machine.spawn(async move { take(&client, &mut backup, u64::MAX).await });
        assert_eq!(taken.await.unwrap().unwrap().records, requests.0.len() as u64);
        assert_eq!(regions.leaders(0), leaders, "the backup has waited for other leaders");
    });
}

#[test]
fn a_broken_link_fails_no_client_and_moves_the_leaders_between_its_ends() {
    for (one, other) in LINKS {
        on_simulated_time(async {
            let (regions, case) = (Regions::start(2).await, format!("link {one}-{other}"));
            let middle = 3 - one - other;
            let fault = async {
                sleep(seconds(1)).await;
                regions.cut(one, other);
                sleep(seconds(14)).await;
            };
            regions.load(&REGIONS, fault).await.assert_all_succeeded(&case);
            assert_eq!(regions.leaders(middle), [Some(id(middle)); SHARDS as usize], "{case}");

            let network = regions.world.process(middle).unwrap().1.network();
            let broken = network.links.iter().filter(|link| link.round_trip.is_none());
            assert_eq!(Vec::from_iter(broken.map(|link| link.nodes)), [[id(one), id(other)]]);

            regions.world.join();
            let healed = regions.load(&REGIONS, sleep(seconds(20))).await;
            healed.assert_all_succeeded(&case);
            healed.assert_at_limit(&case, &REGIONS, 16..20);
        });
    }
}

#[test]
fn a_lost_region_only_delays_the_others() {
    for (lost, seed) in [(0, 1), (0, 2), (0, 3), (0, 4), (1, 1), (2, 1)] {
        on_simulated_time(async {
            let (regions, case) = (Regions::start(seed).await, format!("region {lost}, {seed}"));
            let fault = async {
                sleep(seconds(1)).await;
                regions.world.isolate(lost);
                sleep(seconds(8)).await;
            };
            let requests = regions.load(&others(lost), fault).await;
            requests.assert_all_succeeded(&case);
            for region in others(lost) {
                let took = requests.longest(region, 0..9);
                assert!(took <= seconds(4), "{case}: {took:?} in region {region}");
            }
            requests.assert_at_limit(&case, &others(lost), 6..9);
        });
    }
}

#[test]
fn a_region_without_a_majority_fails_quickly() {
    on_simulated_time(async {
        let regions = Regions::start(1).await;
        regions.world.isolate(1);
        let requests = regions.load(&[1], sleep(seconds(4))).await;
        assert!(requests.0.iter().all(|it| matches!(it.result, ClientResult::Other(_))));
        assert!(requests.longest(1, 0..4) < seconds(2));
    });
}

#[test]
fn leaders_leave_a_slow_region() {
    for slow in REGIONS {
        on_simulated_time(async {
            let (regions, case) = (Regions::start(3).await, format!("region {slow}"));
            let one_way = Duration::from_millis(300)..=Duration::from_millis(350);
            for other in others(slow) {
                regions.world.network.delay(id(slow), id(other), one_way.clone());
                regions.world.network.delay(id(other), id(slow), one_way.clone());
            }
            let mut requests = regions.load(&REGIONS, sleep(seconds(25))).await;

            // With some seeds, one claim that meets the jump in delay runs out of time.
            let is_refused_at_onset = |request: &Request| {
                let ClientResult::Other(answer) = &request.result else { return false };
                request.began < seconds(1) && answer == "ShardUnavailable"
            };
            if let Some(index) = requests.0.iter().position(is_refused_at_onset) {
                requests.0.remove(index);
            }
            requests.assert_all_succeeded(&case);
            requests.assert_at_limit(&case, &others(slow), 20..25);
        });
    }
}

#[test]
fn a_region_that_keeps_disappearing_gets_no_leaders_back() {
    on_simulated_time(async {
        let regions = Regions::start(4).await;
        let flaps = async {
            for _ in 0..5 {
                regions.world.isolate(0);
                sleep(seconds(3)).await;
                regions.world.join();
                sleep(seconds(9)).await;
            }
        };
        let requests = regions.load(&others(0), flaps).await;
        requests.assert_all_succeeded("flapping");
        requests.assert_at_limit("flapping", &others(0), 24..60);
    });
}
