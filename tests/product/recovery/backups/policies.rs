//! A restore never activates a weaker policy unless the operator asks for it.

use std::fs;

use ::http::Method;
use serde_json::json;

use super::{fail, recreate, succeed};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, claims, send};
use crate::support::policy::{admin, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const TRIAL: &str = "[[operation]]\nmatch = 'POST /trial'\n";

/// The policy at the time of the backup.
fn former() -> String {
    let admins = admin("ops", "operator") + &admin("former", "operator");
    policy(&["a", "b"], &format!("{admins}{TRIAL}mode = 'shadow'\n"))
}

/// Tenant "b" and an admin are revoked, and the operation is enforced.
fn current() -> String {
    policy(&["a"], &(admin("ops", "operator") + TRIAL))
}

/// A new cluster under `policy`, with a backup under [`former`] that holds the returned order.
async fn after_loss(upstream: &Upstream, policy: &str) -> (Cluster, Order) {
    let mut cluster = Setup::single(former(), upstream.address).start().await;
    let order = Order::new(&fresh_key());
    assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
    succeed(&cluster, "backup backup").await;
    fs::write(cluster.folder.path().join("policy.toml"), policy).unwrap();
    recreate(&mut cluster).await;
    (cluster, order)
}

/// Checks that nothing that only [`former`] allows is accepted.
async fn assert_protected(cluster: &Cluster, upstream: &Upstream) {
    let (gateway, api) = (cluster.gateway(0), cluster.api(0));
    let revoked = Order::new(&fresh_key()).tenant("b");
    assert_eq!(revoked.try_post(gateway).await.unwrap().status, 401);
    let claim = json!({ "operation": "job", "key": "k", "attempt": "a", "payload": 1 });
    assert_eq!(claims(api, "b", "/v1/claims", &claim).await.unwrap().status, 401);
    let headers = [("authorization", "Bearer former")];
    assert_eq!(send(api, Method::GET, "/v1/admin/whoami", &headers, "").await.unwrap().status, 401);
    // Before the shards close, a new key would make the cluster unfit for a restore.
    let headers = [("authorization", "Bearer ops")];
    let status = send(api, Method::GET, "/v1/admin/policy", &headers, "").await.unwrap();
    if status.json()["version"].as_u64() > Some(1) {
        let trial = Order::new(&fresh_key()).path("/trial");
        trial.try_post(gateway).await.unwrap();
        assert_eq!(upstream.executions(&trial.key), 0);
    }
}

async fn wait_for_replay(cluster: &Cluster, order: &Order) {
    until("the key replays", || async { order.post(cluster.gateway(0)).await.is_replay() }).await;
}

#[test]
fn restore_shows_the_difference_and_never_serves_the_replaced_policy() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, order) = after_loss(&upstream, &current()).await;
        let expected = [
            r#"+ tenant["b"].credentials["web"].api_key_sha256"#,
            r#"+ admin["former"].token_sha256"#,
            r#"+ operation["POST /trial"].mode = "shadow""#,
            "--use-backup-policy",
        ];
        fail(&cluster, "restore backup", &expected).await;
        fs::write(cluster.folder.path().join("bad.toml"), "protect = 1").unwrap();
        fail(&cluster, "restore backup --policy bad.toml", &["bad.toml:1"]).await;
        let status = format!("cluster status --json --api {}", cluster.api(0));
        assert!(!cluster.cli(&status).await.unwrap().contains("backup_at"), "nothing has changed");

        let checked = succeed(&cluster, "restore backup --check --policy policy.toml").await;
        let probe = async {
            loop {
                assert_protected(&cluster, &upstream).await;
            }
        };
        let report = tokio::select! {
            report = succeed(&cluster, "restore backup --policy policy.toml") => report,
            () = probe => unreachable!(),
        };
        assert_eq!(report["policy_difference"], checked["policy_difference"]);
        assert!(report["policy_difference"].to_string().contains(&digest("former")), "{report}");
        wait_for_replay(&cluster, &order).await;
        assert_protected(&cluster, &upstream).await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn cluster_without_a_policy_takes_the_exported_one() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, order) = after_loss(&upstream, &current()).await;
        cluster.kill(0);
        fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start_under(None, 0, &[]);

        let shown = cluster.cli("cluster restore backup --config 1.toml --show-policy").await;
        assert_eq!(shown.unwrap().split_once('\n').unwrap().1, former());
        // The replacement may be the backup's own text.
        fs::write(cluster.folder.path().join("same.toml"), former()).unwrap();
        succeed(&cluster, "restore backup --policy same.toml").await;
        wait_for_replay(&cluster, &order).await;
    });
}

#[test]
fn use_backup_policy_activates_it_and_reports_what_it_changes() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, order) = after_loss(&upstream, &current()).await;
        let report = succeed(&cluster, "restore backup --use-backup-policy").await;
        assert!(report["policy_difference"].to_string().contains("shadow"), "{report}");
        wait_for_replay(&cluster, &order).await;
        let revived = Order::new(&fresh_key()).tenant("b");
        let is_known = || async { revived.post(cluster.gateway(0)).await.status == 409 };
        until("the key is accepted, and quarantined", is_known).await;
    });
}

#[test]
fn replacement_that_renames_records_still_finds_them() {
    run(async {
        let upstream = Upstream::start().await;
        let renaming = current() + "[defaults]\nisolate = 'credential'\n";
        let (cluster, order) = after_loss(&upstream, &renaming).await;
        succeed(&cluster, "restore backup --policy policy.toml").await;
        wait_for_replay(&cluster, &order).await;
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn rejected_replacement_leaves_the_cluster_closed_and_the_backups_policy_unserved() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, order) = after_loss(&upstream, &current()).await;
        let unprotecting = format!("protect = 'listed'\n{}", current());
        fs::write(cluster.folder.path().join("listed.toml"), unprotecting).unwrap();
        let check = "restore backup --policy listed.toml --check";
        fail(&cluster, check, &["would no longer be protected"]).await;
        succeed(&cluster, &format!("{check} --abandon-old-names")).await;
        fail(&cluster, "restore backup --policy listed.toml", &["the cluster stays closed"]).await;
        assert_protected(&cluster, &upstream).await;

        // A restarted process has no earlier policy to keep.
        cluster.kill(0);
        cluster.start(0, &[]);
        fail(&cluster, "restore backup", &["unfinished"]).await;
        let trial = Order::new(&fresh_key()).path("/trial");
        assert_eq!(trial.try_post(cluster.gateway(0)).await.unwrap().status, 503);

        succeed(&cluster, "restore backup --use-backup-policy").await;
        wait_for_replay(&cluster, &order).await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}
