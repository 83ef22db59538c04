//! Backup, recovery and restore while shard sets drain.

use std::fs;

use super::{
    Home, apply, assert_replayed, command, execute, lose_response, start, wait_for_sets, with_homes,
};
use crate::support::cluster::Cluster;
use crate::support::http::{HttpResponse, Order};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

/// The homes at the time of the backup.
const HOMES: [Home; 1] = [("eu", 1, "eu-west", "a")];

/// The shard sets at that time: one was resharded, one home resized, and one removed.
const SETS: [&str; 5] = ["active - 3", "active eu 1", "draining -", "draining eu", "draining us"];

/// A stopped cluster with a copy in the directory `backup`.
struct Lost {
    cluster: Cluster,
    /// Completed before the backup, in every set.
    saved: Vec<(Order, HttpResponse)>,
    /// Indeterminate, in a draining set.
    indeterminate: Order,
    /// Completed after the backup.
    later: Vec<(Order, HttpResponse)>,
}

impl Lost {
    async fn create(upstream: &Upstream) -> Self {
        let homes = [("eu", 2, "eu-west", "a"), ("us", 1, "eu-west", "b")];
        let mut cluster = start(4, &with_homes(&homes, ""), upstream).await;
        let mut saved = execute(&cluster, 0, 4).await;
        let indeterminate = lose_response(&cluster).await;
        command(&cluster, "reshard --shards 3").await;
        saved.extend(execute(&cluster, 0, 2).await);
        apply(&cluster, &with_homes(&HOMES, "")).await;
        saved.extend(execute(&cluster, 0, 2).await);
        wait_for_sets(&cluster, 0, &SETS).await;
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        let later = execute(&cluster, 0, 2).await;
        cluster.kill(0);
        Self { cluster, saved, indeterminate, later }
    }

    /// Restores a directory into a new cluster with other shards and this initial policy.
    async fn restore(
        &self,
        from: &str,
        option: &str,
        policy: &str,
        upstream: &Upstream,
    ) -> Cluster {
        let cluster = start(5, policy, upstream).await;
        let folder = |cluster: &Cluster| cluster.folder.path().join(from);
        fs::rename(folder(&self.cluster), folder(&cluster)).unwrap();
        cluster.cli(&format!("cluster restore {from} --config 1.toml --check")).await.unwrap();
        cluster.cli(&format!("cluster restore {from} --config 1.toml {option}")).await.unwrap();
        cluster
    }

    /// Checks that saved keys are replayed, and that no other key executes.
    async fn assert_quarantined(&self, restored: &Cluster) {
        assert_replayed(restored, 0, &self.saved).await;
        let new = ["a", "b", "c"].repeat(4).into_iter();
        let new = Vec::from_iter(new.map(|tenant| Order::new(&fresh_key()).tenant(tenant)));
        let later = self.later.iter().map(|(order, _)| order);
        for order in later.chain(&new).chain([&self.indeterminate]) {
            let response = order.deliver(restored.gateway(0)).await;
            assert_eq!(response.code(), "outcome-indeterminate", "{order:?}: {response:?}");
        }
    }

    /// Ends the quarantine. New keys then execute, with higher fences than the lost cluster's.
    async fn reopen(&self, restored: &Cluster, upstream: &Upstream) {
        let before = upstream.ledger();
        assert_eq!(before.len(), self.saved.len() + self.later.len() + 1);
        command(restored, "end-quarantine --force --reason reconciled").await;
        let new = execute(restored, 0, 4).await;
        assert_replayed(restored, 0, &new).await;
        assert_replayed(restored, 0, &self.saved).await;
        let response = self.indeterminate.post(restored.gateway(0)).await;
        assert_eq!(response.code(), "outcome-indeterminate");
        let highest = before.iter().map(|execution| execution.fence).max().unwrap();
        let after = upstream.ledger().split_off(before.len());
        assert!(after.iter().all(|execution| execution.fence > highest), "{highest}: {after:?}");
    }
}

#[test]
fn restore_recreates_draining_sets_and_quarantines_later_ones() {
    run(async {
        let upstream = Upstream::start().await;
        let lost = Lost::create(&upstream).await;
        let policy = with_homes(&[], "");
        let mut restored = lost.restore("backup", "--use-backup-policy", &policy, &upstream).await;
        wait_for_sets(&restored, 0, &SETS).await;
        lost.assert_quarantined(&restored).await;

        command(&restored, "reshard --shards 2").await;
        lost.assert_quarantined(&restored).await;
        apply(&restored, &with_homes(&[("eu", 3, "eu-west", "a"), ("us", 2, "eu-west", "b")], ""))
            .await;
        lost.assert_quarantined(&restored).await;
        restored.kill(0);
        restored.start(0, &[]);
        restored.ready().await;
        lost.assert_quarantined(&restored).await;
        lost.reopen(&restored, &upstream).await;
    });
}

#[test]
fn restore_applies_a_policy_with_a_home_that_the_backup_lacks() {
    run(async {
        let upstream = Upstream::start().await;
        let lost = Lost::create(&upstream).await;
        // The home "eu" is gone, and its tenant has another one.
        let policy = with_homes(&[("ap", 2, "eu-west", "a")], "");
        let restored = lost.restore("backup", "--policy policy.toml", &policy, &upstream).await;
        let sets = [&["active - 3", "active ap 2", SETS[2], "draining eu"], &SETS[3..]].concat();
        wait_for_sets(&restored, 0, &sets).await;
        lost.assert_quarantined(&restored).await;
        lost.reopen(&restored, &upstream).await;
    });
}

#[test]
fn recovery_finds_the_records_of_draining_sets() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = Lost::create(&upstream).await;
        lost.cluster.cli("cluster recover recovered --config 1.toml").await.unwrap();
        lost.saved.append(&mut lost.later);
        let policy = with_homes(&HOMES, "");
        let restored = lost.restore("recovered", "--policy policy.toml", &policy, &upstream).await;
        wait_for_sets(&restored, 0, &SETS).await;
        lost.assert_quarantined(&restored).await;
        lost.reopen(&restored, &upstream).await;
    });
}
