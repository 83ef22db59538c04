//! A lease that runs out while its shard cannot commit does not end its client's retries.

use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};
use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, claims};
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Longer than an election, and than every lease of these tests.
const OUTAGE: Duration = Duration::from_secs(8);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Claims `key` as a new attempt, and retries until the shard answers.
async fn claim(cluster: &Cluster, node: usize, key: &str) -> HttpResponse {
    let body = json!({
        "operation": "job", "key": key, "attempt": fresh_key(), "lease": "4s", "payload": 1,
    });
    loop {
        match claims(cluster.api(node), "a", "/v1/claims", &body).await {
            Ok(response) if response.status != 503 => return response,
            _ => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

async fn until_blocked(cluster: &Cluster, key: &str) {
    until("the key is blocked", async || {
        tokio::time::sleep(RETRY_PAUSE).await;
        claim(cluster, 0, key).await.code() == "outcome-indeterminate"
    })
    .await;
}

/// Retries a new order for as long as its errors are retryable.
async fn pay(cluster: &Cluster) -> HttpResponse {
    let order = Order::new(&fresh_key());
    loop {
        let response = order.try_post(cluster.gateway(0)).await.unwrap();
        if response.json()["retryable"] != true {
            return response;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[test]
fn after_a_paused_majority_holders_are_awaited_for_a_bounded_time() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address).start().await;
        let signal = |signal| (1..3).for_each(|it| kill(cluster.nodes[it].pid(), signal).unwrap());
        claim(&cluster, 0, "earlier").await;
        until_blocked(&cluster, "earlier").await;
        // A node knows only to within a few seconds when an outage began.
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(claim(&cluster, 0, "silent").await.status, 201);

        signal(Signal::SIGSTOP);
        let outage = async {
            tokio::time::sleep(OUTAGE).await;
            signal(Signal::SIGCONT);
            for node in 0..3 {
                assert_eq!(claim(&cluster, node, "silent").await.code(), "key-in-progress");
            }
            assert_eq!(claim(&cluster, 0, "earlier").await.code(), "outcome-indeterminate");
        };
        let (responses, ()) = tokio::join!(join_all((0..30).map(|_| pay(&cluster))), outage);

        for response in responses {
            assert_eq!(response.status, 201, "{response:?}");
        }
        assert_eq!(upstream.ledger().len(), 30);
        until_blocked(&cluster, "silent").await;
    });
}

#[test]
fn after_a_restart_of_all_nodes_a_worker_is_awaited_and_completes() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(policy(&["a"], ""), upstream.address).start().await;
        let grant = claim(&cluster, 0, "k").await.json();

        (0..3).for_each(|node| cluster.kill(node));
        tokio::time::sleep(OUTAGE).await;
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        assert_eq!(claim(&cluster, 1, "k").await.code(), "key-in-progress");

        let outcome = json!({
            "operation": "job", "key": "k", "fence": grant["fence"], "token": grant["token"],
            "json": 1,
        });
        claims(cluster.api(0), "a", "/v1/claims/complete", &outcome).await.unwrap();
        assert_eq!(claim(&cluster, 1, "k").await.json()["state"], "completed");
    });
}
