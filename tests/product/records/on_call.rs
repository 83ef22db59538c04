//! What an operator sees of the keys that are left, in the CLI and in the console.

use std::fs;

use ::http::Method;
use serde_json::{Value, json};

use crate::access::audit::await_entry;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::{Admin, Scenario};
use crate::support::http::{self, Order};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const RESOLVE: &str = "records/resolve";

const OPERATIONS: &str = r#"
[defaults]
scope = "account"

[[operation]]
match = "POST /payments"
money = true
references = ["/order_id"]

[[operation]]
name = "refunds"
match = "POST /orders/{order}/refunds"
money = true
second_approval = true

[[operation]]
match = "POST /carts/{id}/items"

[[operation]]
match = "POST /shops/{shop}/sales"
references = ["/order_id"]
"#;

fn shop_policy(tenant_of_tess: &str) -> String {
    let tess = admin("tess", "viewer") + &format!("tenants = ['{tenant_of_tess}']\n");
    let admins = [admin("ops", "operator"), admin("bob", "operator"), tess];
    policy(&["a", "b"], &(admins.concat() + OPERATIONS))
}

pub(super) async fn start(setup: Setup) -> Cluster {
    let cluster = setup.start().await;
    for node in 0..cluster.nodes.len() {
        Admin("ops", cluster.api(node)).features_active().await;
    }
    cluster
}

async fn shop(upstream: &Upstream) -> Cluster {
    start(Setup::single(shop_policy("a"), upstream.address)).await
}

pub(super) async fn cli(cluster: &Cluster, command: &str) -> String {
    cluster.cli(&format!("{command} --api {}", cluster.api(0))).await.unwrap()
}

/// Leaves the key of `order` blocked, and returns its record.
pub(super) async fn block(cluster: &Cluster, order: Order) -> Value {
    let ops = Admin("ops", cluster.api(0));
    let query = format!("records?state=indeterminate&key={}", order.key);
    until("the key is blocked", async || {
        order.deliver(cluster.gateway(0)).await;
        ops.get(&query).await["records"][0].is_object()
    })
    .await;
    ops.get(&query).await["records"][0].take()
}

fn payment(key: &str, number: &str) -> Order {
    Order::new(key).path("/payments?status=504").body(&json!({ "order_id": number }).to_string())
}

fn refund(key: &str, number: &str) -> Order {
    Order::new(key).path(&format!("/orders/{number}/refunds?status=502"))
}

pub(super) fn release(record: &Value, reason: &str) -> Value {
    json!({
        "record": record["record"], "fence": record["fence"],
        "verdict": "released", "force": true, "reason": reason,
    })
}

#[test]
fn status_names_waiting_keys_and_lists_give_their_total() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = shop(&upstream).await;
        assert!(cli(&cluster, "cluster status").await.ends_with("unfinished requests: none\n"));

        let first = block(&cluster, payment("p1", "1")).await;
        block(&cluster, refund("r1", "1")).await;
        block(&cluster, payment("p2", "2")).await;
        let last = block(&cluster, payment("p3", "3")).await;
        block(&cluster, Order::new("u").path("/users/7/it's?status=504")).await;

        let status = cli(&cluster, "cluster status").await;
        let [since, until] = [&first, &last].map(|it| it["indeterminate_since"].as_str().unwrap());
        let payments = format!(
            "OPERATOR NEEDED for 5 of 5 unfinished requests\n     \
             3  POST /payments, upstream_status, status 504; next: operator\n        \
             from {since} to {until}\n        \
             oncegate records list --next operator --operation='POST /payments' --cause="
        );
        let refunds = "1  POST /orders/{order}/refunds, upstream_status, status 502";
        for text in [&payments, refunds, r"--operation='POST /users/7/it'\''s'"] {
            assert!(status.contains(text), "{text}\n{status}");
        }
        let command = status.lines().find(|line| line.contains("=refunds")).unwrap();
        let listed = cli(&cluster, command.trim().strip_prefix("oncegate ").unwrap()).await;
        assert!(listed.contains("key r1") && listed.ends_with("\n1 waiting\n"), "{listed}");

        let page = cli(&cluster, "records list --limit 3").await;
        let (_, cursor) = page.split_once("\n3 of 5 waiting\nnext page: ").unwrap();
        let rest = cli(&cluster, &format!("records list {}", cursor.trim())).await;
        assert!(rest.ends_with("\n2 of 5 waiting\n"), "{rest}");
    });
}

#[test]
fn search_finds_route_parameters_and_references_with_spaces() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = shop(&upstream).await;
        block(&cluster, refund("blocked", "A%2D1%20x")).await;
        for paid in [
            Order::new("done").path("/orders/A-2/refunds"),
            Order::new("scanned").path("/carts/C-1/items"),
            payment("sale", "A-5").path("/shops/17/sales"),
            Order::new("unlisted").path("/orders/A-3/notes"),
            payment("padded", "A-4 ").path("/payments"),
        ] {
            assert_eq!(paid.deliver(cluster.gateway(0)).await.status, 201);
        }

        for (query, key) in [
            ("q=A-1+x", json!("blocked")),
            ("reference=A-2", json!("done")),
            ("q=C-1", json!("scanned")),
            ("q=17", json!("sale")),
            ("reference=17", Value::Null),
            ("reference=A-5", json!("sale")),
            ("q=A-3", Value::Null),
            ("q=refunds", Value::Null),
            ("q=A-4", json!("padded")),
            ("reference=A-4+", json!("padded")),
            ("q=+A-2+", json!("done")),
        ] {
            let found = Admin("ops", cluster.api(0)).get(&format!("records?{query}")).await;
            assert_eq!(found["records"][0]["key"], key, "{query}");
        }
        block(&cluster, refund("by-path", "A-6")).await;
        let release = "records release --reference A-6 --reason checked --force";
        let refusal = cluster.cli(&format!("{release} --api {}", cluster.api(0))).await;
        assert!(refusal.unwrap_err().contains("--operation"));
        let released = cli(&cluster, &format!("{release} --operation refunds")).await;
        assert!(released.contains("1 awaiting a second approval"), "{released}");

        let shown = cli(&cluster, "records show A-2").await;
        assert!(shown.contains(r#"{"path:order":"A-2"}"#), "{shown}");
        assert!(!cli(&cluster, "policy advice").await.contains("no-references"));
    });
}

#[test]
fn forced_file_leaves_its_blank_rows_blocked() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = shop(&upstream).await;
        let mut rows = "record,fence,verdict\n".to_owned();
        for (key, verdict) in [("unpaid", "released"), ("unclear", "")] {
            let record = block(&cluster, payment(key, key)).await;
            let id = record["record"].as_str().unwrap();
            rows += &format!("{id},{},{verdict}\n", record["fence"]);
        }
        fs::write(cluster.folder.path().join("blocked.csv"), rows).unwrap();

        cli(&cluster, "records resolve --file blocked.csv --reason checked --force").await;
        for (key, executions) in [("unpaid", 2), ("unclear", 1)] {
            payment(key, key).post(cluster.gateway(0)).await;
            assert_eq!(upstream.executions(key), executions, "{key}");
        }
    });
}

#[test]
fn late_decision_learns_who_decided_and_long_reasons_are_approved() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = shop(&upstream).await;
        let [ops, bob] = ["ops", "bob"].map(|name| Admin(name, cluster.api(0)));
        let paid = block(&cluster, payment("p", "1")).await;
        let refunded = block(&cluster, refund("r", "1")).await;

        assert_eq!(bob.post(RESOLVE, &release(&paid, "not in the ledger")).await.status, 200);
        assert_eq!(ops.post(RESOLVE, &release(&refunded, &"é".repeat(501))).await.status, 400);
        assert_eq!(ops.post(RESOLVE, &release(&refunded, &"é".repeat(500))).await.status, 202);
        let approved = bob.approve(RESOLVE, &release(&refunded, &"😀".repeat(500))).await;
        assert_eq!(approved.status, 200, "{approved:?}");

        let refusal = async |record: &Value| {
            let late = ops.post(RESOLVE, &release(record, "late")).await;
            assert_eq!(late.status, 409);
            late.json()["detail"].as_str().unwrap().to_owned()
        };
        for record in [&paid, &refunded] {
            let detail = refusal(record).await;
            assert!(detail.contains("already released by bob at "), "{detail}");
            assert!(detail.contains("The next retry will run"), "{detail}");
        }
        let retry = payment("p", "1").path("/payments").deliver(cluster.gateway(0)).await;
        assert_eq!(retry.status, 201, "{retry:?}");
        assert!(refusal(&paid).await.contains("(not in the ledger). A retry has run since"));

        let query = format!("record={}&by=bob", paid["record"].as_str().unwrap());
        let entry = await_entry(ops, &query, "succeeded").await;
        assert_eq!((&entry["operation"], &entry["key"]), (&json!("POST /payments"), &json!("p")));
        let csv = cli(&cluster, "audit --by bob --format csv").await;
        assert!(csv.contains(",key\n") && csv.ends_with(",\"p\"\n"), "{csv}");
    });
}

#[test]
fn released_key_gets_a_new_derived_key_once_that_is_approved() {
    run(async {
        let upstream = Upstream::start().await;
        let payouts = "[[operation]]\nmatch = 'POST /payouts'\nsecond_approval = true\n\
                       forward = { key = 'derived' }\n";
        let cluster = start(Setup::single(shop_policy("a") + payouts, upstream.address)).await;
        let [ops, bob] = ["ops", "bob"].map(|name| Admin(name, cluster.api(0)));
        let payout = || Order::new("p").path("/payouts?status=504");
        let record = block(&cluster, payout()).await;
        assert_eq!(ops.post(RESOLVE, &release(&record, "not paid")).await.status, 202);
        assert_eq!(bob.approve(RESOLVE, &release(&record, "checked")).await.status, 200);
        let listed = ops.get("records?key=p").await;
        assert_eq!(listed["records"][0]["state"], "released");
        assert!(listed["records"][0]["pending_approval"].is_null(), "{listed}");

        let mut again = release(&record, "the provider keeps its error");
        assert_eq!(ops.post(RESOLVE, &again).await.status, 409);
        let mut abandonment = again.clone();
        abandonment["abandon"] = true.into();
        assert_eq!(ops.post(RESOLVE, &abandonment).await.status, 409);
        again["new_key"] = true.into();
        assert_eq!(ops.post(RESOLVE, &again).await.status, 202);
        assert_eq!(bob.approve(RESOLVE, &again).await.status, 200);

        payout().post(cluster.gateway(0)).await;
        let [first, retry] = &upstream.ledger()[..] else { panic!("{:?}", upstream.ledger()) };
        assert_ne!(first.key, retry.key);
    });
}

#[test]
fn only_writes_that_a_retry_would_repeat_count_as_unprotected() {
    run(async {
        let upstream = Upstream::start().await;
        let exempt = "[[operation]]\nmatch = 'POST /login'\nprotect = false\n";
        let cluster = start(Setup::single(shop_policy("a") + exempt, upstream.address)).await;
        let gateway = cluster.gateway(0);
        for target in ["/payments", "/payments", "/payments?status=401", "/login"] {
            http::send(gateway, Method::POST, target, &[], "").await.unwrap();
        }
        http::send(gateway, Method::GET, "/payments", &[], "").await.unwrap();
        Order::new("k").path("/payments").deliver(gateway).await;

        let metrics = http::send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap();
        let metrics = metrics.text();
        let series = metrics.lines().filter(|line| line.starts_with("oncegate_unprotected_req"));
        let counted = Vec::from_iter(series.filter(|line| !line.ends_with(" 0")));
        assert_eq!(
            counted,
            [r#"oncegate_unprotected_requests_total{operation="POST /payments"} 2"#]
        );
    });
}

#[test]
#[ignore = "needs Chromium"]
fn console_stays_truthful_through_conflicts_policy_changes_and_outages() {
    let browser = Scenario::find("on-call.cjs");
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(Setup::new(shop_policy("a"), upstream.address)).await;
        for order in [
            payment("pay-1", "A-1 "),
            payment("pay-2", "A-2"),
            payment("pay-b", "B-1").tenant("b"),
            refund("refund-1", "A-3"),
            refund("refund-2", "A-4"),
        ] {
            block(&cluster, order).await;
        }
        for _ in 0..3 {
            http::send(cluster.gateway(0), Method::POST, "/payments", &[], "").await.unwrap();
        }

        let changed = cluster.folder.path().join("changed.toml");
        fs::write(&changed, shop_policy("b")).unwrap();
        let processes = Vec::from_iter(cluster.nodes.iter().map(|node| node.pid().to_string()));
        let browser = browser.with("POLICY", changed).with("NODES", processes.join(" "));
        browser.run(&[cluster.api(0)]).await;

        let status = cli(&cluster, "cluster status").await;
        assert!(status.contains("unfinished requests: unknown"), "{status}");
    });
}
