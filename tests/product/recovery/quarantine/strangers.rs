//! A lookup cannot tell who sent a lost request, if callers differ only in the lost record.

use http::Method;
use serde_json::{Value, json};

use super::{get, held_keys, lookup_api, restored, settled};
use crate::support::cluster::Cluster;
use crate::support::console::{Admin, Scenario};
use crate::support::http::{HttpResponse, Order, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// `auth` precedes an operation with the extra `settings`, which looks up its scoped key.
pub(super) async fn rules(
    upstream: &Upstream,
    tenants: &[&str],
    auth: &str,
    settings: &str,
) -> [String; 2] {
    let api = lookup_api(upstream.clone()).await;
    let operation = format!(
        "{auth}[[operation]]\nmatch = 'POST /orders'\nname = 'orders'\n{settings}\
         lease = '2s'\nanswer_within = '20s'\nmax_execution = '2s'\nforward.key = 'scoped'\n\
         [operation.reconcile]\nurl = 'http://{api}/{{upstream_key}}'\nrelease_after = '1s'\n\
         found.'/state' = 'paid'\nnot_found.'/state' = 'none'\nresponse.status = 201\n"
    );
    let rules = policy(tenants, &(admin("ops", "operator") + &operation));
    [rules.clone(), rules]
}

#[test]
fn another_rotating_credential_gets_no_response_of_a_lost_request() {
    run(async {
        let upstream = Upstream::start().await;
        let auth = "[auth.passthrough]\ntenant = 'shop'\ncredentials = 'rotating'\n";
        let rules = rules(&upstream, &[], auth, "").await;
        let (cluster, _) = restored(rules, &upstream, &[&Order::new("paid").tenant("ann")]).await;

        let stranger = Order::new("paid").tenant("bob");
        assert_eq!(settled(&cluster, &stranger).await.code(), "outcome-indeterminate");
        let record = &get(&cluster, "records?key=paid").await["records"][0];
        assert_eq!(record["next"]["actor"], "operator", "{record}");
        assert_eq!(record["sender_unproven"], true, "{record}");
        assert_eq!(settled(&cluster, &Order::new("new").tenant("bob")).await.status, 201);

        let end = format!("cluster end-quarantine --force --reason done --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        assert_eq!(stranger.deliver(cluster.gateway(0)).await.status, 409);
        assert_eq!(held_keys(&cluster).await, ["paid"]);
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn a_guest_gets_no_response_of_a_verified_callers_lost_request() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(&upstream, &["a"], "", "tenant = 'a'\n").await;
        let (cluster, _) = restored(rules, &upstream, &[&Order::new("paid")]).await;

        let headers = [("idempotency-key", "paid")];
        until("the key waits for an operator", || async {
            let response = send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await;
            let response = response.unwrap();
            assert!(!response.status.is_success(), "{response:?}");
            response.code() == "outcome-indeterminate"
        })
        .await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}

/// Restores a cluster without reconcilers that has lost two requests, and returns their retries.
/// Bob has sent Ann's key `shared` first. Only tenant `a` can send the key `private`.
async fn with_held_keys(upstream: &Upstream) -> (Cluster, [Order; 2]) {
    let auth = "[auth.passthrough]\ntenant = 'shop'\ncredentials = 'rotating'\n";
    let operation = "[[operation]]\nmatch = 'POST /orders'\nname = 'orders'\n";
    let rules = policy(&["a"], &(admin("ops", "operator") + auth + operation));
    let shared = Order::new("shared").tenant("ann");
    let private = Order::new("private");
    let (cluster, _) = restored([rules.clone(), rules], upstream, &[&shared, &private]).await;
    for first in [&Order::new("shared").tenant("bob"), &private] {
        assert_eq!(settled(&cluster, first).await.code(), "outcome-indeterminate");
    }
    (cluster, [shared, private])
}

/// Imports `order` with the key `shared`, as a request of the passthrough caller `user`.
async fn import(ops: Admin, user: &str, order: &Order, response: &Value) -> HttpResponse {
    let headers = json!({ "headers": { "Authorization": format!("Bearer {}", api_key(user)) } });
    let credential = ops.post("credential", &headers).await.json();
    let line = json!({
        "tenant": "shop", "operation": "orders", "key": "shared", "response": response,
        "credential": credential["credential"],
        "request": {
            "method": "POST", "target": order.path, "content_type": "application/json",
            "body": order.body,
        },
    });
    ops.post("records/import", &line).await
}

pub(super) async fn record_of(cluster: &Cluster, key: &str) -> Value {
    get(cluster, &format!("records?key={key}")).await["records"][0].clone()
}

#[test]
fn only_a_key_that_strangers_share_is_completed_without_a_body() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, [owner, private]) = with_held_keys(&upstream).await;
        let ops = Admin("ops", cluster.api(0));

        for (key, is_shared) in [("shared", true), ("private", false)] {
            let record = record_of(&cluster, key).await;
            let advice = record["next"]["advice"].as_str().unwrap();
            assert_eq!(record["sender_unproven"] == true, is_shared, "{record}");
            assert_eq!(advice.contains("import it"), is_shared, "{advice}");

            let mut body = json!({
                "record": record["record"], "fence": record["fence"], "reason": "checked",
                "verdict": "released", "force": true, "dry_run": true,
            });
            let released = ops.post("records/resolve", &body).await.json();
            assert!(released["state"] == "released" && released["warning"].is_null(), "{released}");

            body["verdict"] = json!("completed");
            body["response"] =
                json!({ "status": 201, "headers": [["location", "/receipt"]], "json": "receipt" });
            for dry_run in [true, false] {
                body["dry_run"] = json!(dry_run);
                let completed = ops.post("records/resolve", &body).await.json();
                assert_eq!(completed["state"], "completed", "{completed}");
                assert_eq!(completed["warning"].is_string(), is_shared, "{completed}");
            }
            assert!(record_of(&cluster, key).await["sender_unproven"].is_null());
        }

        assert_eq!(settled(&cluster, &private).await.json(), "receipt");
        let stranger = Order::new("shared").tenant("bob");
        let withheld = settled(&cluster, &stranger).await;
        assert_eq!(withheld.code(), "response-not-replayable");
        assert!(!format!("{withheld:?}").contains("receipt"), "{withheld:?}");

        // An import supplies the body only if it names the key's first sender.
        let response = json!({ "status": 201, "json": "Bob's own" });
        assert_eq!(import(ops, "ann", &owner, &response).await.status, 409);
        assert_eq!(import(ops, "bob", &owner, &response).await.status, 200);
        until("the body is replayed", async || {
            settled(&cluster, &stranger).await.text().contains("Bob's own")
        })
        .await;

        // The way back from a mistaken completion.
        let record = record_of(&cluster, "shared").await;
        let correction = json!({
            "record": record["record"], "fence": record["fence"], "reason": "a mistake",
            "verdict": "corrected", "response": { "status": 409, "json": "withdrawn" },
        });
        assert_eq!(ops.post("records/resolve", &correction).await.json()["state"], "corrected");
        until("the stranger gets the correction", || async {
            settled(&cluster, &stranger).await.text().contains("withdrawn")
        })
        .await;
        assert_eq!(settled(&cluster, &owner).await.code(), "key-reused");
        assert_eq!(upstream.ledger().len(), 2);

        let audit = ops.get("audit").await.to_string();
        assert_eq!(audit.matches("sender_unproven").count(), 1, "{audit}");
    });
}

#[test]
fn a_held_key_is_marked_in_a_tenant_that_has_only_guests() {
    run(async {
        let upstream = Upstream::start().await;
        let operation = "[[operation]]\nmatch = 'POST /orders'\ntenant = 'guests'\n";
        let rules = policy(&["a"], &(admin("ops", "operator") + operation));
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[]).await;

        let headers = [("idempotency-key", "paid")];
        until("the key is held", || async {
            let response = send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await;
            response.unwrap().code() == "outcome-indeterminate"
        })
        .await;

        let record = record_of(&cluster, "paid").await;
        assert_eq!(record["sender_unproven"], true, "{record}");
    });
}

#[test]
fn an_import_takes_a_shared_key_from_the_stranger_and_the_cli_advises_it() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, [owner, _]) = with_held_keys(&upstream).await;
        let ops = Admin("ops", cluster.api(0));
        let folder = cluster.folder.path();
        let record = record_of(&cluster, "shared").await;
        let response = json!({ "status": 201, "json": "Ann's receipt" });

        let records = async |command: &str| {
            cluster.cli(&format!("records {command} --api {}", cluster.api(0))).await.unwrap()
        };
        assert_eq!(records("list").await.matches("sender-unproven").count(), 1);
        let csv = records("export --format csv").await;
        let marked = Vec::from_iter(csv.lines().filter(|row| row.ends_with(",\"true\"")));
        assert!(marked.len() == 1 && marked[0].contains("\"shared\""), "{csv}");

        let id = record["record"].as_str().unwrap();
        let fence = &record["fence"];
        let row =
            json!({ "record": id, "fence": fence, "verdict": "completed", "response": response });
        std::fs::write(folder.join("rows"), row.to_string()).unwrap();
        std::fs::write(folder.join("response"), response.to_string()).unwrap();
        let summary = records("resolve --file rows --reason checked --dry-run --json").await;
        assert!(summary.contains("\"sender_unproven\":1"), "{summary}");
        for which in ["--file rows", &format!("--record={id} --fence {fence} --completed response")]
        {
            let output = std::process::Command::new(env!("CARGO_BIN_EXE_oncegate"))
                .args(["records", "resolve", "--dry-run", "--reason", "checked"])
                .args(["--api", &cluster.api(0).to_string()])
                .args(which.split(' '))
                .env("ONCEGATE_TOKEN", "ops")
                .current_dir(folder)
                .output()
                .unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && stderr.contains("records import"), "{stderr}");
        }

        let imported = import(ops, "ann", &owner, &response).await;
        assert_eq!(imported.status, 200, "{}", imported.text());
        assert_eq!(settled(&cluster, &owner).await.json(), "Ann's receipt");
        assert_eq!(settled(&cluster, &owner.tenant("bob")).await.code(), "key-reused");
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
#[ignore = "needs Chromium"]
fn the_console_says_that_a_shared_key_keeps_no_body() {
    let browser = Scenario::find("strangers.cjs");
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, [_, private]) = with_held_keys(&upstream).await;
        browser.run(&[cluster.api(0)]).await;
        assert_eq!(held_keys(&cluster).await, [""; 0]);
        assert!(settled(&cluster, &private).await.is_replay());
    });
}
