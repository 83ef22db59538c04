//! Erased bytes leave the files of every node.

use std::process::Command;

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, claims};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, random_text, run, until};

async fn claim(cluster: &Cluster, tenant: &str, key: &str) -> HttpResponse {
    let body = json!({ "operation": "job", "key": key, "attempt": fresh_key(), "payload": 1 });
    claims(cluster.api(0), tenant, "/v1/claims", &body).await.unwrap()
}

/// Stores a response that has `mark` in a header, which is not compressed.
async fn store(cluster: &Cluster, tenant: &str, mark: &str, bytes: usize) -> String {
    let key = fresh_key();
    let grant = claim(cluster, tenant, &key).await.json();
    let body = json!({
        "operation": "job", "key": key, "fence": grant["fence"], "token": grant["token"],
        "response": {
            "status": 201, "headers": [["location", mark]], "body_base64": random_text(bytes),
        },
    });
    let stored = claims(cluster.api(0), tenant, "/v1/claims/complete", &body).await.unwrap();
    assert_eq!(stored.status, 200, "{}", stored.text());
    key
}

/// The names of the node's files that contain `text`.
fn files_with(cluster: &Cluster, node: usize, text: &str) -> String {
    let directory = cluster.folder.path().join(format!("data/{}", node + 1));
    let mut grep = Command::new("grep");
    let found = grep.env("LC_ALL", "C").args(["-rlF", text]).arg(directory).output().unwrap();
    String::from_utf8(found.stdout).unwrap()
}

async fn erase(cluster: &Cluster, flags: &str) -> Result<String, String> {
    let command = format!("records erase {flags} --reason asked --json --api {}", cluster.api(0));
    cluster.cli(&command).await
}

/// The JSON on the first line of the command's output.
fn report(output: &str) -> Value {
    serde_json::from_str(output.lines().next().unwrap()).unwrap()
}

#[test]
fn erased_bytes_leave_every_node_including_one_that_was_down_and_crashes() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a", "b"], &admin("ops", "operator"));
        let mut cluster = Setup::new(rules, upstream.address).start().await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        let secret = random_text(32);
        for bytes in [12, 2000] {
            store(&cluster, "a", &secret, bytes).await;
        }
        let mut kept = Vec::new();
        for _ in 0..9 {
            kept.push(store(&cluster, "b", "kept", 20_000).await);
        }

        // This erases nothing, but moves the records to tables and blob files.
        let nothing = report(&erase(&cluster, "--tenant nobody --wait 1m").await.unwrap());
        assert_eq!(nothing["files"]["wiped"], json!([1, 2, 3]), "{nothing}");
        store(&cluster, "a", &secret, 12).await;
        for node in 0..3 {
            until("every kind of file has the bytes", async || {
                let files = files_with(&cluster, node, &secret);
                ["/tables/", "/blobs/", ".wal"].iter().all(|kind| files.contains(kind))
            })
            .await;
        }

        cluster.stop(2).await;
        cluster.ready().await;
        let failure = erase(&cluster, "--tenant a").await.unwrap_err();
        assert!(failure.contains("node 3 is unreachable"), "{failure}");
        let erased = report(&failure);
        assert_eq!((&erased["erased"], &erased["files"]["complete"]), (&json!(3), &json!(false)));
        let progress = format!("records/erasure?id={}", erased["erasure"]);
        let partial = json!({ "complete": false, "wiped": [1, 2], "pending": [], "unknown": [3] });
        until("two nodes have finished", async || ops.get(&progress).await == partial).await;
        assert_eq!([0, 1].map(|node| files_with(&cluster, node, &secret)), ["", ""]);

        let starts = |cluster: &Cluster| cluster.log(2).matches("removing erased bytes").count();
        let before = starts(&cluster);
        cluster.start(2, &[]);
        until("the third node begins", async || starts(&cluster) > before).await;
        cluster.kill(2);
        cluster.start(2, &[]);
        until("it has finished", async || ops.get(&progress).await["complete"] == true).await;
        assert_eq!([0, 1, 2].map(|node| files_with(&cluster, node, &secret)), ["", "", ""]);

        for key in &kept {
            let is_whole = async || claim(&cluster, "b", key).await.body.len() > 20_000;
            until("the other tenant's response is replayed", is_whole).await;
        }
    });
}
