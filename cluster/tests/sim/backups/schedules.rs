//! Seeded schedules of rollbacks, former hosts and ordinary faults beside a continuous backup.
//!
//! After every step, a restore must replay each key that the cluster holds and that was completed
//! before `known_until`. At the end, the backup must catch up, unless a rollback has lost grants.
//! Only such a rollback may hold the cluster, and it must if the backup shows that at the start.

use std::time::Duration;

use cluster::features::SUPPORTED;
use cluster::testing::simulation::Host;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::location::Location;
use super::stage::{Snapshot, Stage};
use crate::run::on_simulated_time;
use crate::world::{FIRST, generator, id};
use crate::{repetitions, setting};

const STEPS: usize = 12;

struct Schedule {
    stage: Stage,
    random: StdRng,
    /// With the value of `batches` at that time.
    snapshot: Option<(Snapshot, usize)>,
    former_hosts: Vec<Host>,
    /// How often clients have sent keys.
    batches: usize,
    has_lost_grants: bool,
}

/// `SIM_SEEDS` and `SIM_FIRST` select other seeds.
#[test]
fn no_schedule_hides_a_key_from_a_restore_or_stops_the_backup_without_a_loss() {
    let first = setting("SIM_FIRST").unwrap_or(1);
    for seed in first..first + setting("SIM_SEEDS").unwrap_or(repetitions(6, 100)) {
        println!("seed {seed}");
        on_simulated_time(async {
            let schedule = Schedule {
                stage: Stage::start(seed, SUPPORTED).await,
                random: generator(seed, 1),
                snapshot: None,
                former_hosts: Vec::new(),
                batches: 0,
                has_lost_grants: false,
            };
            schedule.play().await;
        });
    }
}

impl Schedule {
    async fn play(mut self) {
        for _ in 0..STEPS {
            match self.random.random_range(0..10) {
                0..3 => self.copy_or_roll_back().await,
                3..5 => self.copy_or_boot_former_hosts().await,
                5 => self.stage.location.set_down(self.random.random()),
                6 => self.roll_one_node_back().await,
                7 => self.pay_during_a_fault().await,
                _ => self.stage.restart_all().await,
            }
            self.check().await;

            if self.random.random_ratio(2, 3) {
                self.pay().await;
            }
            sleep(Duration::from_millis(self.random.random_range(0..7000))).await;
            self.check().await;
        }

        self.stage.location.set_down(false);
        if self.stage.backed_up_or_stopped().await.is_stopped {
            self.check().await;
            self.stage.location = Location::default();
            self.stage.restart_all().await;
        }
        self.stage.assert_backup_is_whole().await;
    }

    async fn check(&self) {
        assert_eq!(self.stage.keys_hidden_by_backup().await, 0, "a restore would run keys again");
        let status = self.stage.status(0).await;
        assert!(self.has_lost_grants || !status.is_stopped, "{status:?}");
        let was_held = self.stage.was_held.get() || self.stage.is_outdated().await;
        assert!(self.has_lost_grants || !was_held, "a healthy cluster was held");
    }

    async fn pay(&mut self) {
        self.batches += 1;
        self.stage.pay(self.random.random_range(1..25)).await;
    }

    async fn copy_or_roll_back(&mut self) {
        let Some((snapshot, batches)) = self.snapshot.take() else {
            self.snapshot = Some((self.stage.snapshot().await, self.batches));
            return;
        };
        println!("rollback over {} batches", self.batches - batches);
        let is_first_loss = !self.has_lost_grants && batches < self.batches;
        self.has_lost_grants |= is_first_loss;
        // Their disks may have the lost keys, and they would then be the more complete cluster.
        self.former_hosts.clear();

        // While the location is down, the new history can overtake the backup unseen.
        let overtakes = self.random.random_ratio(1, 3);
        self.stage.location.set_down(overtakes);
        let backed_up = self.stage.restorable().await.completed;
        let paid = self.stage.paid.borrow().clone();
        self.stage.roll_back(snapshot).await;
        let lost = &paid[self.stage.paid.borrow().len().min(paid.len())..];
        if is_first_loss && !overtakes && lost.iter().any(|it| backed_up.contains(&it.name)) {
            assert!(self.stage.is_outdated().await, "a lost key could run again");
        }
        if overtakes {
            self.pay().await;
            self.pay().await;
            self.stage.location.set_down(false);
        }
    }

    async fn copy_or_boot_former_hosts(&mut self) {
        if self.former_hosts.is_empty() {
            self.former_hosts = self.stage.leave_former_hosts().await;
            return;
        }

        let foreign_commits =
            |stage: &Stage| stage.location.contents.lock().unwrap().foreign_commits;
        let before = self.stage.restorable().await;
        let commits = foreign_commits(&self.stage);
        self.stage.location.set_down(false);
        self.stage.boot_former_hosts(&mut self.former_hosts).await;
        for _ in 0..8 {
            sleep(Duration::from_secs(2)).await;
            if self.random.random_ratio(1, 4) {
                self.pay().await;
            }

            // Former hosts that lack no grant of the backup cannot know that they are copies. They
            // may vouch for keys that are not backed up yet, but must drop none that are.
            let now = self.stage.restorable().await.completed;
            let paid = self.stage.paid.borrow();
            let mut kept = paid.iter().filter(|it| before.completed.contains(&it.name));
            assert!(kept.all(|it| now.contains(&it.name)), "former hosts have dropped a key");
        }
        self.former_hosts.clear();

        println!("former hosts commit {} times", foreign_commits(&self.stage) - commits);
        if foreign_commits(&self.stage) > commits {
            self.stage.backed_up_or_stopped().await;
        }
    }

    /// The other nodes are witnesses, so nothing is lost.
    async fn roll_one_node_back(&mut self) {
        let node = self.random.random_range(0..FIRST);
        let disk = self.stage.world.host(node).lock().await.copy_directory();
        self.pay().await;
        sleep(Duration::from_secs(3)).await;

        self.stage.kill(node).await;
        self.stage.world.host(node).lock().await.roll_back(disk);
        self.stage.start_all().await;
    }

    /// Leaves deposed leaders, and replicas that must catch up.
    async fn pay_during_a_fault(&mut self) {
        let world = self.stage.world.clone();
        let node = self.random.random_range(0..FIRST);
        match self.random.random_range(0..3) {
            0 => self.stage.kill(node).await,
            1 => world.isolate(node),
            _ => world.network.sever(id(node), id((node + 1) % FIRST)),
        }
        self.pay().await;

        world.join();
        self.stage.start_all().await;
    }
}
