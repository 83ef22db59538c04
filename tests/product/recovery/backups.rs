//! Backup and restore: backed-up keys replay, and unknown keys are quarantined.

mod batches;
pub(crate) mod continuous;
mod disaster;
mod drills;
mod empty_start;
mod identity;
mod keys;
mod partial;
mod policies;
mod procedure;
mod rollbacks;
mod s3;

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{SHORT_LEASES, admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Short execution limits, so that the quarantine can end soon.
const SHORT: &str = "
[defaults]
lease = \"2s\"
answer_within = \"2s\"
max_execution = \"2s\"
";

async fn start(nodes: usize, upstream: &Upstream, defaults: &str) -> Cluster {
    let policy = policy(&["a"], &[defaults, &admin("ops", "operator")].concat());
    Setup { nodes, ..Setup::new(policy, upstream.address) }.start().await
}

/// `oncegate` with these arguments, as the admin "ops".
async fn oncegate(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(arguments).env("ONCEGATE_TOKEN", "ops");
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

fn fine(output: &Output) -> Value {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{error}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn refused(output: &Output, words: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains(words), "{error}");
}

/// Runs a backup subcommand with a node's configuration file.
async fn cluster(what: &str, dir: &Path, cluster: &Cluster, node: usize) -> Output {
    let config = cluster.folder.path().join(format!("{}.toml", node + 1));
    let (dir, config) = (dir.to_str().unwrap(), config.to_str().unwrap());
    oncegate(&["cluster", what, dir, "--config", config, "--json"]).await
}

/// Replaces a single-node cluster with a new one of the same name, under `policy.toml`.
pub(crate) async fn recreate(cluster: &mut Cluster) {
    if cluster.nodes[0].runs() {
        cluster.kill(0);
    }
    std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
    cluster.start(0, &[]);
    await_readiness(cluster, 0, &["\"ready\"", "restore it first"]).await;
}

/// Waits until the body of a node's `/readyz` has one of `texts`.
async fn await_readiness(cluster: &Cluster, node: usize, texts: &[&str]) {
    until(&format!("/readyz says one of {texts:?}"), || async {
        let response = send(cluster.api(node), http::Method::GET, "/readyz", &[], "").await;
        response.is_ok_and(|response| texts.iter().any(|text| response.text().contains(text)))
    })
    .await;
}

/// Runs `oncegate cluster <arguments>` with the first node's process file, and parses its output.
async fn succeed(cluster: &Cluster, arguments: &str) -> Value {
    let output = cluster.cli(&format!("cluster {arguments} --config 1.toml --json")).await;
    serde_json::from_str(&output.unwrap()).unwrap()
}

/// Like `succeed`, for a command that must fail and print all of `expected`.
async fn fail(cluster: &Cluster, arguments: &str, expected: &[&str]) {
    let output = cluster.cli(&format!("cluster {arguments} --config 1.toml")).await.unwrap_err();
    for text in expected {
        assert!(output.contains(text), "{arguments}: no {text:?} in {output}");
    }
}

#[test]
fn a_lost_cluster_is_restored_and_runs_nothing_again_by_itself() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = start(3, &upstream, SHORT).await;
        let backups = tempfile::tempdir().unwrap();
        let old = Order::new(&fresh_key());
        let first = old.post(lost.gateway(0)).await;
        assert_eq!(first.status.as_u16(), 201);
        let unknown = Order::new(&fresh_key()).path("/orders?drop=after");
        assert_eq!(unknown.post(lost.gateway(0)).await.code(), "outcome-unknown");

        // Take two backups under load.
        let done = Arc::new(AtomicBool::new(false));
        let (gateway, stop) = (lost.gateway(1), Arc::clone(&done));
        let traffic = tokio::spawn(async move {
            let mut orders = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let order = Order::new(&fresh_key());
                assert_eq!(order.post(gateway).await.status.as_u16(), 201);
                orders.push(order);
            }
            orders
        });
        assert!(
            fine(&cluster("backup", backups.path(), &lost, 0).await)["records"].as_u64() > Some(0)
        );
        done.store(true, Ordering::Relaxed);
        let orders = traffic.await.unwrap();
        fine(&cluster("backup", backups.path(), &lost, 2).await);
        let still = fine(&cluster("backup", backups.path(), &lost, 1).await);
        assert!(still["unchanged"].as_u64() > Some(0), "{still}");

        // These come after the backup.
        let new = Order::new(&fresh_key());
        assert_eq!(new.post(lost.gateway(0)).await.status.as_u16(), 201);
        refused(&cluster("restore", backups.path(), &lost, 0).await, "has been used");
        for node in 0..3 {
            lost.kill(node);
        }

        let restored = start(3, &upstream, SHORT).await;
        let output = cluster("restore", backups.path(), &restored, 0).await;
        assert!(String::from_utf8_lossy(&output.stderr).contains("checking that the old cluster"));
        let filled = fine(&output);
        assert!(filled["records"].as_u64() >= Some(orders.len() as u64 + 1), "{filled}");
        for order in orders.iter().chain([&old]) {
            let replay = order.post(restored.gateway(2)).await;
            assert!(replay.is_replay() && replay.status.as_u16() == 201, "{}", replay.text());
            assert_eq!(upstream.executions(&order.key), 1);
        }
        assert_eq!(old.post(restored.gateway(1)).await.text(), first.text());
        let show = format!("records show {} --api {}", unknown.key, restored.api(0));
        assert!(restored.cli(&show).await.unwrap().contains("first-attempt"));

        let never = Order::new(&fresh_key());
        for order in [&new, &never] {
            let closed = order.post(restored.gateway(0)).await;
            assert_eq!(closed.code(), "outcome-indeterminate", "{}", closed.text());
        }
        assert_eq!((upstream.executions(&new.key), upstream.executions(&never.key)), (1, 0));
        end_quarantine(&restored, &never, &upstream).await;
        assert_eq!(upstream.executions(&new.key), 1);
    });
}

/// Ends the quarantine, which lets keys absent from the backup execute.
async fn end_quarantine(restored: &Cluster, never: &Order, upstream: &Upstream) {
    let api = restored.api(1).to_string();
    let status = ["cluster", "status", "--api", &api, "--json"];
    assert!(fine(&oncegate(&status).await)["quarantine"]["ended_at"].is_null());
    let end = ["cluster", "end-quarantine", "--reason", "looked them up", "--api", &api, "--json"];
    until("what the lost cluster began has ended", || async {
        oncegate(&end).await.status.success()
    })
    .await;
    fine(&oncegate(&end).await);
    let quarantine = fine(&oncegate(&status).await)["quarantine"].clone();
    assert_eq!(
        (&quarantine["ended_by"], &quarantine["reason"]),
        (&json!("ops"), &json!("looked them up"))
    );
    assert_eq!(never.post(restored.gateway(0)).await.status.as_u16(), 201);
    assert!(never.post(restored.gateway(2)).await.is_replay());
    assert_eq!(upstream.executions(&never.key), 1);
}

#[test]
fn restore_adds_the_homes_of_the_backup() {
    run(async {
        let upstream = Upstream::start().await;
        let without = policy(&["a"], &admin("ops", "operator"));
        let homes = "homes = [{ name = \"h\", shards = 2, prefer = \"eu-west\" }]\n";
        let lost = Setup::single(format!("{homes}{without}"), upstream.address).start().await;
        let backups = tempfile::tempdir().unwrap();
        fine(&cluster("backup", backups.path(), &lost, 0).await);
        let other = Setup::single(without, upstream.address).start().await;
        let config = other.folder.path().join("1.toml");
        let (dir, config) = (backups.path().to_str().unwrap(), config.to_str().unwrap());
        let restore = ["cluster", "restore", dir, "--config", config, "--use-backup-policy"];
        fine(&oncegate(&restore).await);
        let api = other.api(0).to_string();
        let status = fine(&oncegate(&["cluster", "status", "--api", &api, "--json"]).await);
        let home = status["shard_sets"].as_array().unwrap().iter().find(|set| set["home"] == "h");
        assert_eq!(home.unwrap()["shards"].as_array().unwrap().len(), 2, "{status}");
    });
}

#[test]
fn rate_that_would_never_finish_a_backup_is_rejected() {
    run(async {
        let arguments = ["cluster", "backup", "dir", "--config", "oncegate.toml", "--pace", "0"];
        let output = oncegate(&arguments).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(error.contains("must be at least 64"), "{error}");
    });
}

#[test]
fn lost_cluster_is_recovered_from_surviving_directories() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = start(3, &upstream, SHORT_LEASES).await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(lost.gateway(0)).await.status.as_u16(), 201);
        let recovered = tempfile::tempdir().unwrap();
        let running = cluster("recover", recovered.path(), &lost, 2).await;
        refused(&running, "in use by another process");
        for node in 0..3 {
            lost.kill(node);
        }
        // At least two nodes have the outcome. Recovery keeps the newer copy of each shard.
        fine(&cluster("recover", recovered.path(), &lost, 2).await);
        fine(&cluster("recover", recovered.path(), &lost, 1).await);
        let again = fine(&cluster("recover", recovered.path(), &lost, 1).await);
        assert_eq!((&again["shards"], &again["records"]), (&json!(0), &json!(0)));

        let restored = start(1, &upstream, SHORT_LEASES).await;
        fine(&cluster("restore", recovered.path(), &restored, 0).await);
        let replay = order.post(restored.gateway(0)).await;
        assert!(replay.is_replay(), "{}", replay.text());
        assert_eq!(
            Order::new(&fresh_key()).post(restored.gateway(0)).await.code(),
            "outcome-indeterminate"
        );
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn keys_of_another_store_are_imported_line_by_line_and_may_be_again() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &upstream, SHORT_LEASES).await;
        let [order, blind, live] = [(); 3].map(|()| Order::new(&fresh_key()).body("{\"n\":1}"));
        assert_eq!(live.post(cluster.gateway(0)).await.status.as_u16(), 201);
        let line = |key: &str, more: Value| {
            let mut line = json!({
                "tenant": "a", "operation": "POST /orders", "key": key,
                "response": { "status": 201, "json": { "id": "from before" } },
                "expires_at": "2999-01-01T00:00:00Z",
            });
            line.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            line.to_string()
        };
        let request = json!({ "request": {
            "method": "POST", "target": "/orders", "content_type": "application/json",
            "body": "{ \"n\": 1 }",
        } });
        let lines = [
            line(&order.key, request),
            line(&blind.key, json!({})),
            String::new(),
            line(&live.key, json!({})),
            "{".to_owned(),
            line(&fresh_key(), json!({ "expires_at": "2001-01-01T00:00:00Z" })),
            line(&fresh_key(), json!({ "tenant": "nobody" })),
        ];
        let file = cluster.folder.path().join("keys.ndjson");
        std::fs::write(&file, lines.join("\n")).unwrap();
        let api = cluster.api(0).to_string();
        for _ in 0..2 {
            let arguments = ["records", "import", file.to_str().unwrap(), "--api", &api, "--json"];
            let imported = oncegate(&arguments).await;
            let error = String::from_utf8_lossy(&imported.stderr).into_owned();
            assert_eq!(imported.status.code(), Some(1), "{error}");
            let counts: Value = serde_json::from_slice(&imported.stdout).unwrap();
            assert_eq!(counts, json!({ "imported": 2, "expired": 1, "refused": 3 }), "{error}");
            for number in ["line 4: ", "line 5: ", "line 7: "] {
                assert!(error.contains(number), "{error}");
            }
        }
        let replay = order.post(cluster.gateway(0)).await;
        assert!(replay.is_replay(), "{}", replay.text());
        assert_eq!(replay.json(), json!({ "id": "from before" }));
        let other = order.clone().body("{\"n\":2}").post(cluster.gateway(0)).await;
        assert_eq!(other.code(), "key-reused");
        // This record has no fingerprint, so its response is never replayed.
        let closed = blind.post(cluster.gateway(0)).await;
        assert_eq!(closed.code(), "response-not-replayable", "{}", closed.text());
        assert!(live.post(cluster.gateway(0)).await.is_replay());
        for (order, times) in [(&order, 0), (&blind, 0), (&live, 1)] {
            assert_eq!(upstream.executions(&order.key), times);
        }
    });
}
