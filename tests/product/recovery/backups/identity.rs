//! Backups of clusters that share a name are never mixed.

use std::fs;
use std::process::Command;

use super::{fail, recreate, start, succeed};
use crate::recovery::released::unpack;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::seaweedfs::CREDENTIALS;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// The same keys in every cluster, so that their shards reach the same log positions.
async fn complete(cluster: &Cluster, body: &str) -> Vec<Order> {
    let orders: Vec<_> = (0..20).map(|n| Order::new(&format!("key-{n}")).body(body)).collect();
    for order in &orders {
        assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
    }
    orders
}

async fn assert_replayed(cluster: &Cluster, orders: &[Order]) {
    for order in orders {
        let response = order.deliver(cluster.gateway(0)).await;
        assert!(response.is_replay(), "{}", response.text());
    }
}

fn copy(cluster: &Cluster, from: &str, to: &str) {
    let status = Command::new("cp").args(["-a", from, to]).current_dir(&cluster.folder).status();
    assert!(status.unwrap().success());
}

#[test]
fn backup_of_an_earlier_cluster_is_neither_updated_nor_merged() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(1, &upstream, "").await;
        let orders = complete(&cluster, "1").await;
        let first = succeed(&cluster, "backup first").await;
        recreate(&mut cluster).await;
        complete(&cluster, "2").await;

        let other = ["another cluster named \"test\"", first["cluster_id"].as_str().unwrap()];
        fail(&cluster, "backup first", &other).await;
        let second = succeed(&cluster, "backup second").await;
        fail(&cluster, "restore second --check --fill-from first", &other).await;
        cluster.kill(0);
        fail(&cluster, "recover first", &other).await;
        fail(&cluster, "recover recovered --fill-from first --assume-same-cluster", &other).await;
        let recovered = succeed(&cluster, "recover recovered --fill-from second").await;
        assert_eq!(recovered["cluster_id"], second["cluster_id"]);

        recreate(&mut cluster).await;
        succeed(&cluster, "restore first").await;
        assert_replayed(&cluster, &orders).await;

        // The restored cluster can fall back on its source, and takes over its directory.
        cluster.kill(0);
        succeed(&cluster, "recover again --fill-from first").await;
        cluster.start(0, &[]);
        cluster.ready().await;
        fail(&cluster, "backup second", &["another cluster"]).await;
        let third = succeed(&cluster, "backup first").await;
        assert_ne!(third["cluster_id"], first["cluster_id"]);
        assert!(third["unchanged"] == 0 && third["records"] == 20, "{third}");
    });
}

/// Two copies of a data directory have the same cluster ID, and reach the same log positions.
#[test]
fn backup_after_a_rollback_does_not_keep_outdated_shards() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(1, &upstream, "").await;
        cluster.stop(0).await;
        copy(&cluster, "data", "snapshot");
        let mut orders = Vec::new();
        for body in ["1", "2"] {
            fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
            copy(&cluster, "snapshot", "data");
            cluster.start(0, &[]);
            cluster.ready().await;
            orders = complete(&cluster, body).await;
            succeed(&cluster, "backup backup").await;
            cluster.kill(0);
        }
        recreate(&mut cluster).await;
        succeed(&cluster, "restore backup").await;
        assert_replayed(&cluster, &orders).await;
    });
}

#[test]
fn backup_without_a_cluster_id_is_matched_by_its_contents() {
    run(async {
        let upstream = Upstream::start().await;
        let releases = ["5d35907", "266019a-encrypted"];
        let mut clusters = releases.map(|release| unpack(release, &upstream));
        let backups = clusters.each_ref().map(|it| it.folder.path().join("backup"));
        let new = start(1, &upstream, "").await;
        for (cluster, (own, other)) in clusters.iter().zip([(0, 1), (1, 0)]) {
            let (own, other) = (backups[own].display(), backups[other].display());
            fail(&new, &format!("backup {own}"), &["another cluster"]).await;
            fail(cluster, &format!("recover {other}"), &["empty directory"]).await;
            let foreign = format!("recover recovered --fill-from {other}");
            fail(cluster, &foreign, &["--assume-same-cluster"]).await;
            succeed(cluster, "recover recovered --fill-from backup").await;
            copy(cluster, "backup", "updated");
            succeed(cluster, "recover updated").await;
        }

        // After a policy change, only the records show that the cluster is the same.
        let [_, cluster] = &mut clusters;
        cluster.start(0, &[]);
        cluster.ready().await;
        let cluster = &*cluster;
        let policy = fs::read_to_string(cluster.folder.path().join("policy.toml")).unwrap();
        assert_eq!(cluster.apply(0, &format!("{policy}# changed"), false).await.status, 200);
        copy(cluster, "backup", "reused");
        let has_id = || async { succeed(cluster, "backup reused").await["cluster_id"].is_string() };
        until("the upgraded cluster records its ID", has_id).await;
        let report = succeed(cluster, "restore reused --check --fill-from backup").await;
        assert_eq!(report["records"], 24);
    });
}

#[test]
fn invalid_locations_are_rejected() {
    run(async {
        let mut cluster = Setup::single(String::new(), ([127, 0, 0, 1], 9).into()).prepare();
        cluster.environment = CREDENTIALS.to_vec();
        let url = format!("s3://bucket/x?endpoint=http://{}", cluster.api(0));
        for (arguments, expected) in [
            ("backup ftp://bucket/x".to_owned(), "unknown scheme"),
            ("recover dir --fill-from ftp://bucket/x".to_owned(), "unknown scheme"),
            (format!("restore {url}&acl=private"), "unknown parameter"),
            (format!("recover {url}"), "must be a local directory"),
            (format!("restore {url} --fill-from dir"), "must be a local directory"),
            (format!("restore {url} --check"), "Connection refused"),
        ] {
            fail(&cluster, &arguments, &[expected]).await;
        }
        assert!(!["s3:", "gs:"].iter().any(|name| cluster.folder.path().join(name).exists()));

        let file = cluster.folder.path().join("1.toml");
        let config = std::fs::read_to_string(&file).unwrap();
        let check = async |url: &str| {
            std::fs::write(&file, format!("{config}[backup]\nurl = '{url}'\n")).unwrap();
            cluster.cli("config check 1.toml").await
        };
        check(&url).await.unwrap();
        let error = check(&url.replace("bucket", "id:hunter2@bucket")).await.unwrap_err();
        assert!(error.contains("credentials") && !error.contains("hunter2"), "{error}");
    });
}
