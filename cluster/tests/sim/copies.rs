//! Processes that run on copies of the nodes' disks. Every host dials every other, so copies also
//! reach each other, and the originals reach them.

mod former_hosts;
mod moves;
mod overrides;

use std::time::Duration;

use cluster::features::PROCESS_IDS;
use cluster::testing::simulation::Host;
use cluster::{Client, NodeId, Readiness};
use tokio::time::{Instant, sleep};

use super::history::{History, Name, Seen};
use super::recovery::grant_keys;
use super::repetitions;
use super::run::on_simulated_time;
use super::upstream::Upstream;
use super::workload::Users;
use super::world::{FIRST, World, generator, id};

const TIMEOUT: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(10);

const REJECTED: &str = "rejects this process";
const ROLLED_BACK: &str = "rolled back";

struct Scene {
    seed: u64,
    world: World,
    users: Users,
}

/// The host with the copy of a node.
fn copy_of(node: usize) -> NodeId {
    id(100 + node)
}

fn client(host: &Host) -> Client {
    host.node().unwrap().1.client().clone()
}

fn is_ready(client: &Client) -> bool {
    client.readiness() == Readiness::Ready
}

fn says(client: &Client, words: &str) -> bool {
    matches!(client.readiness(), Readiness::NotReady(why) if why.contains(words))
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out: {what}");
        sleep(STEP).await;
    }
}

/// Plays a script within one region, and between distant ones.
fn play(configure: impl Fn(&mut World), script: impl AsyncFn(Scene)) {
    for seed in 1..=repetitions(2, 40) {
        println!("seed {seed}");
        on_simulated_time(async {
            let history = History::begin();
            let mut world = World::of(FIRST, history.clone(), &mut generator(seed, 0));
            if seed % 2 == 0 {
                world = world.spread(|_, _| 150);
            }
            configure(&mut world);
            for node in 0..FIRST {
                world.host(node).lock().await.allow_log_reversion();
            }

            world.start_all().await;
            sleep(Duration::from_secs(10)).await;
            world.ready(FIRST, TIMEOUT).await.unwrap();
            let users = Users::new(world.clone(), Upstream::reliable(history));
            script(Scene { seed, world, users }).await;
        });
    }
}

impl Scene {
    fn client(&self, node: usize) -> Client {
        self.world.process(node).unwrap().1
    }

    /// Copies the disks of `nodes`, lets the originals go on, and then starts the copies.
    async fn start_copies(&self, nodes: &[usize]) -> Vec<Host> {
        let mut copies = Vec::new();
        for node in nodes {
            copies.push(self.world.host(*node).lock().await.duplicate(copy_of(*node)));
        }
        sleep(Duration::from_secs(2)).await;

        for copy in &mut copies {
            copy.start().await.unwrap();
        }
        copies
    }

    /// How many copies the status of `node` names as a possible second cluster.
    fn alerts(&self, node: usize) -> usize {
        cluster::unverified_copies(&self.client(node)).len()
    }

    async fn kill(&self, node: usize) {
        self.world.down(node);
        self.world.host(node).lock().await.kill();
    }

    /// For longer than a rejected process waits, every original is ready and no copy is.
    async fn stays_undisturbed(&self, copies: &[Host]) {
        for _ in 0..240 {
            self.world.ready(FIRST, Duration::ZERO).await.unwrap();
            assert!(copies.iter().all(|copy| client(copy).readiness() != Readiness::Ready));
            sleep(5 * STEP).await;
        }
        for copy in copies.iter().map(client) {
            assert!(says(&copy, REJECTED), "{:?}", copy.readiness());
            assert!(!copy.leads_metadata());
        }
    }

    /// Whether the cluster has every key that [`grant_keys`] has claimed with this prefix.
    async fn has_keys(&self, node: usize, prefix: &str) -> bool {
        for key in 0..8 {
            let name = Name { tenant: "acme", key: format!("{prefix}-{key}") };
            if matches!(self.users.look(node, &name, TIMEOUT).await, None | Some(Seen::Absent)) {
                return false;
            }
        }
        true
    }
}

#[test]
fn copies_are_rejected_and_named_and_disturb_no_original() {
    play(
        |_| {},
        async |scene| {
            for nodes in [&[2][..], &[1, 2], &[0, 1, 2]] {
                let copies = scene.start_copies(nodes).await;
                scene.stays_undisturbed(&copies).await;
                let named = cluster::duplicates(&scene.client(2));
                assert!(named.iter().map(|it| it.node).eq(nodes.iter().copied().map(id)));
            }

            scene.stays_undisturbed(&[]).await;
            assert_eq!(cluster::duplicates(&scene.client(2)), []);
        },
    );
}

#[test]
fn copies_of_a_majority_stay_out_while_the_only_node_that_they_reach_is_down() {
    play(
        |world| {
            world.network.sever(copy_of(1), id(2));
            world.network.sever(copy_of(2), id(1));
        },
        async |scene| {
            let copies = scene.start_copies(&[1, 2]).await;
            scene.stays_undisturbed(&copies).await;

            scene.kill(0).await;
            sleep(Duration::from_secs(15)).await;
            assert!(copies.iter().all(|copy| says(&client(copy), REJECTED)));

            scene.world.start_all().await;
            sleep(Duration::from_secs(15)).await;
            scene.stays_undisturbed(&copies).await;
        },
    );
}

/// Starts copies of all nodes, which accept each other before they meet any original. The first
/// node is down, so nobody rejects its copy.
async fn start_copies_apart(scene: &Scene) -> Vec<Host> {
    scene.kill(0).await;
    sleep(Duration::from_secs(5)).await;
    for copy in (0..FIRST).map(copy_of) {
        (1..FIRST).for_each(|node| scene.world.network.sever(copy, id(node)));
    }

    let copies = scene.start_copies(&[0, 1, 2]).await;
    until("the copies serve", || copies.iter().all(|copy| is_ready(&client(copy)))).await;
    (1..FIRST).for_each(|node| scene.world.network.heal(copy_of(0), id(node)));
    copies
}

/// The originals cannot tell this from being the former hosts of a cluster that has moved on.
#[test]
fn originals_that_a_second_cluster_has_rejected_stay_sidelined_once_it_is_gone() {
    play(
        |_| {},
        async |scene| {
            let copies = start_copies_apart(&scene).await;
            let all_say = |words| (1..FIRST).all(|node| says(&scene.client(node), words));
            until("the originals are rejected", || all_say(REJECTED)).await;

            drop(copies);
            for node in 1..FIRST {
                scene.kill(node).await;
            }
            scene.world.start_all().await;
            sleep(Duration::from_secs(15)).await;
            assert!(all_say(ROLLED_BACK));
        },
    );
}

#[test]
fn copy_without_a_process_id_is_rejected() {
    play(
        |world| world.network.set_wire_version(copy_of(2), PROCESS_IDS - 1),
        async |scene| {
            let _copies = scene.start_copies(&[2]).await;
            scene.stays_undisturbed(&[]).await;
            assert_eq!(cluster::duplicates(&scene.client(0)).len(), 1);
        },
    );
}

#[test]
fn peers_that_chose_differently_settle_on_one_process() {
    play(
        |world| world.network.sever(copy_of(2), id(0)),
        async |scene| {
            scene.world.network.sever(id(2), id(1));
            let copies = scene.start_copies(&[2]).await;
            sleep(Duration::from_secs(5)).await;
            grant_keys(&scene.users, 0, "split").await;

            scene.world.network.heal(id(2), id(1));
            scene.world.network.heal(copy_of(2), id(0));
            sleep(Duration::from_secs(2)).await;
            grant_keys(&scene.users, 1, "settling").await;
            let both = [scene.client(2), client(&copies[0])];
            until("one serves and the other is rejected", || {
                both.iter().any(|it| it.readiness() == Readiness::Ready)
                    && both.iter().any(|it| says(it, REJECTED))
            })
            .await;

            drop(copies);
            scene.world.ready(FIRST, TIMEOUT).await.unwrap();
            assert!(scene.has_keys(2, "split").await && scene.has_keys(2, "settling").await);
        },
    );
}

#[test]
fn original_that_lacks_what_its_copy_acknowledged_returns_as_rolled_back() {
    play(
        |_| {},
        async |scene| {
            // The original keeps running, so only its return can make it check itself.
            (0..2).for_each(|peer| scene.world.network.sever(id(2), id(peer)));
            let copies = scene.start_copies(&[2]).await;
            until("the copy serves", || client(&copies[0]).readiness() == Readiness::Ready).await;
            scene.kill(1).await;
            grant_keys(&scene.users, 0, "acknowledged").await;

            scene.world.join();
            until("the original is rejected", || says(&scene.client(2), REJECTED)).await;
            drop(copies);
            until("it raises the alarm", || says(&scene.client(2), ROLLED_BACK)).await;

            sleep(Duration::from_secs(3)).await;
            let witness = scene.client(0);
            let fault = cluster::node_fault(&witness, id(2)).unwrap();
            assert!(fault.contains(ROLLED_BACK), "{fault}");
            for shard in witness.status().shards.iter().filter(|shard| shard.leader.is_some()) {
                assert!(cluster::has_former_leader(&witness, shard.shard));
            }

            scene.world.start_all().await;
            scene.world.ready(FIRST, TIMEOUT).await.unwrap();
            assert!(scene.has_keys(2, "acknowledged").await);
        },
    );
}

#[test]
fn restart_after_a_power_cut_is_accepted_within_a_second() {
    play(
        |_| {},
        async |scene| {
            scene.world.down(2);
            scene.world.host(2).lock().await.cut_power();
            scene.world.start_all().await;

            sleep(Duration::from_secs(1)).await;
            assert!(scene.client(2).status().members.iter().all(|member| member.connected));
            scene.world.ready(FIRST, TIMEOUT).await.unwrap();
        },
    );
}
