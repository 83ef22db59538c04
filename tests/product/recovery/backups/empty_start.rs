//! A new cluster executes nothing while its backup location may hold its predecessor's keys.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use http::Method;

use super::continuous::{backed_up, fails_with, prepare, restart};
use super::{await_readiness, recreate, succeed};
use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

fn rules() -> String {
    policy(&["a"], &admin("ops", "operator"))
}

/// A stopped cluster that has backed up its orders to the directory "backup".
async fn lost(upstream: &Upstream) -> (Cluster, Vec<Order>) {
    let mut cluster = prepare(rules(), upstream, "backup");
    restart(&mut cluster).await;
    let orders = Vec::from_iter((0..12).map(|number| Order::new(&format!("k{number}"))));
    for order in &orders {
        assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
    }
    backed_up(&cluster).await;
    cluster.kill(0);
    (cluster, orders)
}

/// Sends the orders to all nodes, whether or not they listen yet, until a shard has refused each.
async fn assert_refused(cluster: &Cluster, orders: &[Order]) {
    join_all(orders.iter().enumerate().map(|(node, order)| {
        until("the order is refused", move || async move {
            let Ok(response) = order.try_post(cluster.gateway(node)).await else { return false };
            assert_eq!(response.status, 503, "{response:?}");
            response.text().contains("awaits a restore")
        })
    }))
    .await;
}

#[test]
fn no_node_grants_before_the_restore_even_if_only_one_knows_the_location() {
    run(async {
        let upstream = Upstream::start().await;
        let (old, orders) = lost(&upstream).await;
        let setup = Setup::new(rules(), upstream.address);
        let mut new = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&new, &["ab"]);
        let file = new.folder.path().join("3.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap() + "[backup]\nurl = 'mount'\n").unwrap();
        (0..3).for_each(|node| new.start(node, &[]));
        assert_refused(&new, &orders).await;
        await_readiness(&new, 0, &["node 3 has not yet seen"]).await;
        tokio::time::sleep(Duration::from_secs(8)).await;
        assert_refused(&new, &orders).await;

        fs::rename(old.folder.path().join("backup"), new.folder.path().join("mount")).unwrap();
        await_readiness(&new, 0, &["restore it first"]).await;
        let status = format!("cluster status --api {}", new.api(0));
        until("the status shows the hold", || async {
            new.cli(&status).await.is_ok_and(|it| it.contains("NEW KEYS ARE REFUSED"))
        })
        .await;
        (0..3).for_each(|node| new.kill(node));
        (0..3).for_each(|node| new.start(node, &[]));
        assert_refused(&new, &orders).await;

        succeed(&new, "restore mount").await;
        new.ready().await;
        for (node, order) in orders.iter().enumerate() {
            assert!(order.deliver(new.gateway(node)).await.is_replay());
        }
        assert_eq!(upstream.ledger().len(), orders.len());
    });
}

#[test]
fn only_one_of_three_clusters_that_start_together_executes_a_key() {
    run(async {
        let upstream = Upstream::start().await;
        let shared = tempfile::tempdir().unwrap();
        let location = shared.path().to_str().unwrap();
        let mut clusters = [(); 3].map(|()| prepare(rules(), &upstream, location));
        clusters.iter_mut().for_each(|cluster| cluster.start(0, &[]));

        let order = Order::new("k");
        let statuses = join_all(clusters.iter().map(async |cluster| {
            until("the cluster has seen its location", || async {
                let ready = send(cluster.api(0), Method::GET, "/readyz", &[], "").await;
                ready.is_ok_and(|it| it.status == 200 || it.text().contains("another cluster"))
            })
            .await;
            order.post(cluster.gateway(0)).await.status.as_u16()
        }));
        let mut statuses = statuses.await;
        statuses.sort_unstable();
        assert_eq!(statuses, [201, 503, 503]);
    });
}

#[test]
fn override_is_audited_outlasts_a_restart_and_keeps_the_backup() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, orders) = lost(&upstream).await;
        recreate(&mut cluster).await;
        assert_refused(&cluster, &orders).await;
        let start_empty = "cluster start-empty --config 1.toml --reason staging";
        assert!(cluster.cli(start_empty).await.unwrap().contains("now executes"));
        restart(&mut cluster).await;
        assert!(cluster.cli(start_empty).await.unwrap().contains("nothing was changed"));
        assert_eq!(orders[0].deliver(cluster.gateway(0)).await.status, 201);
        assert_eq!(upstream.executions(&orders[0].key), 2);

        let log = cluster.cli(&format!("audit --api {}", cluster.api(0))).await.unwrap();
        assert!(log.contains("cluster.start-empty") && log.contains("staging"), "{log}");
        fails_with(&cluster, "use an empty location").await;
        assert_eq!(succeed(&cluster, "restore backup --check").await["records"], orders.len());
    });
}
