//! Encryption at rest, key rotation, key digests and erasure.

mod compression;

use std::fs;
use std::process::Command;

use http::Method;
use serde_json::{Value, json};

use crate::records::record_details::records;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, claims, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, random_text, run, until};

/// The ID of the key whose bytes are all `ab`.
pub(crate) const KEY_ID: &str = "2f8faa878e9b5f3d";

/// The ID of the key whose bytes are all `cd`.
pub(crate) const NEXT_KEY_ID: &str = "7a1ec204b6fcf381";

pub(crate) const ENCRYPTION: &str = "[encryption]\nkey_file = \"keys\"\n";

fn rules(more: &str) -> String {
    policy(&["a", "b"], &(admin("ops", "operator") + more))
}

pub(crate) fn write_keys(cluster: &Cluster, bytes: &[&str]) {
    let lines: Vec<_> = bytes.iter().map(|byte| byte.repeat(32)).collect();
    let folder = cluster.folder.path();
    fs::write(folder.join("keys.new"), lines.join("\n")).unwrap();
    fs::rename(folder.join("keys.new"), folder.join("keys")).unwrap();
}

pub(crate) async fn reload_keys(cluster: &Cluster, bytes: &[&str]) {
    let reloads = |node| cluster.log(node).matches("reloaded encryption key file").count();
    let before: Vec<_> = (0..cluster.nodes.len()).map(reloads).collect();
    write_keys(cluster, bytes);
    for (node, before) in before.into_iter().enumerate() {
        until("the keys are reloaded", || async { reloads(node) > before }).await;
    }
}

async fn start(nodes: usize, upstream: &Upstream, more: &str) -> Cluster {
    let setup = Setup::new(rules(more), upstream.address);
    let mut cluster = Setup { nodes, gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    (0..nodes).for_each(|node| cluster.start(node, &[]));
    cluster.ready().await;
    let status = format!("cluster status --json --api {}", cluster.api(0));
    until("request details are stored", || async {
        json_of(&cluster, &status).await["feature_version"]["active"].as_u64() >= Some(6)
    })
    .await;
    cluster
}

/// Restarts a single node with another `[encryption]` table.
async fn restart(cluster: &mut Cluster, table: &str) {
    cluster.kill(0);
    let file = cluster.folder.path().join("1.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, [text.split("[encryption]").next().unwrap(), table].concat()).unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
}

async fn json_of(cluster: &Cluster, command: &str) -> Value {
    serde_json::from_str(&cluster.cli(command).await.unwrap()).unwrap()
}

/// Whether any data, backup or log file contains `text`.
pub(crate) fn on_disk(cluster: &Cluster, text: &str) -> bool {
    Command::new("grep").args(["-rqF", text]).arg(cluster.folder.path()).status().unwrap().success()
}

/// Whether a file has an envelope of the key [`KEY_ID`].
pub(crate) fn has_ciphertext(cluster: &Cluster) -> bool {
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-rqP", r"\x80\x2f\x8f\xaa\x87\x8e\x9b\x5f\x3d"]);
    grep.arg(cluster.folder.path()).status().unwrap().success()
}

async fn claim(cluster: &Cluster, key: &str) -> HttpResponse {
    let body = json!({ "operation": "job", "key": key, "attempt": fresh_key(), "payload": 1 });
    claims(cluster.api(0), "a", "/v1/claims", &body).await.unwrap()
}

/// Claims `key` and returns the body that completes it with `result`.
async fn completion(cluster: &Cluster, key: &str, result: &str) -> Value {
    let grant = claim(cluster, key).await.json();
    json!({
        "operation": "job", "key": key, "fence": grant["fence"], "token": grant["token"],
        "json": result,
    })
}

async fn complete(cluster: &Cluster, body: &Value) -> u16 {
    claims(cluster.api(0), "a", "/v1/claims/complete", body).await.unwrap().status.as_u16()
}

async fn admin_post(cluster: &Cluster, admin: &str, route: &str, body: &Value) -> HttpResponse {
    let (path, token) = (format!("/v1/admin/records/{route}"), format!("Bearer {admin}"));
    let headers = [("authorization", token.as_str()), ("content-type", "application/json")];
    send(cluster.api(0), Method::POST, &path, &headers, body.to_string()).await.unwrap()
}

#[test]
fn no_response_detail_or_key_reaches_a_disk_and_a_restore_replays() {
    run(async {
        let upstream = Upstream::start().await;
        let more = format!(
            "[encryption]\ndigest_key = \"{KEY_ID}\"\n[[operation]]\nname = \"cards\"\n\
             match = \"POST /cards/{{id}}\"\nreferences = [\"/order\"]\n"
        );
        let cluster = start(3, &upstream, &more).await;
        let order = Order::new("private-key")
            .path("/cards/private-path")
            .body(r#"{"order":"private-order"}"#);
        let first = order.post(cluster.gateway(0)).await;
        assert_eq!(first.status, 201, "{}", first.text());
        assert_eq!(order.post(cluster.gateway(1)).await.body, first.body);
        assert_eq!(
            complete(&cluster, &completion(&cluster, "private-job", "private-result").await).await,
            200
        );
        let get = format!(
            "records get --tenant a --operation cards --key private-key --json --api {}",
            cluster.api(2)
        );
        assert_eq!(json_of(&cluster, &get).await["references"]["/order"], "private-order");
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        assert!(!on_disk(&cluster, "private-") && !on_disk(&cluster, first.text().trim()));
        assert!(has_ciphertext(&cluster), "the search covers the records");

        let restored = start(1, &upstream, "").await;
        let backup = cluster.folder.path().join("backup");
        restored
            .cli(&format!("cluster restore {} --config 1.toml", backup.display()))
            .await
            .unwrap();
        until("the response is replayed", || async {
            order.post(restored.gateway(0)).await.body == first.body
        })
        .await;
        assert!(claim(&restored, "private-job").await.text().contains("private-result"));
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn plaintext_stays_readable_and_a_wrong_or_missing_key_never_executes_again() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(rules(""), upstream.address).start().await;
        let gateway = cluster.gateway(0);
        let [plain, encrypted, last] = ["plain", "encrypted", "last"].map(Order::new);
        assert!(on_disk(&cluster, plain.post(gateway).await.text().trim()));
        write_keys(&cluster, &["ab"]);
        restart(&mut cluster, ENCRYPTION).await;
        let first = encrypted.post(gateway).await;

        write_keys(&cluster, &["cd"]);
        for table in [ENCRYPTION, ""] {
            restart(&mut cluster, table).await;
            assert!(plain.post(gateway).await.is_replay());
            let refused = encrypted.post(gateway).await;
            assert_eq!((refused.status.as_u16(), &*refused.code()), (503, "config-mismatch"));
            assert!(refused.text().contains("encryption key"), "{}", refused.text());
            assert_eq!(refused.json()["executed"], "unknown");
        }
        until("the key is named", || async {
            cluster.log(0).contains(&format!("key {KEY_ID} is missing"))
        })
        .await;

        write_keys(&cluster, &["ab"]);
        restart(&mut cluster, &format!("{ENCRYPTION}decrypt_only = true\n")).await;
        assert_eq!(encrypted.post(gateway).await.body, first.body);
        assert!(on_disk(&cluster, last.post(gateway).await.text().trim()));
        assert_eq!(upstream.ledger().len(), 3);

        write_keys(&cluster, &["a"]);
        assert!(cluster.cli("config check 1.toml").await.unwrap_err().contains("64 hex digits"));
    });
}

#[test]
fn keys_rotate_without_a_restart_and_retries_span_the_rotation() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &upstream, "").await;
        let mut old = completion(&cluster, "old", "old result").await;
        let line = json!({
            "tenant": "a", "operation": "POST /x", "key": "k", "any_request": true,
            "response": { "status": 201, "json": 1 },
        });
        fs::write(cluster.folder.path().join("import"), line.to_string()).unwrap();
        for keys in [["ab", "cd"], ["cd", "ab"]] {
            reload_keys(&cluster, &keys).await;
            assert_eq!(complete(&cluster, &old).await, 200);
            cluster.cli(&format!("records import import --api {}", cluster.api(0))).await.unwrap();
            assert!(claim(&cluster, "old").await.text().contains("old result"));
        }
        old["json"] = json!("another result");
        assert_eq!(complete(&cluster, &old).await, 409);
        assert_eq!(complete(&cluster, &completion(&cluster, "new", "new result").await).await, 200);

        reload_keys(&cluster, &["cd"]).await;
        assert!(claim(&cluster, "new").await.text().contains("new result"));
        assert_eq!(claim(&cluster, "old").await.code(), "config-mismatch");

        // Without the key, nothing shows whether this repeats the latest revision.
        let response = json!({ "status": 200, "json": "old result" });
        let revision = json!({ "operation": "job", "key": "old", "response": response });
        let revised = claims(cluster.api(0), "a", "/v1/claims/revise", &revision).await.unwrap();
        assert_eq!(revised.code(), "config-mismatch");
    });
}

#[test]
fn a_process_without_the_policys_key_stores_nothing() {
    run(async {
        for setting in ["required_key", "digest_key"] {
            let upstream = Upstream::start().await;
            let cluster =
                start(1, &upstream, &format!("[encryption]\n{setting} = \"{KEY_ID}\"\n")).await;
            assert_eq!(cluster.cli("key-ids keys").await.unwrap().trim(), KEY_ID);
            assert_eq!(Order::new("used").post(cluster.gateway(0)).await.status, 201);
            let running = completion(&cluster, "running", "result").await;

            reload_keys(&cluster, &["cd"]).await;
            assert_eq!(complete(&cluster, &running).await, 503);
            let line = json!({
                "tenant": "a", "operation": "POST /x", "key": "k", "response": { "status": 201 },
            });
            let import = admin_post(&cluster, "ops", "import", &line).await;
            let ready = send(cluster.api(0), Method::GET, "/readyz", &[], "").await.unwrap();
            let used = Order::new("used").post(cluster.gateway(0)).await;
            for refused in [ready, used, import, claim(&cluster, "new").await] {
                assert!(
                    refused.status == 503 && refused.text().contains(KEY_ID),
                    "{}",
                    refused.text()
                );
            }
            reload_keys(&cluster, &["cd", "ab"]).await;
            assert!(Order::new("used").post(cluster.gateway(0)).await.is_replay());
            assert_eq!(complete(&cluster, &running).await, 200);
            assert_eq!(upstream.executions("used"), 1);

            let removed = cluster.apply(0, &rules(""), false).await.json();
            assert_eq!(removed["renames"], setting == "digest_key", "{removed}");
            assert!(Order::new("used").post(cluster.gateway(0)).await.is_replay());
        }
    });
}

#[test]
fn erasing_removes_one_tenants_responses_and_keeps_its_keys_used() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = rules("[defaults]\nmax_snapshot = \"1MiB\"\n");
        let cluster = Setup::new(policy, upstream.address).start().await;
        // More records than shards, and one per page: some shard takes several steps.
        let keys: Vec<_> = (0..17).map(|_| fresh_key()).collect();
        for key in &keys {
            assert_eq!(
                complete(&cluster, &completion(&cluster, key, &random_text(800_000)).await).await,
                200
            );
        }
        let (own, other) = (Order::new("own"), Order::new("other").tenant("b"));
        own.post(cluster.gateway(0)).await;
        other.post(cluster.gateway(0)).await;
        let running = completion(&cluster, "running", "late").await;

        let erase = format!("records erase --tenant a --reason request --api {}", cluster.api(1));
        let dry_run = format!("{erase} --dry-run");
        until("the dry run counts", || async {
            cluster.cli(&dry_run).await.is_ok_and(|it| it == "18 would be erased\n")
        })
        .await;
        assert!(own.post(cluster.gateway(0)).await.is_replay());
        assert!(cluster.cli(&erase).await.unwrap_err().starts_with("18 erased\n1 in flight"));
        assert_eq!(complete(&cluster, &running).await, 200);
        assert_eq!(cluster.cli(&erase).await.unwrap(), "1 erased\n");

        for node in 0..3 {
            until("the replica has applied it", || async {
                own.post(cluster.gateway(node)).await.code() == "response-not-replayable"
            })
            .await;
            assert!(other.post(cluster.gateway(node)).await.is_replay());
        }
        for key in &keys {
            let retry = claim(&cluster, key).await;
            assert!(retry.status != 201 && retry.body.len() < 2000, "{}", retry.status);
        }
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn erasing_covers_records_from_before_key_digests() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &upstream, "").await;
        assert_eq!(complete(&cluster, &completion(&cluster, "job", "result").await).await, 200);
        let digests = rules(&format!("[encryption]\ndigest_key = '{KEY_ID}'\n"));
        assert_eq!(cluster.apply(0, &digests, true).await.status, 200);
        let get = "get --tenant a --operation job --key job";
        until("the old name is abandoned", async || records(&cluster, get).await.is_err()).await;
        let erased = records(&cluster, "erase --tenant a --reason request").await;
        assert_eq!(erased.unwrap(), "1 erased\n");
    });
}

#[test]
fn operators_see_and_use_the_original_key_under_key_digests() {
    run(async {
        let upstream = Upstream::start().await;
        let more = admin("second", "operator")
            + &format!("[encryption]\ndigest_key = '{KEY_ID}'\n")
            + "[defaults]\nsecond_approval = true\n";
        let cluster = start(1, &upstream, &more).await;
        let order = Order::new("private-key").path("/orders?drop=after");
        assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-unknown");
        let export = async || records(&cluster, "export").await.unwrap_or_default();
        until("the record is listed", async || !export().await.is_empty()).await;
        let listed: Value = export().await.parse().unwrap();
        assert_eq!(listed["key"], "private-key");

        let mut approves = Value::Null;
        let selectors = [&["record"][..], &["tenant", "operation", "key"]];
        for (fields, (operator, status)) in selectors.iter().zip([("ops", 202), ("second", 200)]) {
            let mut body = json!({ "verdict": "released", "reason": "checked", "force": true });
            fields.iter().chain(&["fence"]).for_each(|field| body[field] = listed[field].clone());
            body["approves"] = approves;
            let response = admin_post(&cluster, operator, "resolve", &body).await;
            assert_eq!(response.status, status);
            approves = response.json()["pending_approval"]["id"].clone();
        }
        assert!(!on_disk(&cluster, "private-"));
    });
}

#[test]
fn an_undecryptable_approval_request_hides_no_record_and_approves_nothing() {
    run(async {
        let upstream = Upstream::start().await;
        let more = admin("second", "operator") + "[defaults]\nsecond_approval = true\n";
        let cluster = start(1, &upstream, &more).await;
        let order = Order::new("lost").path("/orders?drop=after");
        assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-unknown");
        let get = async |path: &str| {
            let (path, token) = (format!("/v1/admin/{path}"), [("authorization", "Bearer ops")]);
            let response = send(cluster.api(0), Method::GET, &path, &token, "").await.unwrap();
            assert_eq!(response.status, 200, "{path}: {}", response.text());
            response.json()
        };
        until("it is listed", async || get("records").await["records"][0].is_object()).await;
        let listed = &get("records").await["records"][0];
        let record = format!("record?record={}", listed["record"].as_str().unwrap());
        let mut release = json!({
            "record": listed["record"], "fence": listed["fence"],
            "verdict": "released", "force": true, "reason": "checked",
        });
        assert_eq!(admin_post(&cluster, "ops", "resolve", &release).await.status, 202);

        reload_keys(&cluster, &["cd"]).await;
        for shown in [&get("records").await["records"][0], &get(&record).await] {
            assert_eq!(shown["state"], "indeterminate");
            assert_eq!(shown["pending_approval"], Value::Null);
        }
        let refused = admin_post(&cluster, "second", "resolve", &release).await;
        assert_eq!(refused.code(), "config-mismatch");
        let reject = json!({"record": listed["record"], "reason": "unreadable"});
        let refused = admin_post(&cluster, "second", "reject", &reject).await;
        assert_eq!(refused.code(), "config-mismatch");

        reload_keys(&cluster, &["cd", "ab"]).await;
        let pending = &get(&record).await["pending_approval"];
        assert_eq!(pending["by"], "ops");
        release["approves"] = pending["id"].clone();
        assert_eq!(admin_post(&cluster, "second", "resolve", &release).await.status, 200);
    });
}
