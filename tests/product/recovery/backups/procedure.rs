//! The restore procedure of the manual, to its last step, with clients that retry at every stage.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use http::Response;
use serde_json::json;

use super::SHORT;
use crate::recovery::quarantine::lookup_api;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

/// They have a reconciler, a journal, and neither.
const OPERATIONS: [&str; 3] = ["payments", "transfers", "emails"];

/// An API that counts its effects, and deduplicates only what a journal would.
struct Api {
    upstream: Upstream,
    effects: Arc<Mutex<[usize; 3]>>,
}

impl Api {
    async fn start() -> Self {
        let api = Self { upstream: Upstream::start().await, effects: Arc::default() };
        for (at, operation) in OPERATIONS.into_iter().enumerate() {
            let (effects, journals) = (Arc::clone(&api.effects), Mutex::new(HashSet::new()));
            api.upstream.on(&format!("/{operation}"), move |_, execution| {
                let header = execution.headers.get("idempotency-journal");
                let is_finished = header.map(|it| it.to_str().unwrap()).is_some_and(|header| {
                    let (key, mut seen) =
                        (header.split(';').next().unwrap(), journals.lock().unwrap());
                    let (is_new_key, is_new_request) =
                        (seen.insert(key.to_owned()), seen.insert(header.to_owned()));
                    !is_new_request || (!is_new_key && header.ends_with("; restored"))
                });
                effects.lock().unwrap()[at] += usize::from(!is_finished);
                let response = Response::builder().status(201);
                response.header("idempotency-journal", "complete").body(whole("{}")).unwrap()
            });
        }
        api
    }

    async fn policy(&self) -> String {
        let lookups = lookup_api(self.upstream.clone()).await;
        let listed =
            OPERATIONS.map(|it| format!("[[operation]]\nmatch = 'POST /{it}'\nname = '{it}'"));
        let [payments, transfers, emails] = listed;
        let operations = format!(
            "{SHORT}{emails}\n{transfers}\non_unknown = 'resume'\njournal = 'always'\n{payments}\n\
             forward.key = 'scoped'\n[operation.reconcile]\n\
             url = 'http://{lookups}/{{upstream_key}}'\nfound.'/state' = 'paid'\n\
             not_found.'/state' = 'none'\nresponse.status = 201\nrelease_after = '1s'\n"
        );
        policy(&["a", "b"], &(admin("ops", "operator") + &operations))
    }
}

/// Two tenants send the same key to each operation.
fn orders(key: &str, operations: &[&str]) -> Vec<Order> {
    let both = |it| ["a", "b"].map(|tenant| Order::new(key).tenant(tenant).path(&format!("/{it}")));
    operations.iter().flat_map(both).collect()
}

/// Retries each request until it succeeds.
async fn finish(cluster: &Cluster, key: &str, operations: &[&str]) {
    let retries = orders(key, operations).into_iter().enumerate().map(async |(node, order)| {
        until(key, || async { order.deliver(cluster.gateway(node)).await.status == 201 }).await;
    });
    join_all(retries).await;
}

#[test]
fn three_commands_restore_a_cluster_and_no_late_retry_executes_again() {
    run(async {
        let api = Api::start().await;
        let rules = api.policy().await;
        let mut lost = Setup::new(rules.clone(), api.upstream.address).start().await;
        finish(&lost, "saved", &OPERATIONS).await;
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();
        let lacking = ["prompt", "impatient", "late"];
        for key in lacking {
            finish(&lost, key, &OPERATIONS).await;
        }
        (0..3).for_each(|node| lost.kill(node));

        let new = Setup::new(rules, api.upstream.address).start().await;
        let backup = lost.folder.path().join("backup").display().to_string();
        let restore = format!("cluster restore {backup} --config 1.toml --policy policy.toml");
        let output = new.cli(&restore).await.unwrap();
        assert!(output.contains("BLOCKED for: (unlisted routes), emails\n"), "{output}");
        for order in ["impatient", "new"].into_iter().flat_map(|key| orders(key, &OPERATIONS)) {
            order.deliver(new.gateway(0)).await;
        }
        finish(&new, "prompt", &OPERATIONS[..2]).await;

        let lines = lacking.map(|key| {
            ["a", "b"].map(|tenant| {
                let request = json!({
                    "method": "POST", "target": "/emails",
                    "content_type": "application/json", "body": Order::new(key).body,
                });
                let line = json!({
                    "tenant": tenant, "operation": "emails", "key": key,
                    "request": request, "response": { "status": 201, "json": {} },
                });
                line.to_string()
            })
        });
        std::fs::write(new.folder.path().join("sent.ndjson"), lines.concat().join("\n")).unwrap();
        new.cli(&format!("records import sent.ndjson --api {}", new.api(1))).await.unwrap();
        let end = format!("cluster end-quarantine --reason imported --api {}", new.api(2));
        until("the drain period is over", || async { new.cli(&end).await.is_ok() }).await;

        let all = ["saved", "prompt", "impatient", "late", "new", "newer"];
        for key in all.repeat(2) {
            finish(&new, key, &OPERATIONS).await;
        }
        assert_eq!(*api.effects.lock().unwrap(), [2 * all.len(); 3]);
    });
}
