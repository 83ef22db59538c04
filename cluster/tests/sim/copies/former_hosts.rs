//! The second and the third node have moved together, and their former hosts boot again. Those know
//! only the old addresses, so they reach the first node and each other.

use std::time::Duration;

use cluster::features::{OLDEST, PROCESS_IDS, SUPPORTED};
use cluster::testing::simulation::Host;
use cluster::{NodeId, Readiness};
use protocol::{Command, Outcome};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{ROLLED_BACK, STEP, Scene, TIMEOUT, client, copy_of, is_ready, play, says, until};
use crate::gateway;
use crate::history::Name;
use crate::recovery::grant_keys;
use crate::workload::claim;
use crate::world::{FIRST, generator, id};

pub(super) const DIVERGED: &str = "diverged from node";
pub(super) const MOVED: [usize; 2] = [1, 2];

/// Longer than any process waits before it accepts another.
pub(super) const A_WHILE: Duration = Duration::from_secs(15);

/// Plays a script for former hosts of each wire version, after a move and some grants.
pub(super) fn play_after_move(versions: &[u16], script: impl AsyncFn(&Scene, &mut [Host])) {
    for version in versions {
        println!("former hosts with version {version}");
        play(
            |world| {
                world.first_version = OLDEST.max(*version);
                for node in MOVED {
                    world.network.set_wire_version(copy_of(node), *version);
                }
                world.network.sever(copy_of(1), id(2));
                world.network.sever(copy_of(2), id(1));
            },
            async |scene| {
                // The first node's restart upgrades the cluster, but not the former hosts.
                scene.kill(0).await;
                let mut former = Vec::new();
                for node in MOVED {
                    scene.kill(node).await;
                    former.push(scene.world.host(node).lock().await.duplicate(copy_of(node)));
                }
                scene.world.start_all().await;
                scene.world.ready(FIRST, TIMEOUT).await.unwrap();
                grant_keys(&scene.users, 0, "moved").await;

                script(&scene, &mut former).await;
            },
        );
    }
}

pub(super) async fn boot(hosts: &mut [Host]) {
    for host in hosts {
        host.kill();
        host.start().await.unwrap();
    }
}

/// The sum of the applied indexes of a host's shards.
pub(super) fn applied(host: &Host) -> u64 {
    let shards = client(host).status().shards;
    shards.iter().filter_map(|it| it.replica).map(|it| it.applied_index).sum()
}

pub(super) async fn stay_out(hosts: &[Host]) {
    let end = Instant::now() + A_WHILE;
    while Instant::now() < end {
        assert!(!hosts.iter().map(client).any(|copy| is_ready(&copy)));
        sleep(5 * STEP).await;
    }
}

pub(super) async fn grant_keys_at(host: &Host) {
    let (machine, node) = host.node().unwrap();
    let client = node.client().clone();
    let grant = machine.spawn(async move {
        for key in 0..8 {
            let name = Name { tenant: "acme", key: format!("second-{key}") };
            let command = Command::Claim(claim(&client, &name, 0, 1).unwrap());
            let decided = client.submit(command, gateway::now() + TIMEOUT).await;
            assert!(matches!(decided.unwrap().outcome, Outcome::Granted { .. }));
        }
    });
    grant.await.unwrap();
}

impl Scene {
    /// Breaks or repairs the links between the first node and `hosts`.
    pub(super) fn link_first_node(&self, hosts: [NodeId; 2], is_up: bool) {
        for host in hosts {
            match is_up {
                true => self.world.network.heal(id(0), host),
                false => self.world.network.sever(id(0), host),
            }
        }
    }

    pub(super) async fn assert_originals_serve(&self) {
        self.world.ready(FIRST, TIMEOUT).await.unwrap();
        assert!(self.has_keys(0, "moved").await);
        grant_keys(&self.users, 0, "afterwards").await;
    }

    /// Lets the former hosts form a cluster, while they do not reach the first node.
    pub(super) async fn form_second_cluster(&self, former: &mut [Host]) {
        self.link_first_node(MOVED.map(copy_of), false);
        boot(former).await;
        until("the former hosts serve", || former.iter().all(|host| is_ready(&client(host)))).await;
    }

    /// Lets a second cluster serve, and then meet a witness whose checksums reach its log.
    pub(super) async fn stop_for_second_cluster(&self, former: &mut [Host]) {
        self.form_second_cluster(former).await;
        grant_keys_at(&former[0]).await;
        self.link_first_node(MOVED.map(copy_of), true);
        until("all stop", || (0..FIRST).all(|node| says(&self.client(node), DIVERGED))).await;
    }

    /// A restarted node has no checksums of earlier entries.
    async fn restart_first_node(&self) {
        self.kill(0).await;
        self.world.start_all().await;
    }
}

#[test]
fn former_hosts_stay_sidelined_when_they_restart_without_their_witness() {
    play_after_move(&[PROCESS_IDS - 1, SUPPORTED], async |scene, former| {
        boot(former).await;
        stay_out(former).await;
        scene.assert_originals_serve().await;

        scene.kill(0).await;
        boot(former).await;
        stay_out(former).await;
        for copy in former.iter().map(client) {
            assert!(says(&copy, ROLLED_BACK));
            assert_ne!(copy.traffic_readiness(None), Readiness::Ready);
        }

        scene.world.start_all().await;
        stay_out(former).await;
        scene.world.ready(FIRST, TIMEOUT).await.unwrap();
    });
}

#[test]
fn majority_returns_after_its_witness_was_alone_with_the_former_hosts() {
    play_after_move(&[PROCESS_IDS - 1, SUPPORTED], async |scene, former| {
        boot(former).await;
        stay_out(former).await;

        scene.link_first_node(MOVED.map(id), false);
        stay_out(former).await;
        scene.link_first_node(MOVED.map(id), true);
        scene.assert_originals_serve().await;
        stay_out(former).await;
    });
}

#[test]
fn original_returns_beside_its_former_host_although_there_is_no_quorum_without_it() {
    play_after_move(&[PROCESS_IDS, SUPPORTED], async |scene, former| {
        scene.kill(1).await;
        scene.kill(2).await;
        boot(&mut former[..1]).await;
        stay_out(&former[..1]).await;

        scene.world.start(1, &mut *scene.world.host(1).lock().await).await;
        scene.world.ready(2, TIMEOUT).await.unwrap();
        assert!(scene.has_keys(1, "moved").await);
    });
}

#[test]
fn second_cluster_that_has_granted_nothing_is_sidelined_and_stops_nobody() {
    for restarts_witness in [false, true] {
        play_after_move(&[SUPPORTED], async |scene, former| {
            scene.form_second_cluster(former).await;
            if restarts_witness {
                scene.restart_first_node().await;
            }

            scene.link_first_node(MOVED.map(copy_of), true);
            until("they stop", || !former.iter().any(|host| is_ready(&client(host)))).await;
            stay_out(former).await;
            scene.assert_originals_serve().await;
        });
    }
}

#[test]
fn idle_second_cluster_stops_nobody_although_an_original_is_down() {
    play_after_move(&[SUPPORTED], async |scene, former| {
        scene.form_second_cluster(former).await;
        scene.kill(2).await;
        scene.link_first_node(MOVED.map(copy_of), true);
        until("they stop", || !former.iter().any(|host| is_ready(&client(host)))).await;
        sleep(A_WHILE).await;

        // A copy whose log has not forked may catch up, and stand in for the original.
        let moved = applied(&*scene.world.host(0).lock().await);
        assert!(former.iter().all(|host| !is_ready(&client(host)) || applied(host) >= moved));
        scene.world.ready(2, Duration::ZERO).await.unwrap();

        former.iter_mut().for_each(Host::kill);
        scene.world.start_all().await;
        scene.assert_originals_serve().await;
    });
}

#[test]
fn second_cluster_without_self_reports_that_has_granted_keys_stops_the_originals() {
    play_after_move(&[PROCESS_IDS - 1], async |scene, former| {
        scene.stop_for_second_cluster(former).await;
        stay_out(former).await;
    });
}

#[test]
fn second_cluster_beyond_the_checksums_is_sidelined_and_reported() {
    play_after_move(&[SUPPORTED], async |scene, former| {
        scene.form_second_cluster(former).await;
        grant_keys_at(&former[0]).await;
        boot(former).await;
        scene.stop(0).await;
        scene.world.start_all().await;

        scene.link_first_node(MOVED.map(copy_of), true);
        until("every node names both", || (0..FIRST).all(|node| scene.alerts(node) == 2)).await;
        stay_out(former).await;
        scene.assert_originals_serve().await;

        former.iter_mut().for_each(Host::kill);
        sleep(A_WHILE).await;
        assert_eq!(scene.alerts(1), 2, "the keys are still missing");
    });
}

/// The model has more schedules, but only this has the real timeouts and races.
#[test]
fn no_schedule_lets_former_hosts_serve_old_state_or_stop_the_originals() {
    play_after_move(&[PROCESS_IDS - 1, SUPPORTED], async |scene, former| {
        let moved = applied(&*scene.world.host(0).lock().await);
        boot(former).await;
        stay_out(former).await;

        let mut random = generator(scene.seed, 1);
        let mut has_taken_over = false;
        for _ in 0..8 {
            let node = random.random_range(0..FIRST);
            match random.random_range(0..6) {
                0 => scene.kill(node).await,
                1 => scene.world.start_all().await,
                2 => boot(former).await,
                3 => scene.link_first_node(MOVED.map(id), random.random()),
                4 => scene.link_first_node(MOVED.map(copy_of), random.random()),
                _ => scene.restart_first_node().await,
            }

            for _ in 0..random.random_range(1..150) {
                for host in former.iter().filter(|host| is_ready(&client(host))) {
                    assert!(applied(host) >= moved, "a former host serves its old state");
                    has_taken_over = true;
                }
                sleep(10 * STEP).await;
            }
        }

        scene.link_first_node(MOVED.map(id), true);
        scene.world.start_all().await;
        if !has_taken_over {
            former.iter_mut().for_each(Host::kill);
            scene.assert_originals_serve().await;
        }
    });
}
