//! The continuous backup, in a cluster whose disks go back in time or run twice.

mod location;
mod schedules;
mod stage;

use std::time::Duration;

use cluster::features::SUPPORTED;
use cluster::{NodeId, ShardId};
use tokio::time::sleep;

use self::location::Location;
use self::stage::{Stage, status_of};
use super::run::on_simulated_time;
use super::world::{FIRST, SHARDS};

/// Several rounds of the backup, and an election.
const A_WHILE: Duration = Duration::from_secs(12);

fn play(version: u16, script: impl AsyncFnOnce(Stage)) {
    on_simulated_time(async { script(Stage::start(1, version).await).await });
}

impl Stage {
    /// Backs up 30 keys, and returns to a snapshot that lacks them.
    async fn lose_backed_up_keys(&self, is_location_down: bool) {
        let snapshot = self.snapshot().await;
        self.pay(30).await;
        self.backed_up().await;
        self.location.set_down(is_location_down);
        self.roll_back(snapshot).await;
    }

    /// Lets the new history overtake the backup before its first round.
    async fn overtake_unseen(&self) {
        self.lose_backed_up_keys(true).await;
        self.pay(90).await;
        self.location.set_down(false);
    }

    fn bytes_written(&self) -> usize {
        self.location.contents.lock().unwrap().written
    }

    /// The bytes that the backup writes during `change`, and until it is current again.
    async fn cost_of(&self, change: impl Future<Output = ()>) -> usize {
        // Earlier changes first move from the journal into parts.
        self.backed_up().await;
        sleep(2 * A_WHILE).await;

        let before = self.bytes_written();
        change.await;
        self.assert_backup_is_whole().await;
        self.bytes_written() - before
    }
}

#[test]
fn backup_with_lost_keys_stays_stopped_until_it_gets_a_new_location() {
    play(SUPPORTED, async |mut stage| {
        stage.lose_backed_up_keys(false).await;
        let objects = stage.location.names();
        sleep(A_WHILE).await;
        stage.pay(90).await;

        for _ in 0..2 {
            sleep(A_WHILE).await;
            for node in 0..FIRST {
                let status = stage.status(node).await;
                assert!(status.is_stopped, "{status:?}");
                assert!(status.error.unwrap().contains("new, empty location"));
            }
            stage.restart_all().await;
        }
        assert_eq!(stage.location.names(), objects);
        assert_eq!(stage.restorable().await.completed.len(), 30);
        assert_eq!(stage.keys_hidden_by_backup().await, 0);

        stage.location = Location::default();
        stage.restart_all().await;
        stage.assert_backup_is_whole().await;
    });
}

#[test]
fn cluster_with_lost_keys_grants_nothing_until_an_operator_accepts_that_once() {
    play(SUPPORTED, async |stage| {
        stage.lose_backed_up_keys(false).await;
        assert!(!stage.grants_a_key().await);
        stage.restart_all().await;
        assert!(!stage.grants_a_key().await);

        stage.pay(1).await;
        stage.restart_all().await;
        sleep(A_WHILE).await;
        assert!(!stage.is_outdated().await && stage.grants_a_key().await);
    });
}

#[test]
fn location_that_is_down_holds_nothing_until_it_shows_lost_keys() {
    play(SUPPORTED, async |stage| {
        stage.lose_backed_up_keys(true).await;
        stage.pay(1).await;
        assert!(!stage.was_held.get());

        stage.location.set_down(false);
        sleep(A_WHILE).await;
        assert!(!stage.grants_a_key().await);
    });
}

#[test]
fn history_that_overtakes_the_backup_unseen_is_copied_again() {
    play(SUPPORTED, async |stage| {
        stage.overtake_unseen().await;
        stage.assert_backup_is_whole().await;
        assert_eq!(stage.restorable().await.completed.len(), 90);
    });
}

#[test]
fn revert_that_loses_no_key_does_not_stop_the_backup() {
    play(SUPPORTED, async |stage| {
        stage.pay(10).await;
        let snapshot = stage.snapshot().await;
        // Elections take the cursors beyond the snapshot.
        stage.restart_all().await;
        stage.restart_all().await;
        stage.backed_up().await;

        stage.roll_back(snapshot).await;
        stage.assert_backup_is_whole().await;
        stage.pay(10).await;
        stage.assert_backup_is_whole().await;
        assert!(!stage.was_held.get());
    });
}

#[test]
fn refusal_of_former_hosts_stops_only_them() {
    play(SUPPORTED, async |stage| {
        let mut former = stage.leave_former_hosts().await;
        stage.pay(10).await;
        stage.backed_up().await;

        stage.boot_former_hosts(&mut former).await;
        sleep(2 * A_WHILE).await;
        let (machine, node) = former[0].node().unwrap();
        assert!(status_of(machine, node.client().clone()).await.is_stopped);

        // A restart leaves the originals without proof of their own cursors.
        stage.pay(10).await;
        stage.restart_all().await;
        stage.assert_backup_is_whole().await;
        assert_eq!(stage.location.contents.lock().unwrap().foreign_commits, 0);
    });
}

#[test]
fn cursor_without_a_proof_is_replaced_by_one_copy() {
    play(SUPPORTED, async |stage| {
        stage.lose_backed_up_keys(true).await;
        stage.pay(90).await;
        stage.location.remove_proofs();
        stage.location.set_down(false);
        stage.assert_backup_is_whole().await;

        let whole = stage.status(0).await.bytes as usize;
        assert!(stage.cost_of(sleep(A_WHILE)).await < whole / 4);
    });
}

#[test]
fn refusal_of_a_backup_without_an_id_outlasts_restarts() {
    play(SUPPORTED, async |stage| {
        stage.lose_backed_up_keys(true).await;
        stage.location.remove_proofs();
        stage.location.set_down(false);
        assert!(stage.backed_up_or_stopped().await.is_stopped);

        stage.pay(90).await;
        stage.restart_all().await;
        assert!(stage.backed_up_or_stopped().await.is_stopped);
    });
}

#[test]
fn new_leaders_prove_a_cursor_that_is_older_than_their_checksums() {
    play(SUPPORTED, async |stage| {
        stage.pay(600).await;
        let (machine, client) = stage.process(0).await.unwrap();
        let cost = stage.cost_of(async {
            stage.location.set_down(true);
            // A linearizable read adds an entry, and changes no record.
            let names = Vec::from_iter(stage.paid.borrow().iter().map(|it| it.name.clone()));
            let reader = client.clone();
            let reads = machine.spawn(async move {
                for name in names.iter().cycle().take(5000) {
                    reader.read(name, crate::gateway::now() + A_WHILE).await.unwrap();
                }
            });
            reads.await.unwrap();

            for shard in (0..SHARDS).map(ShardId) {
                let status = client.status().shards.remove(usize::from(shard.0));
                assert!(status.replica.unwrap().applied_index > 2048 + 600);
                let successor = NodeId(status.leader.unwrap().0 % FIRST as u64 + 1);
                let client = client.clone();
                let moved = machine.spawn(async move { client.transfer(shard, successor).await });
                moved.await.unwrap().unwrap();
            }
            stage.location.set_down(false);
        });

        let cost = cost.await;
        let whole = stage.status(0).await.bytes as usize;
        assert!(cost < whole / 8, "{cost} of {whole} bytes were written again");
    });
}
