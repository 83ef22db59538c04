//! Under the first guide's policy, a crowd that waits for the API does not stop others' payments.

use std::cell::Cell;

use futures_util::future::join_all;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, raw};
use crate::support::policy::admin;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const POLICY: &str = r#"
[auth.passthrough]
tenant = "app"
from = ["header:Authorization"]
credentials = "rotating"

[[operation]]
match = "POST /payments"
money = true

[defaults]
scope = "account"
max_snapshot = "256KiB"
"#;

/// The budget has room for 56 requests.
const CROWD: usize = 70;

/// Fills the budget with the `crowd`'s requests, sends a payment, and runs `check` meanwhile.
async fn pay_beside(crowd: impl Fn(usize) -> Order, blamed: &str, check: impl AsyncFn(&Cluster)) {
    let upstream = Upstream::start().await;
    let policy = POLICY.to_owned() + &admin("ops", "operator");
    let gateway = "[memory]\nbodies = \"16MiB\"\nlimit = \"512MiB\"\n".to_owned();
    let cluster = Setup { gateway, ..Setup::single(policy, upstream.address) }.start().await;

    let refused = Cell::new(0);
    let member = async |number| {
        let response = crowd(number).post(cluster.gateway(0)).await;
        if response.status != 201 {
            assert_eq!(response.json()["cause"], "body-memory");
            assert!(response.text().contains(blamed), "{}", response.text());
            refused.set(refused.get() + 1);
        }
    };
    let bystander = async {
        let is_decided = || async { refused.get() + upstream.ledger().len() == CROWD };
        until("the crowd runs or is refused", is_decided).await;
        assert!((40..CROWD).contains(&upstream.ledger().len()));

        let payment = Order::new("payment").tenant("bystander").path("/payments");
        assert_eq!(payment.post(cluster.gateway(0)).await.status, 201);
        check(&cluster).await;
        upstream.release();
    };
    tokio::join!(join_all((0..CROWD).map(member)), bystander);
}

#[test]
fn invented_callers_and_paths_share_one_allowance() {
    let order = |number| {
        Order::new(&fresh_key()).tenant(&fresh_key()).path(&format!("/exports/{number}?gated"))
    };
    run(pay_beside(order, "the route", async |cluster| {
        cluster.logged(0, "refusing requests").await;
    }));
}

#[test]
fn one_callers_flood_is_refused_and_shown_to_operators() {
    let order = |_| Order::new(&fresh_key()).tenant("alice").path("/payments?gated");
    run(pay_beside(order, "the caller", async |cluster| {
        let command = format!("cluster status --api {}", cluster.api(0));
        let status = async || cluster.cli(&command).await.unwrap();
        let shows_refusals = async || status().await.contains("REFUSED for body_memory at node 1");
        until("the refusals are reported", shows_refusals).await;
        assert!(status().await.contains("held by POST /payments of tenant app"));

        let request = b"GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        let metrics = raw(cluster.api(0), request).await.text();
        for series in [
            r#"oncegate_resource_limit{resource="memory_limit"} 536870912"#,
            r#"held_by_route{resource="executions",tenant="app",operation="POST /payments"} 4"#,
            r#"oncegate_resource_held_by_tenant{resource="body_memory",tenant="app"} 11"#,
        ] {
            assert!(metrics.contains(series), "{series} is not in {metrics}");
        }
        assert!(!metrics.contains("passthrough:"));
    }));
}
