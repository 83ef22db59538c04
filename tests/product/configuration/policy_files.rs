//! An edited policy file takes effect, and an outdated one brings back no revoked key.

mod refusals;

use std::fs;
use std::time::Duration;

use http::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, claims, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const UNAPPLIED: &str = "oncegate_policy_file_unapplied";

const REFUNDS: &str = "[[operation]]\nmatch = 'POST /refunds'\n";
const SHADOW: &str = "[defaults]\nmode = 'shadow'\n";

fn of(tenants: &[&str]) -> String {
    policy(tenants, &admin("ops", "operator"))
}

fn retention(days: u8) -> String {
    format!("[defaults]\nretention = '{days}d'\n")
}

async fn gauge(cluster: &Cluster, node: usize, name: &str) -> Option<u8> {
    let metrics = send(cluster.api(node), Method::GET, "/metrics", &[], "").await.ok()?.text();
    let is_series = |line: &&str| line.split([' ', '{']).next() == Some(name);
    metrics.lines().find(is_series)?.rsplit(' ').next()?.parse().ok()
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

/// Edits the file of a single node and applies it, as the guide does.
async fn edit_and_apply(cluster: &Cluster, text: &str) {
    fs::write(cluster.folder.path().join("policy.toml"), text).unwrap();
    apply(cluster, text, " --abandon-old-names").await.unwrap();
    let copy = cluster.folder.path().join("data/1/deployed-policy.toml");
    let is_saved = async || fs::read_to_string(&copy).is_ok_and(|saved| saved == text);
    until("the node has saved the applied file", is_saved).await;
}

async fn replays(cluster: &Cluster, node: usize) -> bool {
    let order = Order::new(&fresh_key());
    assert_eq!(order.post(cluster.gateway(node)).await.status, 201);
    order.post(cluster.gateway(node)).await.is_replay()
}

#[test]
fn removing_the_line_that_turned_protection_off_ends_that() {
    run(async {
        let upstream = Upstream::start().await;
        let enforced = of(&["a"]);
        let mut cluster = Setup::single(enforced.clone(), upstream.address).start().await;
        let exempt = "[[operation]]\nmatch = 'POST /orders'\nprotect = false\n";

        // The last round finds both of its files in the history.
        for lines in [SHADOW, exempt, SHADOW] {
            edit_and_apply(&cluster, &(enforced.clone() + lines)).await;
            assert!(!replays(&cluster, 0).await);

            // The running node sees the edit, and must not take it for an outdated file.
            fs::write(cluster.folder.path().join("policy.toml"), &enforced).unwrap();
            if lines == exempt {
                tokio::time::sleep(Duration::from_millis(1500)).await;
            }
            cluster.kill(0);
            cluster.start(0, &[]);
            cluster.ready().await;
            assert!(replays(&cluster, 0).await, "{lines}");
        }
    });
}

#[test]
fn restart_undoes_no_later_apply() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a"]), upstream.address).start().await;
        let second = of(&["a"]) + REFUNDS;
        apply(&cluster, &(of(&["a", "b"]) + SHADOW), " --abandon-old-names").await.unwrap();
        cluster.stop(0).await;
        cluster.start(0, &[]);
        cluster.ready().await;
        assert_eq!(version(&cluster).await, 2);

        // A file that arrives late ends shadow mode, but an operator has gone back since.
        edit_and_apply(&cluster, &(of(&["a", "b"]) + SHADOW)).await;
        apply(&cluster, &second, "").await.unwrap();
        apply(&cluster, &(second.clone() + SHADOW), " --abandon-old-names").await.unwrap();
        restart_until_ready(&mut cluster, 0, &second).await;
        assert_eq!(version(&cluster).await, 4);
        assert!(!replays(&cluster, 0).await);
    });
}

#[test]
fn node_that_missed_a_deployment_serves_with_the_next() {
    run(async {
        let upstream = Upstream::start().await;
        let release = |tenants: &[&str], days| of(tenants) + &retention(days);
        let mut cluster = Setup::new(release(&["a", "b"], 2), upstream.address).start().await;

        // Both deployments change the retention, and the second also revokes a key.
        restart_until_ready(&mut cluster, 0, &release(&["a", "b"], 3)).await;
        restart_until_ready(&mut cluster, 2, &release(&["a"], 4)).await;
        assert_eq!(status(&cluster, 2, "b").await, 401);

        // The second node misses a third deployment too. It cannot tell that the next one removes
        // `c` on purpose, so it leaves that to a node that has had `c`.
        restart_until_ready(&mut cluster, 2, &release(&["a", "c"], 4)).await;
        let last = release(&["a"], 4) + REFUNDS;
        restart_until_ready(&mut cluster, 1, &last).await;
        assert_eq!(status(&cluster, 1, "a").await, 201);
        assert_eq!(gauge(&cluster, 1, UNAPPLIED).await, Some(1));

        restart_until_ready(&mut cluster, 2, &last).await;
        until("the alert ends", async || gauge(&cluster, 1, UNAPPLIED).await == Some(0)).await;
        until("the key is revoked", async || status(&cluster, 1, "c").await == 401).await;
    });
}

#[test]
fn file_undoes_no_change_of_an_operator_that_a_deployment_has_carried_along() {
    run(async {
        let upstream = Upstream::start().await;
        let release = |days| of(&["a"]) + &retention(days);
        let mut cluster = Setup::new(release(2), upstream.address).start().await;
        apply(&cluster, &release(30), "").await.unwrap();
        restart_until_ready(&mut cluster, 0, &(release(30) + REFUNDS)).await;
        assert_eq!(gauge(&cluster, 0, UNAPPLIED).await, Some(0));

        restart_until_ready(&mut cluster, 1, &(release(3) + REFUNDS)).await;
        assert_eq!(gauge(&cluster, 1, UNAPPLIED).await, Some(1));
    });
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
        let edited = of(&["a", "b"]) + SHADOW;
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
        edit_and_apply(&cluster, &of(&["a", "b"])).await;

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

        // Without the key, this export has the settings that the host's file had before.
        apply(&cluster, &of(&["a", "c", "d"]), "").await.unwrap();
        let shown = cluster.cli(&format!("policy show --api {}", cluster.api(0))).await.unwrap();
        let heading = shown.lines().next().unwrap();
        restart_until_ready(&mut cluster, 0, &format!("{heading}\n{}", of(&["a", "c"]))).await;
        assert_eq!(status(&cluster, 0, "d").await, 401);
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
