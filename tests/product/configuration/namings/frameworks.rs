//! Middleware under the root path `/api`.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::{apply, call, get, imports, listed, start, with};
use crate::support::cluster::Cluster;
use crate::support::policy::admin;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const RECORD: &str =
    "/v1/admin/record?tenant=a&credential=caller:alice&operation=POST+/api/orders&key=k";

async fn claim(cluster: &Cluster, key: &str) -> Value {
    let claim = json!({
        "caller": "alice", "attempt": fresh_key(), "method": "POST", "target": "/api/orders",
        "headers": [["idempotency-key", key]],
        "body_base64": BASE64_STANDARD.encode(json!({ "id": key }).to_string()),
    });
    call(cluster, "/http?path=/orders", &claim).await.json()
}

/// Executes a request, whose outcome is unknown if it has no status.
async fn execute(cluster: &Cluster, key: &str, status: Option<u16>) {
    let response = status.map(|it| json!({ "status": it, "headers": [], "body_base64": "" }));
    let completion = json!({ "handle": claim(cluster, key).await["handle"], "response": response });
    assert_eq!(call(cluster, "/http/complete", &completion).await.status, 200);
}

#[test]
fn retry_is_replayed_after_another_route_takes_the_request() {
    run(async {
        let upstream = Upstream::start().await;
        let route = |path| format!("[[operation]]\nmatch = 'POST {path}'\nnatural_key = ['/id']\n");
        let before = route("/orders") + "name = 'orders'\n";
        let cluster = start(1, &with(""), &upstream).await;
        for after in [
            route("/api/orders"),
            route("/api/orders") + "name = 'orders'\n",
            route("/api/orders") + &before,
            route("/api/{any}") + &before,
            String::new(),
        ] {
            let key = fresh_key();
            apply(&cluster, &with(&before)).await;
            execute(&cluster, &key, Some(201)).await;
            apply(&cluster, &with(&after)).await;
            assert_eq!(claim(&cluster, &key).await["response"]["status"], 201, "{after}");
        }
    });
}

#[test]
fn retry_keeps_its_operation_when_keys_are_scoped_by_account() {
    run(async {
        let upstream = Upstream::start().await;
        let lookup = format!(
            "reconcile = {{ url = 'http://{}/{{upstream_key}}', found = {{ '/paid' = true }} }}",
            upstream.address
        );
        let policy = |defaults: &str, settings: &str| {
            let defaults = format!("[defaults]\nscope = 'account'\n{defaults}");
            listed("orders", &format!("forward.key = 'scoped'\n{settings}\n{defaults}"))
        };
        let (plain, isolated) = (policy("", ""), policy("isolate = 'credential'", ""));
        let cluster = start(1, &plain, &upstream).await;
        for after in [policy("", &lookup), isolated] {
            for (before, after) in [(&plain, &after), (&after, &plain)] {
                let key = fresh_key();
                apply(&cluster, before).await;
                execute(&cluster, &key, Some(201)).await;
                apply(&cluster, after).await;
                assert_eq!(claim(&cluster, &key).await["response"]["status"], 201, "{after}");
            }
        }
    });
}

#[test]
fn record_under_the_received_path_needs_a_second_approval() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = listed("orders", "second_approval = true") + &admin("bob", "operator");
        let cluster = start(1, &policy, &upstream).await;
        execute(&cluster, "k", None).await;
        let record = get(&cluster, RECORD).await.json();
        let by_key = json!({
            "tenant": "a", "credential": "caller:alice", "operation": "POST /api/orders",
            "key": "k",
        });
        for mut release in [json!({ "record": record["record"] }), by_key] {
            let verdict = json!({
                "fence": record["fence"], "verdict": "released", "force": true, "reason": "lost",
            });
            release.as_object_mut().unwrap().extend(verdict.as_object().unwrap().clone());
            let response = imports::post(&cluster, "records/resolve", &release).await;
            let record = get(&cluster, RECORD).await.json();
            assert!(record["pending_approval"].is_object(), "{response:?} {record}");
            assert!(claim(&cluster, "k").await["handle"].is_null());
        }
    });
}

#[test]
fn record_under_the_received_path_gets_a_raised_retention() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &listed("orders", ""), &upstream).await;
        execute(&cluster, "k", Some(201)).await;
        let expiry = async || get(&cluster, RECORD).await.json()["retain_until"].to_string();
        let before = expiry().await;
        apply(&cluster, &listed("orders", "retention = '30d'")).await;
        until("the record expires later", async || expiry().await > before).await;
    });
}
