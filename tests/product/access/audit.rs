//! The audit log: every action has a durable entry, and only those who may can read it.

mod routes;
mod storage;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, KEY_ID, NEXT_KEY_ID, write_keys};
use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// The admin "own" is limited to tenant "a".
fn audit_policy(more: &str) -> String {
    let admins = [admin("ops", "operator"), admin("bob", "operator"), admin("own", "viewer")];
    let orders = "[[operation]]\nname = 'orders'\nmatch = 'POST /orders'\n";
    policy(&["a", "b"], &format!("{}tenants = ['a']\n{orders}{more}", admins.concat()))
}

async fn start(upstream: &Upstream, more: &str) -> (Cluster, Admin) {
    let cluster = Setup::single(audit_policy(more), upstream.address).start().await;
    let ops = Admin("ops", cluster.api(0));
    ops.features_active().await;
    (cluster, ops)
}

pub(crate) async fn entries(admin: Admin, query: &str) -> Vec<Value> {
    let page = admin.get(&format!("audit?{query}")).await;
    page["entries"].as_array().unwrap_or_else(|| panic!("{query}: {page}")).clone()
}

/// Waits for a matching entry with this outcome, and returns the newest.
pub(crate) async fn await_entry(admin: Admin, query: &str, outcome: &str) -> Value {
    let find = async || entries(admin, query).await.into_iter().find(|it| it["outcome"] == outcome);
    until(&format!("an entry for {query} is {outcome}"), || async { find().await.is_some() }).await;
    find().await.unwrap()
}

/// Makes a key indeterminate, and returns a request that releases it.
async fn release(cluster: &Cluster, tenant: &str, key: &str, reason: &str) -> Value {
    Order::new(key).tenant(tenant).path("/orders?status=504").deliver(cluster.gateway(0)).await;
    let (ops, path) = (
        Admin("ops", cluster.api(0)),
        format!("record?tenant={tenant}&operation=orders&key={key}"),
    );
    until("it is indeterminate", || async { ops.get(&path).await["state"] == "indeterminate" })
        .await;
    let record = ops.get(&path).await;
    json!({
        "record": record["record"], "fence": record["fence"],
        "verdict": "released", "force": true, "reason": reason,
    })
}

#[test]
fn a_decision_outlives_the_node_that_took_it_and_names_no_key() {
    run(async {
        let upstream = Upstream::start().await;
        let text = audit_policy(&format!("[encryption]\ndigest_key = '{KEY_ID}'\n"));
        let setup = Setup { gateway: ENCRYPTION.to_owned(), ..Setup::new(text, upstream.address) };
        let mut cluster = setup.prepare();
        write_keys(&cluster, &["ab"]);
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        let [first, second] = [0, 1].map(|node| Admin("ops", cluster.api(node)));
        first.features_active().await;
        let mut request = release(&cluster, "a", "private-key", "found at the provider").await;
        request["verdict"] = json!("completed");
        request["response"] = json!({ "status": 201, "json": "private-response" });
        first.post("records/resolve", &request).await;
        let query = format!("record={}", request["record"].as_str().unwrap());
        until("the outcome is recorded", || async {
            entries(first, &query).await.iter().any(|it| it["outcome"] != "unknown")
        })
        .await;
        let before = entries(first, &query).await;
        cluster.kill(0);

        until("another node has it", || async { entries(second, &query).await == before }).await;
        let entry = before.last().unwrap();
        for (field, expected) in [
            ("by", "ops"),
            ("action", "record.resolve"),
            ("reason", "found at the provider"),
            ("tenant", "a"),
            ("operation", "orders"),
        ] {
            assert_eq!(entry[field], expected, "{entry}");
        }
        assert_eq!(entry["details"]["verdict"], "completed");
        let id = entry["record"].as_str().unwrap();
        let name = URL_SAFE_NO_PAD.decode(id).unwrap();
        let text = format!("{entry}{}", String::from_utf8_lossy(&name));
        assert!(!text.contains("private"), "{text}");
        let record = second.get(&format!("record?record={id}")).await;
        assert_eq!((&record["state"], &record["log_id"]), (&json!("completed"), &entry["log_id"]));
        assert_eq!(entries(second, &format!("record={id}")).await, before);
    });
}

#[test]
fn entries_name_their_record_across_a_digest_key_rotation() {
    run(async {
        let upstream = Upstream::start().await;
        let digests = |id| audit_policy(&format!("[encryption]\ndigest_key = '{id}'\n"));
        let setup = Setup::single(digests(KEY_ID), upstream.address);
        let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&cluster, &["ab", "cd"]);
        cluster.start(0, &[]);
        cluster.ready().await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        let mut request = release(&cluster, "a", "k", "found").await;
        let listed = ops.get("records").await["records"][0]["record"].clone();
        assert_eq!(cluster.apply(0, &digests(NEXT_KEY_ID), false).await.status, 200);

        let by_key = ops.get("record?tenant=a&operation=orders&key=k").await["record"].clone();
        request["record"] = by_key.clone();
        request["verdict"] = json!("completed");
        request["response"] = json!({ "status": 201, "json": 1 });
        assert_eq!(ops.post("records/resolve", &request).await.status, 200);
        for id in [&listed, &by_key] {
            let query = format!("record={}", id.as_str().unwrap());
            assert_eq!(await_entry(ops, &query, "succeeded").await["record"], listed);
        }
    });
}

#[test]
fn entries_are_filtered_paged_and_limited_to_an_admins_tenants() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = start(&upstream, "").await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        let [bob, own] = ["bob", "own"].map(|name| Admin(name, gateway.api));
        let mut request = release(&cluster, "a", "k", "1").await;
        let record = format!("record={}", request["record"].as_str().unwrap());
        assert_eq!(bob.post("records/resolve", &request).await.status, 200);
        request["reason"] = json!("2");
        assert!(bob.post("records/resolve", &request).await.status.is_client_error());
        let refused = await_entry(bob, "", "failed").await;
        assert!(refused["reason"] == "2" && refused["error"].is_string(), "{refused}");
        until("its millisecond has passed", || async {
            ops.get("whoami").await["now"].as_str() > refused["at"].as_str()
        })
        .await;
        ops.post("records/resolve", &release(&cluster, "b", "k", "3").await).await;
        ops.post("cluster/undrain", &json!({ "id": 1, "reason": "4" })).await;

        // These change nothing, and so leave no entry.
        let mut check = release(&cluster, "a", "other", "5").await;
        assert_eq!(own.post("records/resolve", &check).await.status, 403);
        assert_eq!(Admin("nobody", ops.1).post("records/resolve", &check).await.status, 401);
        check["dry_run"] = json!(true);
        assert_eq!(ops.post("records/resolve", &check).await.status, 200);
        let check = json!({ "policy": audit_policy("# new"), "check": true, "reason": "5" });
        assert_eq!(ops.post("policy", &check).await.status, 200);
        let malformed = json!({ "id": 1, "reason": "5\n6" });
        assert_eq!(ops.post("cluster/undrain", &malformed).await.status, 400);

        let third = entries(ops, "tenant=b").await.pop().unwrap();
        let at = third["at"].as_str().unwrap();
        for (admin, query, expected) in [
            (bob, "", "4321"),
            (ops, "action=record.resolve&since=1h", "321"),
            (ops, "action=cluster", "4"),
            (ops, "by=bob", "21"),
            (ops, &record, "21"),
            (ops, &format!("since={at}"), "43"),
            (ops, &format!("until={at}"), "21"),
            (ops, "until=1h", ""),
            (own, "", "21"),
        ] {
            assert_eq!(paged_reasons(admin, query).await, expected, "{} {query}", admin.0);
        }
        assert_eq!(own.get("audit?tenant=b").await["status"], 403);
        for query in ["limit=0", "after=x", "since=2027-01-01", "record=%21", "user=ops"] {
            assert_eq!(ops.get(&format!("audit?{query}")).await["status"], 400, "{query}");
        }
    });
}

/// Reads one entry per page. A request that was retried after a `503` has several entries.
async fn paged_reasons(admin: Admin, query: &str) -> String {
    let (mut found, mut after) = (Vec::new(), String::new());
    loop {
        let page = admin.get(&format!("audit?limit=1&{query}{after}")).await;
        found.extend(page["entries"].as_array().unwrap().clone());
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    assert!(found.is_sorted_by(|a, b| a["id"].as_str() > b["id"].as_str()), "{found:?}");
    let mut reasons = Vec::from_iter(found.iter().map(|it| it["reason"].as_str().unwrap()));
    reasons.dedup();
    reasons.concat()
}

#[test]
fn the_cli_gives_reasons_and_exports_hostile_text_as_text() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = start(&upstream, "").await;
        let cli = async |command: &str| {
            cluster.cli(&format!("{command} --api {}", cluster.api(0))).await.unwrap()
        };
        let write = |name, text| std::fs::write(cluster.folder.path().join(name), text).unwrap();
        write("next.toml", audit_policy(&admin("eve", "operator")));
        cli("policy apply next.toml --config 1.toml --reason hired").await;
        let applied = await_entry(ops, "action=policy.apply&by=cluster+secret", "succeeded").await;
        assert_eq!(
            (&applied["reason"], &applied["details"]["version"]),
            (&json!("hired"), &json!(2))
        );
        let changes = ["name = \"eve\"", "role = \"operator\"", "token_sha256"];
        let changes = changes.map(|it| format!("+ admin[\"eve\"].{it}"));
        assert_eq!(applied["details"]["difference"], json!(changes));
        cli("policy rollback 1 --reason left").await;
        let undone = await_entry(ops, "action=policy.rollback", "succeeded").await;
        assert_eq!(
            (&undone["reason"], &undone["details"]["rollback_to"]),
            (&json!("left"), &json!(1))
        );
        let forged = json!({ "policy": audit_policy("# other"), "rollback_to": 1 });
        assert_eq!(ops.post("policy", &forged).await.status, 400);

        let line = |n| {
            let (key, response) = (format!("k{n}"), json!({ "status": 201 }));
            json!({ "tenant": "a", "operation": "orders", "key": key, "response": response })
        };
        write("keys.ndjson", (0..40).map(|n| format!("{}\n", line(n))).collect());
        cli("records import keys.ndjson --reason migration").await;
        until("every import is counted", || async {
            let imports = entries(ops, "action=record.import&tenant=a").await;
            assert!(imports.len() < 40 && imports.iter().all(|it| it["reason"] == "migration"));
            imports.iter().filter_map(|it| it["details"]["imported"].as_u64()).sum::<u64>() == 40
        })
        .await;

        let (tenant, reason) = ("@x\n\u{1b}[2J", "=HYPERLINK(\"x\",\"y\")\u{202e}");
        ops.post("records/erase", &json!({ "tenant": tenant, "reason": reason })).await;
        let entry = await_entry(ops, "action=record.erase", "succeeded").await;
        let ndjson = cli("audit --limit 1 --format ndjson").await;
        assert_eq!(serde_json::from_str::<Value>(&ndjson).unwrap(), entry);
        let csv = cli("audit --limit 1 --format csv").await;
        let expected = r#","'=HYPERLINK(""x"",""y"")\u{202e}","'@x\n\u{1b}[2J","#;
        assert!(csv.lines().count() == 2 && csv.contains(expected), "{csv}");
        let table = cli("audit --limit 1").await;
        assert!(table.contains(r"@x\n\u{1b}[2J") && table.contains("next page"), "{table}");
        assert!(![ndjson, csv, table].concat().contains(['\u{1b}', '\u{202e}']));
        let all = entries(ops, "").await.len();
        assert_eq!(cli("audit --format ndjson").await.lines().count(), all);
    });
}
