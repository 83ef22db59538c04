//! Support finds an order in the console, and an auditor finds who decided about it.

use std::net::SocketAddr;

use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use tokio::net::TcpListener;

use crate::support::cluster::Setup;
use crate::support::console::{Admin, Scenario};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::sso::{Provider, group};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// An API that reports every payment as pending.
async fn lookup_api() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let pending = get(|| async { Json(json!({ "status": "pending" })) });
    tokio::spawn(axum::serve(listener, Router::new().route("/payments", pending)).into_future());
    address
}

fn shop_policy(provider: &Provider, lookups: SocketAddr) -> String {
    let operations = format!(
        r#"
[[operation]]
name = "orders"
match = "POST /orders"
references = ["/order_id", "/note"]

[[operation]]
name = "payments"
match = "POST /payments"
references = ["/order_id", "/note"]
lease = "3s"
answer_within = "3s"
max_execution = "3s"
forward = {{ key = "derived" }}

[operation.reconcile]
url = "http://{lookups}/payments?key={{upstream_key}}"
found = {{ "/status" = "paid" }}
not_found = {{ "/status" = "absent" }}
response = {{ status = 201 }}
"#
    );
    let parts = [
        admin("ops", "viewer"),
        provider.settings(),
        group("auditors", "viewer", &[]),
        group("team-a", "operator", &["a"]),
        group("team-b", "operator", &["b"]),
        operations,
    ];
    policy(&["a", "b"], &parts.concat())
}

fn order(key: &str, number: &str) -> Order {
    Order::new(key).body(&json!({ "order_id": number, "note": "<img src=x>&q=#1" }).to_string())
}

#[test]
#[ignore = "needs Chromium and oidc-provider"]
fn an_order_is_found_and_resolved_and_the_decision_outlives_its_node() {
    let (agent, auditor) = (Scenario::find("search.cjs"), Scenario::find("audit.cjs"));
    run(async {
        let provider = Provider::start().await;
        let upstream = Upstream::start().await;
        let policy = shop_policy(&provider, lookup_api().await);
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        for node in 0..3 {
            Admin("ops", cluster.api(node)).features_active().await;
        }
        let (gateway, ops) = (cluster.gateway(0), Admin("ops", cluster.api(0)));
        let lost = order("pending", "4712").path("/payments?drop=after");
        until("the outcome is unknown", || async {
            lost.deliver(gateway).await.code().starts_with("outcome-")
        })
        .await;
        for paid in [order("<img/src=x>key", "4711"), order("other", "9000").tenant("b")] {
            assert_eq!(paid.deliver(gateway).await.status, 201);
        }
        until("the API reports the payment as pending", || async {
            ops.get("records").await["records"][0]["reconciler"]["may_be_pending"] == true
        })
        .await;

        agent.run(&[provider.address(), cluster.api(0)]).await;
        cluster.kill(0);
        // This waits for new leaders, without which a search would ask the user to retry.
        Admin("ops", cluster.api(1)).get("records?q=4711").await;
        auditor.run(&[provider.address(), cluster.api(1)]).await;

        let retry = lost.deliver(cluster.gateway(1)).await;
        assert!(retry.is_replay());
        assert_eq!(retry.json(), json!({ "order_id": "4712" }));
    });
}
