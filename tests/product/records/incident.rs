//! A whole incident: a node dies with 100 payments in flight, and each ends up executed once.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use ::http::{Method, StatusCode};
use axum::extract::{Query, State};
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::cluster::Setup;
use crate::support::console::{Admin, Scenario};
use crate::support::http::{self, Order};
use crate::support::policy::{admin, policy};
use crate::support::{run, until};

const PAYMENTS: usize = 100;
/// Payments below this number execute before the crash.
const EXECUTED: usize = 90;
/// The provider's API can confirm the payments below this number.
const CONFIRMED: usize = 80;

/// A payment provider that does not deduplicate, and responds to nothing until it has recovered.
#[derive(Default)]
struct Ledger {
    received: BTreeSet<usize>,
    executions: Vec<usize>,
    looked_up: BTreeSet<usize>,
    recovered: bool,
}

type Provider = watch::Sender<Ledger>;

fn number(id: &str) -> usize {
    id.rsplit('-').next().unwrap().parse().unwrap()
}

fn payment(n: usize) -> Order {
    let body = json!({ "order_id": format!("order-{n}") }).to_string();
    Order::new(&format!("pay-{n}")).path("/payments").body(&body)
}

fn receipt(n: usize) -> Value {
    json!({ "order_id": format!("order-{n}"), "status": "paid" })
}

async fn wait_for(provider: &Provider, condition: fn(&Ledger) -> bool) {
    provider.subscribe().wait_for(condition).await.unwrap();
}

async fn pay(
    State(provider): State<Provider>,
    Json(body): Json<Value>,
) -> (StatusCode, Json<Value>) {
    let n = number(body["order_id"].as_str().unwrap());
    provider.send_modify(|ledger| {
        ledger.received.insert(n);
        ledger.executions.extend((n < EXECUTED || ledger.recovered).then_some(n));
    });
    wait_for(&provider, |ledger| ledger.recovered).await;
    (StatusCode::CREATED, Json(receipt(n)))
}

async fn look_up(
    State(provider): State<Provider>,
    Query(query): Query<HashMap<String, String>>,
) -> Json<Value> {
    let n = number(&query["key"]);
    wait_for(&provider, |ledger| ledger.recovered).await;
    provider.send_if_modified(|ledger| ledger.looked_up.insert(n));
    Json(if n < CONFIRMED { receipt(n) } else { json!({ "status": "unknown" }) })
}

fn payment_policy(provider: SocketAddr) -> String {
    let operation = format!(
        r#"
[[operation]]
name = "payments"
match = "POST /payments"
lease = "10s"
answer_within = "10s"
max_execution = "10s"
references = ["/order_id"]
second_approval = true

[operation.reconcile]
url = "http://{provider}/payments?key={{upstream_key}}"
found = {{ "/status" = "paid" }}
response = {{ status = 201 }}
rate = 50
timeout = "30s"
"#
    );
    let admins = [admin("ann", "operator"), admin("bob", "operator"), admin("vic", "viewer")];
    policy(&["a"], &(admins.concat() + &operation))
}

async fn gauge_reaches(apis: &[SocketAddr], expected: usize) {
    until(&format!("the gauge sums to {expected}"), || async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut sum = 0;
        for api in apis {
            let text = http::send(*api, Method::GET, "/metrics", &[], "").await.unwrap().text();
            for line in text.lines().filter(|it| it.starts_with("oncegate_indeterminate_records")) {
                sum += line.rsplit(' ').next().unwrap().parse::<usize>().unwrap();
            }
        }
        sum == expected
    })
    .await;
}

#[test]
#[ignore = "needs Chromium"]
fn payments_in_flight_during_a_crash_are_resolved_and_execute_once() {
    let browser = Scenario::find("incident.cjs");
    run(async {
        let provider = Provider::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = Router::new().route("/payments", post(pay).get(look_up));
        tokio::spawn(axum::serve(listener, routes.with_state(provider.clone())).into_future());
        let mut cluster = Setup::new(payment_policy(address), address).start().await;
        Admin("vic", cluster.api(0)).features_active().await;

        let mut clients = JoinSet::new();
        for n in 0..PAYMENTS {
            let (gateway, provider) = (cluster.gateway(0), provider.clone());
            clients.spawn(async move {
                while !provider.borrow().received.contains(&n) {
                    drop(payment(n).try_post(gateway).await);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            });
        }
        wait_for(&provider, |ledger| ledger.received.len() == PAYMENTS).await;
        cluster.kill(0);
        clients.join_all().await;

        // The gauge rises although no client retries.
        let survivors = [cluster.api(1), cluster.api(2)];
        gauge_reaches(&survivors, PAYMENTS).await;
        assert_eq!(payment(0).deliver(cluster.gateway(1)).await.code(), "key-in-progress");

        provider.send_modify(|ledger| ledger.recovered = true);
        wait_for(&provider, |ledger| ledger.looked_up.len() == PAYMENTS).await;
        gauge_reaches(&survivors, PAYMENTS - CONFIRMED).await;

        let viewer = Admin("vic", survivors[0]);
        let record = &viewer.get("records").await["records"][0];
        let release = json!({
            "record": record["record"], "fence": record["fence"],
            "verdict": "released", "reason": "test",
        });
        assert_eq!(viewer.post("records/resolve", &release).await.status, 403);
        browser.run(&survivors).await;
        gauge_reaches(&survivors, 0).await;
        assert_eq!(provider.borrow().executions.len(), EXECUTED);

        for round in 0..2 {
            for n in 0..PAYMENTS {
                let response = payment(n).deliver(cluster.gateway(1 + round)).await;
                assert_eq!((response.status.as_u16(), response.json()), (201, receipt(n)));
                assert_eq!(response.is_replay(), n < EXECUTED || round > 0, "payment {n}");
            }
        }
        let mut executions = provider.borrow().executions.clone();
        executions.sort_unstable();
        assert_eq!(executions, Vec::from_iter(0..PAYMENTS));
        for (n, by) in [(0, "oncegate:reconciler"), (CONFIRMED, "ann"), (EXECUTED, "bob")] {
            let path = format!("record?tenant=a&operation=payments&key=pay-{n}");
            assert_eq!(viewer.get(&path).await["history"][0]["by"], by);
        }
    });
}
