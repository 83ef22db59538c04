//! Disks are copied from a cluster that is busy, or that lacks a node. Such a copy later says that
//! it has granted keys without its peers, although those were the real cluster's grants.

use std::cell::RefCell;
use std::time::Duration;

use cluster::testing::simulation::Host;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::time::sleep;

use super::former_hosts::{A_WHILE, DIVERGED, MOVED, boot, grant_keys_at, stay_out};
use super::{Scene, TIMEOUT, client, copy_of, is_ready, play, says, until};
use crate::history::{Name, Seen};
use crate::recovery::grant_keys;
use crate::world::{FIRST, World, generator, id};

const CLIENTS: usize = 4;
const CLIENT_PAUSE: Duration = Duration::from_millis(50);

/// Gives each shard more entries than the elections of a second cluster could, and far fewer than
/// its checksums cover.
const TRAFFIC: Duration = Duration::from_secs(5);

/// Former hosts know only the old addresses.
pub(super) fn reach_only_the_first_node(world: &mut World) {
    world.network.sever(copy_of(1), id(2));
    world.network.sever(copy_of(2), id(1));
}

impl Scene {
    /// Claims new keys at the moved nodes, and returns those that were granted. Others are still in
    /// flight then.
    pub(super) async fn serve_traffic(&self, prefix: &str) -> Vec<Name> {
        until("both serve", || MOVED.iter().all(|node| is_ready(&self.client(*node)))).await;

        let granted = RefCell::new(Vec::new());
        let run_client = async |client: usize| {
            for key in 0_u32.. {
                let name = Name { tenant: "acme", key: format!("{prefix}-{client}-{key}") };
                self.users.until_granted(MOVED[client % 2], &name, 1).await;
                granted.borrow_mut().push(name);
                sleep(CLIENT_PAUSE).await;
            }
        };
        let end = async {
            until("the cluster grants keys", || !granted.borrow().is_empty()).await;
            sleep(TRAFFIC).await;

            // The followers have yet to learn that this grant is committed.
            let so_far = granted.borrow().len();
            while granted.borrow().len() == so_far {
                sleep(Duration::from_millis(1)).await;
            }
        };

        tokio::select! {
            biased;
            () = end => {}
            _ = join_all((0..CLIENTS).map(run_client)) => {}
        }
        granted.into_inner()
    }

    pub(super) async fn stop(&self, node: usize) {
        self.world.down(node);
        self.world.host(node).lock().await.stop().await;
    }

    async fn start(&self, node: usize) {
        assert!(self.world.start(node, &mut *self.world.host(node).lock().await).await);
    }

    /// Restarts every node in turn. None has checksums of earlier entries afterwards.
    async fn deploy(&self) {
        for node in 0..FIRST {
            self.stop(node).await;
            self.start(node).await;
            self.world.ready(FIRST, TIMEOUT).await.unwrap();
        }
    }

    async fn restart_without_the_first_node(&self) {
        for node in 0..FIRST {
            self.kill(node).await;
        }
        for node in MOVED {
            self.start(node).await;
        }
    }

    /// Switches two nodes off, starts them elsewhere, and returns their former hosts.
    pub(super) async fn move_nodes(&self) -> Vec<Host> {
        let mut former = Vec::new();
        for node in MOVED {
            self.world.down(node);
            let mut host = self.world.host(node).lock().await;
            host.cut_power();
            former.push(host.duplicate(copy_of(node)));
        }

        self.world.start_all().await;
        self.world.ready(FIRST, TIMEOUT).await.unwrap();
        former
    }

    /// Restarts `node` from the disk of its `former` host.
    async fn revert(&self, node: usize, former: &mut Host) {
        self.kill(node).await;
        self.world.host(node).lock().await.roll_back(former.copy_directory());
        self.start(node).await;
    }

    fn has_stopped(&self) -> bool {
        (0..FIRST).any(|node| says(&self.client(node), DIVERGED))
    }

    pub(super) async fn assert_serves_and_keeps(&self, keys: &[Name]) {
        self.world.ready(FIRST, TIMEOUT).await.unwrap();
        // The latest keys are those that a copy lacks.
        for (node, name) in (0..FIRST).cycle().zip(keys.iter().rev().take(24)) {
            let seen = self.users.look(node, name, TIMEOUT).await;
            assert!(!matches!(seen, None | Some(Seen::Absent)), "{} can run again", name.key);
        }
    }
}

#[test]
fn node_that_starts_from_a_copy_with_unverified_grants_stops_nobody() {
    play(reach_only_the_first_node, async |scene| {
        scene.kill(1).await;
        scene.kill(2).await;
        scene.start(2).await;
        until("it serves", || is_ready(&scene.client(2))).await;
        grant_keys(&scene.users, 2, "unverified").await;
        sleep(Duration::from_secs(1)).await;
        let mut copy = scene.world.host(2).lock().await.duplicate(copy_of(2));

        scene.start(1).await;
        let keys = scene.serve_traffic("later").await;
        scene.deploy().await;
        scene.revert(2, &mut copy).await;

        sleep(A_WHILE).await;
        scene.assert_serves_and_keeps(&keys).await;
        assert!(scene.alerts(0) > 0);
    });
}

#[test]
fn former_hosts_that_apply_the_tail_of_their_logs_stop_nobody() {
    play(reach_only_the_first_node, async |scene| {
        scene.serve_traffic("before").await;
        let mut former = scene.move_nodes().await;
        let keys = scene.serve_traffic("later").await;

        scene.stop(0).await;
        boot(&mut former).await;
        until("the former hosts serve", || former.iter().all(|host| is_ready(&client(host)))).await;
        scene.start(0).await;

        sleep(A_WHILE).await;
        scene.assert_serves_and_keeps(&keys).await;
        stay_out(&former).await;
    });
}

#[test]
fn former_hosts_that_once_served_without_their_witness_stop_nobody() {
    play(reach_only_the_first_node, async |scene| {
        scene.restart_without_the_first_node().await;
        scene.serve_traffic("unverified").await;
        let mut former = scene.move_nodes().await;
        let keys = scene.serve_traffic("later").await;

        scene.stop(0).await;
        scene.start(0).await;
        scene.world.ready(FIRST, TIMEOUT).await.unwrap();
        boot(&mut former).await;

        stay_out(&former).await;
        scene.assert_serves_and_keeps(&keys).await;
        assert_eq!(scene.alerts(0), 2);
    });
}

/// What becomes of the disks that a move has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Reverted,
    BootBesideWitness,
    IdleSecondCluster,
    ServingSecondCluster,
}

const FATES: [Fate; 4] =
    [Fate::Reverted, Fate::BootBesideWitness, Fate::IdleSecondCluster, Fate::ServingSecondCluster];

#[test]
fn moves_under_traffic_lose_no_key_unnoticed_and_stop_no_cluster_without_a_fork() {
    play(reach_only_the_first_node, async |scene| {
        let mut random = generator(scene.seed, 2);
        let mut keys = scene.serve_traffic("first").await;

        for round in 0..3 {
            let fate = FATES[random.random_range(0..FATES.len())];
            let is_unverified = random.random();
            let has_checksums = random.random_ratio(1, 3);
            println!("{fate:?}, unverified: {is_unverified}, checksums: {has_checksums}");

            if is_unverified {
                scene.restart_without_the_first_node().await;
            }
            keys.extend(scene.serve_traffic(&format!("before-{round}")).await);
            let mut former = scene.move_nodes().await;
            keys.extend(scene.serve_traffic(&format!("after-{round}")).await);
            if !has_checksums {
                scene.deploy().await;
            }

            let is_apart = matches!(fate, Fate::IdleSecondCluster | Fate::ServingSecondCluster);
            if fate == Fate::Reverted {
                scene.revert(MOVED[0], &mut former[0]).await;
            } else if is_apart {
                scene.form_second_cluster(&mut former).await;
            } else {
                boot(&mut former).await;
            }
            if fate == Fate::ServingSecondCluster {
                grant_keys_at(&former[0]).await;
            }
            scene.link_first_node(MOVED.map(copy_of), true);
            sleep(A_WHILE).await;

            if scene.has_stopped() {
                // Even idle copies can commit an entry of their tail that the cluster has dropped.
                assert!(is_apart && has_checksums, "the cluster has stopped without a proof");
                return;
            }
            if fate == Fate::ServingSecondCluster {
                assert!(!has_checksums, "the keys of a second cluster can run again");
                assert!(scene.alerts(0) > 0, "a second cluster has gone unnoticed");
            }
            if fate != Fate::Reverted {
                stay_out(&former).await;
            }
            scene.assert_serves_and_keeps(&keys).await;

            drop(former);
            for node in 0..FIRST {
                scene.touch(node, "accept-divergence").await;
            }
        }
    });
}
