//! The records that release 0.4.0 wrote under many spellings; see
//! `scripts/release/path-fixture.sh`.

use std::fs;

use serde_json::Value;

use super::{assert_found, claim, post};
use crate::configuration::namings::apply;
use crate::recovery::released::unpack;
use crate::support::cluster::Cluster;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// The paths of the completed requests, by route. Each path is also its request's key.
const PATHS: [&[&str]; 3] = [
    &["/payments/a@b", "/payments/a%40b", "/%70ayments/a@b", "/payments/a@b/", "//PAYMENTS/%61@b"],
    &["/shared/a%40b", "/shared/a@b/"],
    &["/users/jos%c3%a9", "/users/jos%C3%A9/", "/users/%6Aos%C3%a9"],
];

async fn check_replays(cluster: &Cluster) {
    until("both listeners merge spellings", async || {
        post(cluster, "/shared/a%40b", "/shared/a@b").await.is_replay()
            && cluster.log(0).matches("policy loaded").count() >= 4
    })
    .await;
    // This record is shared by the tenant, so it must not reach the isolated route.
    for path in ["/isolated", "/isolated/"] {
        assert_eq!(post(cluster, "/isolated/", path).await.json()["executed"], "unknown");
    }
    for paths in PATHS {
        for key in paths {
            for path in paths {
                assert_found(cluster, key, path).await;
            }
        }
    }
}

fn derived_key(grant: &Value) -> &Value {
    let headers = grant["headers"].as_array().unwrap_or_else(|| panic!("no grant: {grant}"));
    headers.iter().find(|it| it[0] == "idempotency-key").unwrap()
}

#[test]
fn data_directory_of_0_4_0_serves_every_spelling() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack("b39db48f-paths", &upstream);
        cluster.start_under(None, 0, &[]);
        cluster.ready().await;
        check_replays(&cluster).await;
        let first = fs::read(cluster.folder.path().join("released.json")).unwrap();
        let retry = claim(&cluster, "released", "", "/payments/a@b").await;
        assert_eq!(derived_key(&retry), derived_key(&serde_json::from_slice(&first).unwrap()));
        // Its journal has no pin, so finding its record is all that a retry can do.
        let retry = claim(&cluster, "resumed", "", "/Checkouts/a@b/").await;
        assert_eq!(retry["response"]["status"], 409, "{retry}");
        // A later naming gives this record the same name, but another fingerprint.
        let policy = fs::read_to_string(cluster.folder.path().join("policy.toml")).unwrap();
        let policy = policy.replace("\"resume\"", "\"resume\", journal = \"always\"");
        apply(&cluster, &policy.replace("/payments/{id}\"", "/payments/{id}\", name = 'p'")).await;
        assert_found(&cluster, "/payments/a%40b", "/payments/a@b/").await;
        assert_eq!(upstream.ledger().len(), 0);
    });
}

#[test]
fn backup_of_0_4_0_serves_every_spelling() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack("b39db48f-paths", &upstream);
        fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        check_replays(&cluster).await;
        // Its policy has no `journal`, so nothing can decide a key that the backup lacks.
        assert_eq!(claim(&cluster, "lost", "", "/checkouts/7").await["response"]["status"], 409);
        assert_eq!(upstream.ledger().len(), 0);
    });
}
