//! Traffic is counted by operation, whichever entry point it uses.

use super::*;
use crate::support::cluster::Setup;
use crate::support::console::Admin;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

const OPERATIONS: &str = r#"
[[operation]]
name = "orders"
match = "POST /orders"

[[operation]]
name = "embedded"
match = "POST /embedded"

[[operation]]
name = "job"
match = "POST /jobs"
"#;

/// Calls the claims API until a shard has decided.
async fn call(api: SocketAddr, path: &str, body: Value) -> Value {
    loop {
        let response = claims(api, "a", &format!("/v1/claims{path}"), &body).await.unwrap();
        if response.status != 503 {
            return response.json();
        }
    }
}

/// Causes an execution, a replay and a `key-reused` error at each entry point.
async fn send_traffic(gateway: SocketAddr, api: SocketAddr) {
    for body in ["1", "1", "2"] {
        Order::new("k").body(body).deliver(gateway).await;
    }
    for (attempt, body) in [("1", "MQ=="), ("2", "MQ=="), ("3", "Mg==")] {
        let request = json!({
            "attempt": attempt, "caller": "ann", "method": "POST", "target": "/embedded",
            "headers": [["idempotency-key", "k"]], "body_base64": body,
        });
        if let Some(handle) = call(api, "/http", request).await.get("handle") {
            let response = json!({ "status": 201, "headers": [], "body_base64": "" });
            call(api, "/http/complete", json!({ "handle": handle, "response": response })).await;
        }
        let claim = json!({ "operation": "job", "key": "k", "attempt": attempt, "payload": body });
        let grant = call(api, "", claim).await;
        if let Some(token) = grant.get("token") {
            let done = json!({
                "operation": "job", "key": "k", "fence": grant["fence"], "token": token, "json": 1,
            });
            call(api, "/complete", done).await;
        }
    }
}

#[test]
fn each_entry_point_counts_by_operation_and_unlisted_routes_share_a_label() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &(admin("ops", "viewer") + OPERATIONS));
        let cluster = Setup::single(policy, upstream.address).start().await;
        let (gateway, api) = (cluster.gateway(0), cluster.api(0));
        send_traffic(gateway, api).await;
        for path in ["/unlisted/1", "/unlisted/2"] {
            send(gateway, Method::GET, path, &[], "").await.unwrap();
        }

        let text = scrape(api).await;
        let has = |series: String| text.contains(&format!("oncegate_operation_{series}\n"));
        for name in ["orders", "embedded", "job"] {
            for outcome in ["executed", "replayed"] {
                let series =
                    format!(r#"requests_total{{operation="{name}",outcome="{outcome}"}} 1"#);
                assert!(has(series), "{name} {outcome}: {text}");
            }
            let series = format!(r#"problems_total{{operation="{name}",code="key-reused"}} 1"#);
            assert!(has(series), "{name}: {text}");
        }
        assert!(has(r#"requests_total{operation="",outcome="passed"} 2"#.into()), "{text}");
        assert!(!text.contains("/unlisted"));

        until("the statistics have the traffic and the disk", || async {
            let stats = Admin("ops", api).get("stats").await;
            let (job, node) = (&stats["operations"]["job"], &stats["nodes"]["1"]);
            job["requests"]["replayed"] == 1
                && job["errors"]["key-reused"] == 1
                && node["version"] == env!("CARGO_PKG_VERSION")
                && node["disk_free_bytes"].as_u64() > Some(0)
        })
        .await;
    });
}
