//! The operator follows the manual's ways out of a rollback and of a second cluster.

use std::time::Duration;

use cluster::features::SUPPORTED;
use cluster::testing::simulation::Host;
use cluster::{NodeId, ShardId};
use tokio::time::{Instant, sleep};

use super::former_hosts::{
    A_WHILE, DIVERGED, MOVED, applied, boot, grant_keys_at, play_after_move, stay_out,
};
use super::moves::reach_only_the_first_node;
use super::{ROLLED_BACK, STEP, Scene, TIMEOUT, client, copy_of, is_ready, play, says, until};
use crate::gateway;
use crate::history::Name;
use crate::recovery::grant_keys;
use crate::workload::name_of;
use crate::world::{FIRST, id};

/// A node has seen its signal file by then, and is still on probation.
const NOTICED: Duration = Duration::from_secs(1);

impl Scene {
    pub(super) async fn touch(&self, node: usize, file: &str) {
        self.world.host(node).lock().await.touch(file).unwrap();
    }

    async fn restart(&self, node: usize) {
        self.kill(node).await;
        self.world.start_all().await;
    }

    /// Only a leader knows which entries a node has acknowledged.
    async fn lead(&self, leader: NodeId) {
        let (machine, client) = self.world.process(0).unwrap();
        let transfer = machine.spawn(async move {
            while client.transfer(ShardId(0), leader).await.is_err() {
                sleep(10 * STEP).await;
            }
        });
        tokio::time::timeout(TIMEOUT, transfer).await.unwrap().unwrap();
    }

    /// Starts two nodes from copies that lack the keys `lost-*`. The first node keeps running.
    async fn roll_back_majority(&self) {
        let mut copies = Vec::new();
        for node in MOVED {
            self.kill(node).await;
            copies.push(self.world.host(node).lock().await.copy_directory());
        }
        self.world.start_all().await;
        self.world.ready(FIRST, TIMEOUT).await.unwrap();
        sleep(A_WHILE).await;
        self.lead(id(0)).await;
        grant_keys(&self.users, 0, "lost").await;
        sleep(NOTICED).await;

        for (node, copy) in MOVED.into_iter().zip(copies) {
            self.kill(node).await;
            self.world.host(node).lock().await.roll_back(copy);
        }
        self.world.start_all().await;
        until("both are sidelined", || {
            MOVED.iter().all(|node| says(&self.client(*node), ROLLED_BACK))
        })
        .await;
        sleep(A_WHILE).await;
    }
}

#[test]
fn accepted_rollback_holds_whichever_node_restarts() {
    for (before, after) in [(None, None), (Some(0), None), (None, Some(0)), (None, Some(1))] {
        println!("restarts before the override: {before:?}, after it: {after:?}");
        play(
            |_| {},
            async |scene| {
                scene.roll_back_majority().await;
                if let Some(node) = before {
                    scene.restart(node).await;
                }

                scene.touch(1, "accept-rollback").await;
                sleep(NOTICED).await;
                if let Some(node) = after {
                    scene.restart(node).await;
                }

                scene.world.ready(FIRST, TIMEOUT).await.unwrap();
                assert!(scene.has_keys(2, "lost").await);
            },
        );
    }
}

#[test]
fn accepted_rollback_revives_no_former_host() {
    play_after_move(&[SUPPORTED], async |scene, former| {
        boot(former).await;
        stay_out(former).await;
        scene.roll_back_majority().await;
        let latest = applied(&*scene.world.host(0).lock().await);

        // Once there is a quorum, a former host may catch up and stand in, as after any outage.
        scene.touch(1, "accept-rollback").await;
        let end = Instant::now() + 2 * A_WHILE;
        while Instant::now() < end {
            assert!(former.iter().all(|host| !is_ready(&client(host)) || applied(host) >= latest));
            sleep(5 * STEP).await;
        }
        scene.world.ready(2, Duration::ZERO).await.unwrap();

        former.iter_mut().for_each(Host::kill);
        scene.assert_originals_serve().await;
        assert!(scene.has_keys(1, "lost").await);

        scene.kill(0).await;
        boot(former).await;
        stay_out(former).await;
    });
}

#[test]
fn accepted_rollback_of_one_former_host_revives_no_other() {
    play_after_move(&[SUPPORTED], async |scene, former| {
        boot(former).await;
        stay_out(former).await;

        scene.link_first_node(MOVED.map(copy_of), false);
        former[0].touch("accept-rollback").unwrap();
        boot(former).await;
        stay_out(former).await;
        assert!(says(&client(&former[1]), ROLLED_BACK));
    });
}

/// 0.10.0 left the same state behind when it stopped on a copy's account.
#[test]
fn accepted_divergence_ends_the_stop_for_a_second_cluster() {
    for restarted in [&[][..], &[0], &[0, 1, 2]] {
        play(reach_only_the_first_node, async |scene| {
            scene.serve_traffic("before").await;
            let mut former = scene.move_nodes().await;
            let keys = scene.serve_traffic("later").await;
            let all_have_stopped = || (0..FIRST).all(|node| says(&scene.client(node), DIVERGED));
            scene.stop_for_second_cluster(&mut former).await;

            former.iter_mut().for_each(Host::kill);
            for node in restarted {
                scene.restart(*node).await;
            }
            sleep(A_WHILE).await;
            assert!(all_have_stopped());

            for node in 0..FIRST {
                scene.touch(node, "accept-divergence").await;
                sleep(3 * NOTICED).await;
            }
            scene.assert_serves_and_keeps(&keys).await;
        });
    }
}

#[test]
fn accepted_divergence_holds_right_after_copies_with_a_longer_log_have_stopped() {
    play_after_move(&[SUPPORTED], async |scene, former| {
        scene.form_second_cluster(former).await;
        grant_keys_at(&former[0]).await;
        // Each read adds an entry. A witness judges a longer log only once it has a leader.
        let (machine, node) = former[0].node().unwrap();
        let copy = node.client().clone();
        let reads = machine.spawn(async move {
            for key in 0..80 {
                let name = name_of(&Name { tenant: "acme", key: key.to_string() });
                copy.read(&name, gateway::now() + TIMEOUT).await.unwrap();
            }
        });
        reads.await.unwrap();

        scene.link_first_node(MOVED.map(copy_of), true);
        until("all stop", || (0..FIRST).all(|node| says(&scene.client(node), DIVERGED))).await;
        sleep(A_WHILE).await;

        former.iter_mut().for_each(Host::kill);
        for node in 0..FIRST {
            scene.touch(node, "accept-divergence").await;
        }
        sleep(A_WHILE).await;
        scene.assert_originals_serve().await;
    });
}
