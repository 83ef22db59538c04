//! The backup of a single node that returns to a snapshot of its disk.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use http::Method;

use super::continuous::{backed_up, fails_with, prepare, restart, status};
use super::{await_readiness, fail, recreate, succeed};
use crate::support::cluster::Cluster;
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const LACKS_KEYS: &str = "that this cluster lacks";

struct Scenario {
    cluster: Cluster,
    upstream: Upstream,
}

impl Scenario {
    /// Starts a node, and takes a snapshot of its disk.
    async fn start() -> Self {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &admin("ops", "operator"));
        let cluster = prepare(rules, &upstream, "backup");
        let mut scenario = Self { cluster, upstream };
        restart(&mut scenario.cluster).await;
        backed_up(&scenario.cluster).await;

        scenario.cluster.kill(0);
        let paths = [scenario.path("data/1"), scenario.path("snapshot")];
        assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
        restart(&mut scenario.cluster).await;
        scenario
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder.path().join(name)
    }

    /// Leaves the node stopped.
    fn roll_back(&mut self) {
        self.cluster.kill(0);
        fs::remove_dir_all(self.path("data/1")).unwrap();
        fs::rename(self.path("snapshot"), self.path("data/1")).unwrap();
    }

    /// Starts the node, and retries `key` from the first moment at which it listens.
    async fn assert_held(&mut self, key: &str) {
        self.cluster.start(0, &[]);
        until("the key is refused", || async {
            let retry = Order::new(key).try_post(self.cluster.gateway(0)).await;
            retry.is_ok_and(|response| response.text().contains("has lost keys"))
        })
        .await;
        await_readiness(&self.cluster, 0, &["accept-lost-keys"]).await;
        assert_eq!(self.upstream.executions(key), 1);
    }

    async fn accept_lost_keys(&self) {
        let accept = "cluster accept-lost-keys --config 1.toml --reason imported";
        assert!(self.cluster.cli(accept).await.unwrap().contains("now executes"));
    }

    async fn pay(&self, prefix: &str, count: usize) {
        for number in 0..count {
            let order = Order::new(&format!("{prefix}-{number}"));
            assert_eq!(order.deliver(self.cluster.gateway(0)).await.status, 201);
        }
    }

    async fn assert_restore_replays(&mut self, location: &str, prefix: &str, count: usize) {
        recreate(&mut self.cluster).await;
        succeed(&self.cluster, &format!("restore {location}")).await;
        for key in (0..count).map(|number| format!("{prefix}-{number}")) {
            let response = Order::new(&key).deliver(self.cluster.gateway(0)).await;
            assert!(response.is_replay(), "{key}: {response:?}");
            assert_eq!(self.upstream.executions(&key), 1);
        }
    }

    async fn shows_stopped_gauge(&self, value: u8) {
        let expected = format!("oncegate_backup_stopped{{node=\"1\"}} {value}");
        until(&expected, || async {
            let metrics = send(self.cluster.api(0), Method::GET, "/metrics", &[], "").await;
            metrics.unwrap().text().contains(&expected)
        })
        .await;
    }
}

#[test]
fn backup_with_lost_keys_stops_for_good_and_a_new_location_has_the_later_keys() {
    run(async {
        let mut scenario = Scenario::start().await;
        scenario.pay("lost", 30).await;
        backed_up(&scenario.cluster).await;
        scenario.roll_back();
        scenario.assert_held("lost-0").await;
        fails_with(&scenario.cluster, LACKS_KEYS).await;

        let start_empty =
            scenario.cluster.cli("cluster start-empty --config 1.toml --reason r").await;
        assert!(start_empty.unwrap_err().contains("accept-lost-keys"));
        let line = r#"{"tenant":"a","operation":"POST /orders","key":"lost-0","any_request":true,
            "response":{"status":201}}"#;
        fs::write(scenario.path("lost.ndjson"), line.replace('\n', "")).unwrap();
        let import = format!("records import lost.ndjson --api {}", scenario.cluster.api(0));
        scenario.cluster.cli(&import).await.unwrap();
        scenario.accept_lost_keys().await;
        assert!(Order::new("lost-0").deliver(scenario.cluster.gateway(0)).await.is_replay());

        // Every shard overtakes the backup, and the next writer knows only what was stored.
        scenario.pay("later", 90).await;
        restart(&mut scenario.cluster).await;
        let cluster = &scenario.cluster;
        fails_with(cluster, "the backup has stopped").await;
        assert_eq!(status(cluster).await["stopped"], true);
        scenario.shows_stopped_gauge(1).await;
        let table = cluster.cli(&format!("cluster status --api {}", cluster.api(0))).await.unwrap();
        assert!(
            table.contains("BACKUP STOPPED") && table.contains("new, empty location"),
            "{table}"
        );

        let same_location = format!("backup file://{}", scenario.path("backup").display());
        fail(cluster, &same_location, &[LACKS_KEYS]).await;
        assert_eq!(succeed(cluster, "restore backup --check").await["records"], 30);

        fs::create_dir(scenario.path("second")).unwrap();
        let config = fs::read_to_string(scenario.path("1.toml")).unwrap();
        fs::write(scenario.path("1.toml"), config.replace("url = 'backup'", "url = 'second'"))
            .unwrap();
        restart(&mut scenario.cluster).await;
        backed_up(&scenario.cluster).await;
        scenario.shows_stopped_gauge(0).await;
        scenario.assert_restore_replays("second", "later", 90).await;
    });
}

#[test]
fn rollback_that_overtakes_the_backup_while_it_is_unreachable_hides_no_key() {
    run(async {
        let mut scenario = Scenario::start().await;
        scenario.pay("lost", 30).await;
        backed_up(&scenario.cluster).await;
        scenario.roll_back();

        fs::rename(scenario.path("backup"), scenario.path("unmounted")).unwrap();
        restart(&mut scenario.cluster).await;
        // The same keys reach the same shards, so each of them overtakes its cursor.
        for prefix in ["lost", "later"] {
            scenario.pay(prefix, 30).await;
        }
        fs::rename(scenario.path("unmounted"), scenario.path("backup")).unwrap();

        backed_up(&scenario.cluster).await;
        let replayed = Order::new("lost-0").deliver(scenario.cluster.gateway(0)).await;
        scenario.assert_restore_replays("backup", "later", 30).await;
        let restored = Order::new("lost-0").deliver(scenario.cluster.gateway(0)).await;
        assert_eq!(restored.body, replayed.body, "the backup has the other history's response");
    });
}

#[test]
fn backup_stops_if_the_lost_keys_are_in_shards_that_the_snapshot_lacks() {
    run(async {
        let mut scenario = Scenario::start().await;
        let cluster = &scenario.cluster;
        cluster.cli(&format!("cluster reshard --shards 2 --api {}", cluster.api(0))).await.unwrap();
        scenario.pay("lost", 5).await;
        backed_up(cluster).await;

        scenario.roll_back();
        scenario.assert_held("lost-0").await;
        fails_with(&scenario.cluster, "the backup has stopped").await;
        assert_eq!(succeed(&scenario.cluster, "restore backup --check").await["records"], 5);
    });
}

#[test]
fn lost_node_stays_held_while_its_successor_runs() {
    run(async {
        let mut scenario = Scenario::start().await;
        scenario.pay("before", 1).await;
        backed_up(&scenario.cluster).await;
        scenario.cluster.kill(0);

        let location = scenario.path("backup").display().to_string();
        let rules = policy(&["a"], &admin("ops", "operator"));
        let mut successor = prepare(rules, &scenario.upstream, &location);
        successor.start(0, &[]);
        await_readiness(&successor, 0, &["restore it first"]).await;
        succeed(&successor, &format!("restore {location}")).await;
        backed_up(&successor).await;

        scenario.cluster.start(0, &[]);
        await_readiness(&scenario.cluster, 0, &["restored from it"]).await;
        let accept = "cluster accept-lost-keys --config 1.toml --reason mistaken";
        assert!(scenario.cluster.cli(accept).await.unwrap_err().contains("is running"));
        backed_up(&successor).await;
    });
}

#[test]
fn lost_node_that_boots_after_its_restore_executes_nothing() {
    run(async {
        let mut scenario = Scenario::start().await;
        scenario.pay("before", 1).await;
        backed_up(&scenario.cluster).await;
        scenario.cluster.kill(0);
        fs::remove_dir_all(scenario.path("snapshot")).unwrap();
        let paths = [scenario.path("data/1"), scenario.path("snapshot")];
        assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());

        scenario.assert_restore_replays("backup", "before", 1).await;
        let end = format!("cluster end-quarantine --reason r --api {}", scenario.cluster.api(0));
        scenario.cluster.cli(&format!("{end} --force")).await.unwrap();
        scenario.pay("after", 1).await;
        backed_up(&scenario.cluster).await;

        scenario.roll_back();
        scenario.assert_held("after-0").await;
        assert!(Order::new("before-0").deliver(scenario.cluster.gateway(0)).await.is_replay());
        let traffic = send(scenario.cluster.api(0), Method::GET, "/readyz/traffic", &[], "").await;
        assert_eq!(traffic.unwrap().status, 503);

        scenario.accept_lost_keys().await;
        restart(&mut scenario.cluster).await;
        fails_with(&scenario.cluster, "another cluster").await;
        scenario.pay("accepted", 1).await;
    });
}
