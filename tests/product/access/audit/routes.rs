//! Every `POST` route of the admin API is audited, or is known to change nothing.

use std::collections::BTreeSet;

use http::Method;

use super::*;
use crate::support::http::send;

const READ_ONLY: [&str; 1] = ["credential"];

/// The route, a well-formed body, and the action and outcome of its entry.
fn calls(
    release: &Value,
    forget: &Value,
) -> Vec<(&'static str, Value, &'static str, &'static str)> {
    let import =
        json!({ "tenant": "a", "operation": "orders", "key": "i", "response": { "status": 201 } });
    let (done, failed) = ("succeeded", "failed");
    let node = json!({ "id": 1, "addr": "127.0.0.1:1", "region": "elsewhere" });
    vec![
        ("records/resolve", release.clone(), "approval.request", done),
        ("records/reject", json!({ "record": release["record"] }), "approval.reject", done),
        ("records/pause", json!({ "record": release["record"] }), "record.pause", failed),
        ("records/resume", json!({ "record": release["record"] }), "record.resume", failed),
        ("records/forget", forget.clone(), "record.forget", done),
        ("records/erase", json!({ "tenant": "b" }), "record.erase", done),
        ("records/import", import, "record.import", done),
        ("policy", json!({ "policy": audit_policy("# changed") }), "policy.apply", done),
        ("policy/abandon", json!({ "id": 9 }), "policy.abandon", failed),
        ("cluster/transfer", json!({ "shard": 999, "to": 1 }), "cluster.transfer", failed),
        ("cluster/end-quarantine", json!({}), "cluster.end-quarantine", failed),
        ("cluster/accept-clock", json!({}), "cluster.accept-clock", done),
        ("cluster/add-node", node, "cluster.add-node", failed),
        ("cluster/remove-node", json!({ "id": 9 }), "cluster.remove-node", failed),
        (
            "cluster/set-address",
            json!({ "id": 9, "addr": "127.0.0.1:1" }),
            "cluster.set-address",
            failed,
        ),
        (
            "cluster/move-shard",
            json!({ "shard": 0, "from": 8, "to": 9 }),
            "cluster.move-shard",
            failed,
        ),
        ("cluster/drain", json!({ "id": 1 }), "cluster.drain", failed),
        ("cluster/undrain", json!({ "id": 1 }), "cluster.undrain", done),
        (
            "cluster/set-dead-after",
            json!({ "dead_after_ms": 9000 }),
            "cluster.set-dead-after",
            done,
        ),
        ("cluster/reshard", json!({ "shards": 2, "home": "none" }), "cluster.reshard", failed),
    ]
}

#[test]
fn every_route_that_changes_something_is_audited() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = start(&upstream, "second_approval = true\n").await;
        Order::new("done").deliver(cluster.gateway(0)).await;
        let record = ops.get("record?tenant=a&operation=orders&key=done").await;
        let mut forget =
            json!({ "record": record["record"], "fence": record["fence"], "reason": "r" });
        let requested = Admin("bob", ops.1).post("records/forget", &forget).await;
        assert_eq!(requested.status, 202);
        forget["approves"] = requested.json()["pending_approval"]["id"].take();

        let mut covered = BTreeSet::from(READ_ONLY);
        let release = release(&cluster, "a", "k", "r").await;
        // A lookup takes no reason, and fails because the operation has no reconciler.
        let lookup = ops.post("records/lookup", &json!({ "record": release["record"] })).await;
        assert_eq!(lookup.status, 409);
        await_entry(ops, "action=record.lookup&by=ops", "failed").await;
        covered.insert("records/lookup");
        // A decision needs a journal, so `resume::repairs` checks its entry.
        covered.insert("records/decide");
        // Likewise `resume::required`.
        covered.insert("records/accept-database");
        for (route, mut body, action, outcome) in calls(&release, &forget) {
            body["reason"] = json!(route);
            let response = ops.post(route, &body).await;
            assert_eq!(
                response.status.is_success(),
                outcome == "succeeded",
                "{route}: {response:?}"
            );
            let entry = await_entry(ops, &format!("action={action}&by=ops"), outcome).await;
            assert!(entry["reason"].as_str().unwrap().starts_with(route), "{entry}");
            covered.insert(route);
        }
        let approved = await_entry(ops, "action=record.forget", "succeeded").await;
        assert_eq!(approved["details"]["requested_by"], "bob");

        let document = send(ops.1, Method::GET, "/openapi.json", &[], "").await.unwrap().json();
        let paths = document["paths"].as_object().unwrap().iter();
        let changing = paths.filter(|(_, it)| it.as_object().unwrap().keys().any(|it| it != "get"));
        let routes = changing.filter_map(|(path, _)| path.strip_prefix("/v1/admin/"));
        assert_eq!(BTreeSet::from_iter(routes), covered, "audit it, or add it to READ_ONLY");
    });
}
