//! A record, and the dialogs that decide it, say what is true while lookups and colleagues act.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::{Query, State};
use axum::routing::get;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::on_call::{block, cli, release, start};
use crate::recovery::released::held::start_held;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::{Admin, Scenario};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const RESOLVE: &str = "records/resolve";

/// Those of the released data directory.
const HOMES: &str = "homes = [{ name = 'eu', shards = 1, prefer = 'eu-west' }]\n";

/// What the lookup answers for each order. Any other order is pending.
type Answers = Arc<Mutex<HashMap<&'static str, Value>>>;

async fn look_up(
    State(answers): State<Answers>,
    Query(query): Query<HashMap<String, String>>,
) -> String {
    json!({ "paid": answers.lock().unwrap().get(&*query["order"]) }).to_string()
}

async fn start_lookup(answers: &Answers) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = Router::new().route("/paid", get(look_up)).with_state(Arc::clone(answers));
    tokio::spawn(axum::serve(listener, routes).into_future());
    address
}

/// The grace period of `/payments` and `/invoices` is five seconds, and that of `/refunds` an hour.
fn shop_policy(lookup: SocketAddr) -> String {
    let looked_up = |path: &str, more: &str| {
        format!(
            "[[operation]]\nmatch = 'POST {path}'\nreferences = ['/order_id']\nlease = '2s'\n\
             max_execution = '2s'\nanswer_within = '2s'\nstore = {{ '500' = 'unknown' }}\n\
             [operation.reconcile]\nurl = 'http://{lookup}/paid?order={{/order_id}}&of={path}'\n\
             found = {{ '/paid' = true }}\nnot_found = {{ '/paid' = false }}\n\
             release_after = '1s'\nconfirmations = 2\n{more}\n"
        )
    };
    let others = "[[operation]]\nmatch = 'POST /refunds'\nsecond_approval = true\n\
                  max_execution = '1h'\nstore = { '500' = 'unknown' }\n\
                  [[operation]]\nmatch = 'POST /slow'\nmax_execution = '1h'\n\
                  store = { '500' = 'unknown' }\n\
                  [[operation]]\nmatch = 'POST /quick'\nlease = '2s'\nmax_execution = '2s'\n\
                  answer_within = '2s'\nstore = { '500' = 'unknown' }\n";
    let parts = [
        admin("ops", "operator"),
        admin("bob", "operator"),
        looked_up("/payments", ""),
        looked_up("/invoices", "unique = true"),
        others.to_owned(),
    ];
    policy(&["a"], &parts.concat())
}

fn order(path: &str, key: &str) -> Order {
    Order::new(key)
        .path(&format!("{path}?status=500"))
        .body(&json!({ "order_id": key }).to_string())
}

async fn record(cluster: &Cluster, node: usize, key: &str) -> Value {
    Admin("ops", cluster.api(node)).get(&format!("records?key={key}")).await["records"][0].take()
}

#[test]
fn hit_outlives_its_leader_and_later_misses_but_a_pending_answer_does_not() {
    run(async {
        let answers = Answers::default();
        answers.lock().unwrap().insert("charged", true.into());
        let upstream = Upstream::start().await;
        let policy = shop_policy(start_lookup(&answers).await);
        let mut cluster = start(Setup::new(policy, upstream.address)).await;
        for key in ["charged", "pending"] {
            block(&cluster, order("/payments", key)).await;
            until("the API has answered", async || {
                record(&cluster, 0, key).await["reconciler"]["may_be_pending"] == true
            })
            .await;
        }

        (0..3).for_each(|node| cluster.kill(node));
        answers.lock().unwrap().extend([("charged", false.into()), ("pending", false.into())]);
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;

        until("the misses have counted", async || {
            record(&cluster, 0, "pending").await["state"] == "released"
                && record(&cluster, 0, "charged").await["reconciler"]["result"] == "unproven"
        })
        .await;
        let charged = record(&cluster, 0, "charged").await;
        assert!(charged["reconciler"]["found_at"].is_string(), "{charged}");
        assert_eq!(charged["next"]["actor"], "operator", "{charged}");

        // The operator decides while the shards elect new leaders.
        let mut unforced = release(&charged, "refunded by hand");
        unforced["force"] = false.into();
        let ops = Admin("ops", cluster.api(0));
        assert_eq!(ops.post(RESOLVE, &unforced).await.status, 409);
        cluster.kill(1);
        ops.post(RESOLVE, &release(&charged, "refunded by hand")).await;
        let released = record(&cluster, 2, "charged").await;
        assert_eq!(released["state"], "released", "{released}");
        assert_eq!(released["history"].as_array().unwrap().len(), 1, "{released}");
    });
}

#[test]
fn hit_from_before_the_upgrade_outlives_later_misses() {
    run(async {
        let answers = Answers::default();
        answers.lock().unwrap().insert("charged", true.into());
        let upstream = Upstream::start().await;
        let mut cluster = start_held(&upstream).await;
        let policy = shop_policy(start_lookup(&answers).await);
        let applied = cluster.apply(0, &format!("{HOMES}{policy}"), true).await;
        assert_eq!(applied.status, 200, "{}", applied.text());
        block(&cluster, order("/payments", "charged")).await;
        let result = async |cluster: &Cluster| {
            record(cluster, 0, "charged").await["reconciler"]["result"].take()
        };
        until("the hit is noted", async || result(&cluster).await == "ambiguous").await;

        cluster.kill(0);
        answers.lock().unwrap().insert("charged", false.into());
        cluster.environment.clear();
        cluster.start_under(None, 0, &[]);
        cluster.ready().await;
        until("it has missed", async || result(&cluster).await == "unproven").await;
        assert_eq!(record(&cluster, 0, "charged").await["state"], "indeterminate");
    });
}

#[test]
fn stale_rejection_and_unreadable_response_are_refused_and_ids_and_verdicts_are_found() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = shop_policy(start_lookup(&Answers::default()).await);
        let cluster = start(Setup::single(policy, upstream.address)).await;
        let [ops, bob] = ["ops", "bob"].map(|name| Admin(name, cluster.api(0)));
        let refund = block(&cluster, order("/refunds", "refund")).await;
        let slow = block(&cluster, order("/slow", "slow")).await;

        let request = ops.post(RESOLVE, &release(&refund, "first")).await.json();
        let reject =
            |id: &Value| json!({ "record": refund["record"], "reason": "no", "rejects": id });
        assert_eq!(bob.post("records/reject", &reject(&"req_other".into())).await.status, 409);
        let id = &request["pending_approval"]["id"];
        assert_eq!(bob.post("records/reject", &reject(id)).await.status, 200);

        // The second body is `{}`, compressed.
        for (body, status) in [("e30=", 400), ("H4sIAAAAAAAAA6uuBQBDv6ajAgAAAA==", 200)] {
            let response = json!({
                "status": 201, "headers": [["Content-Encoding", "gzip"]], "body_base64": body,
            });
            let completion = json!({
                "record": slow["record"], "fence": slow["fence"], "verdict": "completed",
                "reason": "paid", "response": response,
            });
            assert_eq!(ops.post(RESOLVE, &completion).await.status, status, "{body}");
        }

        for (field, record) in [("record", &slow), ("log_id", &slow), ("log_id", &refund)] {
            let found = ops.get(&format!("records?q={}", record[field].as_str().unwrap())).await;
            assert_eq!(found["records"][0]["key"], record["key"], "{field}");
        }

        for (query, count) in [
            ("action=+Record.Resolve&by=OPS+&tenant=A", 1),
            ("verdict=Completed", 1),
            ("verdict=released", 0),
        ] {
            let entries = ops.get(&format!("audit?{query}")).await["entries"].take();
            assert_eq!(entries.as_array().unwrap().len(), count, "{query}");
        }
        assert!(cli(&cluster, "audit --verdict completed").await.contains("record.resolve"));
    });
}

#[test]
#[ignore = "needs Chromium"]
fn dialogs_say_what_a_lookup_or_a_colleague_has_done() {
    let browser = Scenario::find("decisions.cjs");
    run(async {
        let answers = Answers::default();
        answers.lock().unwrap().extend([("charged", true.into()), ("settled", true.into())]);
        let upstream = Upstream::start().await;
        let policy = shop_policy(start_lookup(&answers).await);
        let cluster = start(Setup::single(policy, upstream.address)).await;
        for (path, key) in [
            ("/quick", "drained"),
            ("/payments", "charged"),
            ("/slow", "early"),
            ("/refunds", "forced"),
            ("/refunds", "unforced"),
            ("/refunds", "raced"),
        ] {
            block(&cluster, order(path, key)).await;
        }
        order("/invoices", "settled").deliver(cluster.gateway(0)).await;
        until("the lookups have answered", async || {
            record(&cluster, 0, "settled").await["state"] == "completed"
                && record(&cluster, 0, "charged").await["reconciler"]["result"] == "ambiguous"
        })
        .await;

        browser.run(&[cluster.api(0)]).await;
    });
}
