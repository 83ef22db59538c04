//! A restore checks that the key file can decrypt the backup.

use std::fs;

use serde_json::json;

use super::{fail, recreate, succeed};
use crate::access::encryption::{ENCRYPTION, KEY_ID, reload_keys, write_keys};
use crate::recovery::released::unpack;
use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

#[test]
fn restore_names_the_keys_it_needs_and_fails_without_one() {
    run(async {
        let upstream = Upstream::start().await;
        let setup = Setup::single(policy(&["a"], ""), upstream.address);
        let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&cluster, &["ab"]);
        cluster.start(0, &[]);
        cluster.ready().await;
        succeed(&cluster, "backup empty").await;
        let [old, new] = ["old", "new"].map(Order::new);
        assert_eq!(old.deliver(cluster.gateway(0)).await.status, 201);
        reload_keys(&cluster, &["cd", "ab"]).await;
        assert_eq!(new.deliver(cluster.gateway(0)).await.status, 201);
        succeed(&cluster, "backup backup").await;
        let report = succeed(&cluster, "restore backup --check").await;
        let keys = report["encryption_keys"].as_array().unwrap();
        assert_eq!(keys.len(), 2);
        assert!(keys.contains(&json!({ "id": KEY_ID, "records": 1, "missing": false })));

        write_keys(&cluster, &["cd"]);
        recreate(&mut cluster).await;
        succeed(&cluster, "restore empty --check").await;
        let missing = format!("missing encryption keys: {KEY_ID}. Add them to keys");
        for arguments in ["backup --check", "empty --check --fill-from backup", "backup"] {
            fail(&cluster, &format!("restore {arguments}"), &[&missing]).await;
        }
        succeed(&cluster, "restore backup --allow-missing-keys").await;
        assert!(new.deliver(cluster.gateway(0)).await.is_replay());
        assert_eq!(old.try_post(cluster.gateway(0)).await.unwrap().code(), "config-mismatch");
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn check_requires_the_digest_key_of_a_former_naming() {
    run(async {
        let upstream = Upstream::start().await;
        let plain = policy(&["a"], &admin("ops", "operator"));
        let digests = format!("{plain}[encryption]\ndigest_key = '{KEY_ID}'\n");
        let setup = Setup::single(digests, upstream.address);
        let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&cluster, &["cd", "ab"]);
        cluster.start(0, &[]);
        cluster.ready().await;
        assert_eq!(Order::new("old").deliver(cluster.gateway(0)).await.status, 201);
        assert_eq!(cluster.apply(0, &plain, false).await.status, 200);
        succeed(&cluster, "backup backup").await;
        write_keys(&cluster, &["cd"]);
        let missing = format!("missing encryption keys: {KEY_ID}.");
        fail(&cluster, "restore backup --check", &[&missing]).await;
    });
}

#[test]
fn check_requires_the_digest_key_and_a_key_file() {
    run(async {
        let cluster = unpack("266019a-encrypted", &Upstream::start().await);
        let ids = cluster.cli("key-ids keys").await.unwrap();
        let (encrypting, digests) = ids.trim().split_once('\n').unwrap();
        let [keys, config] = ["keys", "1.toml"].map(|name| cluster.folder.path().join(name));
        fs::write(&keys, fs::read_to_string(&keys).unwrap().lines().next().unwrap()).unwrap();
        let missing = format!("missing encryption keys: {digests}.");
        fail(&cluster, "restore backup --check", &[&missing]).await;
        fs::write(&config, fs::read_to_string(&config).unwrap().replace(ENCRYPTION, "")).unwrap();
        fail(&cluster, "restore backup --check", &[encrypting, "Set [encryption] key_file"]).await;
    });
}
