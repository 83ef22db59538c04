//! The records that release 0.5.0 gave to a catch-all, although their paths were spellings of
//! other routes; see `scripts/release/path-fixture.sh`.

use std::fs;

use super::{assert_found, post};
use crate::recovery::released::unpack;
use crate::support::cluster::Cluster;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const FIXTURE: &str = "f5ff9293-paths";

/// The paths of completed requests to one route. Each path is also its request's key.
const PAYMENTS: [&str; 4] = ["/v1/pay/a", "/v1/pay/a/", "/v1/PAY/a", "/v1//pay/a"];

async fn check_records(cluster: &Cluster) {
    // The catch-all's record is shared by the tenant, so it must not reach the isolated route.
    let is_withheld =
        async |path| post(cluster, "/v1/isolated/", path).await.text().contains("is withheld");
    until("both listeners have the new rules", async || {
        is_withheld("/v1/isolated/").await && cluster.log(0).matches("policy loaded").count() >= 4
    })
    .await;
    assert!(is_withheld("/v1/isolated").await);

    for key in PAYMENTS {
        for path in PAYMENTS {
            assert_found(cluster, key, path).await;
        }
    }
    for path in ["/v1/carts", "/v1/pay/a", "/v1/isolated"] {
        assert_found_at_gateway(cluster, "everywhere", path).await;
    }
}

async fn assert_found_at_gateway(cluster: &Cluster, key: &str, path: &str) {
    let retry = post(cluster, key, path).await;
    assert!(retry.is_replay(), "{key} at {path}: {retry:?}");
}

#[test]
fn data_directory_of_0_5_0_keeps_the_records_of_its_catch_all() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack(FIXTURE, &upstream);
        cluster.start_under(None, 0, &[]);
        cluster.ready().await;
        check_records(&cluster).await;
        assert_eq!(upstream.ledger().len(), 0);

        // A key that the catch-all has for another path is new on this route.
        assert_eq!(post(&cluster, "/v1/carts", "/v1/pay/a").await.status, 201);
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn backup_of_0_5_0_keeps_the_records_of_its_catch_all() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack(FIXTURE, &upstream);
        fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        check_records(&cluster).await;
        assert_eq!(upstream.ledger().len(), 0);
    });
}
