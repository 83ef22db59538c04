//! An edited policy file takes effect, and an outdated one brings back no revoked key.

use std::fs;

use http::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, claims, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const REFUNDS: &str = "[[operation]]\nmatch = 'POST /refunds'\n";

fn of(tenants: &[&str]) -> String {
    policy(tenants, &admin("ops", "operator"))
}

async fn status(cluster: &Cluster, node: usize, tenant: &str) -> u16 {
    Order::new(&fresh_key()).tenant(tenant).post(cluster.gateway(node)).await.status.as_u16()
}

async fn version(cluster: &Cluster) -> u64 {
    Admin("ops", cluster.api(0)).get("policy").await["version"].as_u64().unwrap()
}

async fn apply(cluster: &Cluster, text: &str, options: &str) -> Result<String, String> {
    fs::write(cluster.folder.path().join("next.toml"), text).unwrap();
    cluster.cli(&format!("policy apply next.toml --api {}{options}", cluster.api(0))).await
}

/// Restarts a node with a policy file of its own.
async fn restart(cluster: &mut Cluster, node: usize, text: &str) {
    cluster.stop(node).await;
    let file = format!("policy-{node}.toml");
    fs::write(cluster.folder.path().join(&file), text).unwrap();
    cluster.start_under(Some(&file), node, &[]);
}

async fn restart_until_ready(cluster: &mut Cluster, node: usize, text: &str) {
    restart(cluster, node, text).await;
    cluster.node_ready(node).await;
}

#[test]
fn outdated_policy_is_applied_only_with_consent() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(of(&["a", "b"]), upstream.address).start().await;
        apply(&cluster, &of(&["a"]), "").await.unwrap();
        apply(&cluster, &of(&["a", "new"]), "").await.unwrap();

        let renamed = of(&["a", "new", "b"]).replace("name = \"b\"", "name = \"c\"");
        for outdated in [of(&["a", "b"]), of(&["a", "b"]) + REFUNDS, renamed] {
            let refusal = apply(&cluster, &outdated, "").await.unwrap_err();
            assert!(refusal.contains("--revive-credentials"), "{refusal}");
        }
        assert_eq!(status(&cluster, 0, "b").await, 401);

        // An earlier version that gives no access needs no consent.
        apply(&cluster, &of(&["a"]), "").await.unwrap();
        apply(&cluster, &of(&["a", "b"]), " --revive-credentials").await.unwrap();
        until("the key works again", async || status(&cluster, 0, "b").await == 201).await;
    });
}

#[test]
fn rolling_restart_applies_an_edit_that_only_some_hosts_have() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(of(&["a", "b", "c"]), upstream.address).start().await;

        restart_until_ready(&mut cluster, 0, &of(&["a", "b"])).await;
        assert_eq!(status(&cluster, 0, "c").await, 401);
        restart_until_ready(&mut cluster, 0, &of(&["a"])).await;
        assert_eq!(status(&cluster, 0, "b").await, 401);

        // One host has missed the last edit, and one has missed both.
        restart_until_ready(&mut cluster, 1, &of(&["a", "b"])).await;
        restart_until_ready(&mut cluster, 2, &of(&["a", "b", "c"])).await;
        assert_eq!(version(&cluster).await, 3);
        for node in 0..3 {
            until("the key is revoked", async || status(&cluster, node, "b").await == 401).await;
        }
    });
}

#[test]
fn refused_edit_turns_clients_away_until_it_is_applied() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a", "b", "c"]), upstream.address).start().await;
        let api = cluster.api(0);
        assert_eq!(status(&cluster, 0, "a").await, 201);

        // The edit also stops protecting a live key.
        let edited = of(&["a", "b"]) + "[defaults]\nmode = 'shadow'\n";
        restart(&mut cluster, 0, &edited).await;
        until("the node says why", async || {
            let ready = send(api, Method::GET, "/readyz", &[], "").await;
            ready.is_ok_and(|it| it.status == 503 && it.text().contains("no longer be protected"))
        })
        .await;
        assert_eq!(status(&cluster, 0, "c").await, 503);
        let claim = json!({ "operation": "job", "key": "k", "attempt": "1", "payload": 1 });
        assert_eq!(claims(api, "c", "/v1/claims", &claim).await.unwrap().status, 503);

        apply(&cluster, &edited, " --abandon-old-names").await.unwrap();
        cluster.ready().await;
        assert_eq!(status(&cluster, 0, "a").await, 201);
    });
}

#[test]
fn key_that_was_added_last_is_revoked_by_removing_it() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a"]), upstream.address).start().await;
        fs::write(cluster.folder.path().join("policy.toml"), of(&["a", "b"])).unwrap();
        apply(&cluster, &of(&["a", "b"]), "").await.unwrap();
        let copy = cluster.folder.path().join("data/1/deployed-policy.toml");
        let is_saved = async || fs::read_to_string(&copy).unwrap() == of(&["a", "b"]);
        until("the node has saved the applied file", is_saved).await;

        restart_until_ready(&mut cluster, 0, &of(&["a"])).await;
        assert_eq!(status(&cluster, 0, "b").await, 401);
    });
}

#[test]
fn file_that_arrives_after_its_version_is_the_base_of_the_next_edit() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a"]), upstream.address).start().await;
        let applied = of(&["a", "b", "c"]);
        apply(&cluster, &applied, "").await.unwrap();
        until("the key works", async || status(&cluster, 0, "b").await == 201).await;

        fs::write(cluster.folder.path().join("policy.toml"), &applied).unwrap();
        let copy = cluster.folder.path().join("data/1/deployed-policy.toml");
        let is_saved = async || fs::read_to_string(&copy).unwrap() == applied;
        until("the node has saved the file", is_saved).await;

        restart_until_ready(&mut cluster, 0, &of(&["a", "c"])).await;
        assert_eq!(status(&cluster, 0, "b").await, 401);
    });
}

#[test]
fn edit_of_the_shown_policy_may_remove_a_key_that_was_applied_since() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a"]), upstream.address).start().await;
        apply(&cluster, &of(&["a", "b", "c"]), "").await.unwrap();
        let shown = cluster.cli(&format!("policy show --api {}", cluster.api(0))).await.unwrap();
        let heading = shown.lines().next().unwrap();

        restart_until_ready(&mut cluster, 0, &format!("{heading}\n{}", of(&["a", "c"]))).await;
        assert_eq!(status(&cluster, 0, "b").await, 401);
    });
}

#[test]
fn file_is_not_applied_without_a_saved_copy_or_under_the_chart() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a", "b"]), upstream.address).start().await;
        let copy = cluster.folder.path().join("data/1/deployed-policy.toml");
        until("the copy is saved", async || copy.exists()).await;
        fs::remove_file(&copy).unwrap();

        restart_until_ready(&mut cluster, 0, &of(&["a"])).await;
        cluster.logged(0, "differs from the active policy").await;
        until("the copy is saved again", async || copy.exists()).await;

        cluster.environment.push(("ONCEGATE_FIRST_POLICY_ONLY", "true"));
        restart_until_ready(&mut cluster, 0, &of(&["c"])).await;
        assert_eq!(version(&cluster).await, 1);

        cluster.environment.push(("ONCEGATE_FIRST_POLICY_ONLY", "false"));
        restart_until_ready(&mut cluster, 0, &(of(&["a", "b"]) + REFUNDS)).await;
        assert_eq!(version(&cluster).await, 2);
    });
}
