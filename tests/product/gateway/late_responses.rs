//! A payment that times out: its gateway waits for the response, and nobody may release its key.

use std::time::{Duration, Instant};

use chrono::DateTime;
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

/// The usual grace period is five seconds. Every lookup misses.
async fn start(upstream: &Upstream) -> Cluster {
    let lookup = Upstream::start().await;
    lookup.on("/", |_, _| http::Response::new(whole(r#"{"data":[]}"#)));
    let rules = format!(
        "[encryption]\ndigest_key = '{KEY_ID}'\n\
         [defaults]\nlease = '2s'\nmax_execution = '2s'\nanswer_within = '2s'\n\
         [[operation]]\nmatch = 'POST /orders'\nmoney = true\n\
         [[operation]]\nmatch = 'POST /looked-up'\nmoney = true\n\
         [operation.reconcile]\nmethod = 'POST'\nurl = 'http://{}/?key={{key}}'\n\
         found.'/data' = {{ empty = false }}\nnot_found.'/data' = {{ empty = true }}\n\
         release_after = '1s'\nconfirmations = 2\n",
        lookup.address
    );
    let rules = policy(&["a"], &(admin("ops", "operator") + &rules));
    let setup = Setup { gateway: ENCRYPTION.to_owned(), ..Setup::single(rules, upstream.address) };
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    Admin("ops", cluster.api(0)).features_active().await;
    cluster
}

async fn record(cluster: &Cluster, key: &str) -> Value {
    Admin("ops", cluster.api(0)).get(&format!("records?key={key}")).await["records"][0].clone()
}

async fn time_out(cluster: &Cluster, order: &Order) -> Value {
    assert!(!order.post(cluster.gateway(0)).await.status.is_success());
    until("the gateway listens", async || {
        record(cluster, &order.key).await["next"]["reason"] == "late_response"
    })
    .await;
    record(cluster, &order.key).await
}

async fn needs_operator(cluster: &Cluster, key: &str) -> bool {
    record(cluster, key).await["next"]["actor"] == "operator"
}

/// The time from the grant until an operator may release the key.
fn seconds_until_releasable(record: &Value) -> i64 {
    let time = |name: &str| DateTime::parse_from_rfc3339(record[name].as_str().unwrap()).unwrap();
    (time("releasable_at") - time("granted_at")).num_seconds()
}

#[test]
fn response_completes_a_payment_that_a_lookup_or_an_operator_would_have_released() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&upstream).await;
        let gateway = cluster.gateway(0);
        let orders = [("plain", "/orders"), ("looked-up", "/looked-up")]
            .map(|(key, path)| Order::new(key).path(&format!("{path}?delay=13000")));
        let ordinary = Order::new("ordinary").path("/emails?gated");
        let (plain, ..) = tokio::join!(
            time_out(&cluster, &orders[0]),
            time_out(&cluster, &orders[1]),
            ordinary.post(gateway)
        );
        assert_eq!(seconds_until_releasable(&plain), 601);

        // The usual grace period has now passed.
        tokio::time::sleep(Duration::from_secs(4)).await;
        let release = json!({
            "record": plain["record"], "fence": plain["fence"], "verdict": "released",
            "reason": "not in the ledger",
        });
        let refused = Admin("ops", cluster.api(0)).post("records/resolve", &release).await;
        assert!(refused.text().contains("may still be executing"), "{refused:?}");
        assert_eq!(ordinary.post(gateway).await.code(), "outcome-indeterminate");

        for order in &orders {
            until("the response is stored", async || {
                let response = order.post(gateway).await;
                let is_waiting = response.code() == "key-in-progress";
                assert!(is_waiting || response.is_replay(), "{response:?}");
                !is_waiting
            })
            .await;
            assert_eq!(upstream.executions(&order.key), 1);
        }
    });
}

#[test]
fn late_error_shortens_the_deadline_and_a_shutdown_ends_only_the_wait() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(&upstream).await;
        let failing = Order::new("failing").path("/orders?hold=5000&status=503");
        let hanging = Order::new("hanging").path("/orders?gated");
        tokio::join!(time_out(&cluster, &failing), time_out(&cluster, &hanging));

        until("the error ends the wait", async || needs_operator(&cluster, "failing").await).await;

        let began = Instant::now();
        assert_eq!(cluster.stop(0).await, Some(0));
        assert!(began.elapsed() < Duration::from_secs(30), "the shutdown has waited");
        cluster.start(0, &[]);
        cluster.ready().await;
        assert!(seconds_until_releasable(&record(&cluster, "failing").await) < 60);
        assert_eq!(failing.post(cluster.gateway(0)).await.code(), "outcome-indeterminate");
        assert_eq!(seconds_until_releasable(&record(&cluster, "hanging").await), 601);
        assert_eq!(hanging.post(cluster.gateway(0)).await.code(), "key-in-progress");
    });
}
