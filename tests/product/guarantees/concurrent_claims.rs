//! Only one of many concurrent requests executes, whichever nodes receive them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order};
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, repetitions, run, until};

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let cluster = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address).start().await;
    (cluster, upstream)
}

/// A separate lookup and insert would let several concurrent requests execute.
#[test]
fn one_of_fifty_concurrent_requests_executes() {
    run(async {
        let (cluster, upstream) = start().await;
        let key = fresh_key();
        let mut posts = JoinSet::new();
        for index in 0..50 {
            let (order, gateway) =
                (Order::new(&key).path("/orders?delay=500"), cluster.gateway(index));
            posts.spawn(async move { order.post(gateway).await });
        }
        let responses = posts.join_all().await;
        let first = |response: &&HttpResponse| response.status == 201 && !response.is_replay();
        assert_eq!(responses.iter().filter(first).count(), 1);
        for response in responses.iter().filter(|response| response.status != 201) {
            assert_eq!(
                (response.status.as_u16(), response.code().as_str()),
                (409, "key-in-progress")
            );
            let retry_after: u64 = response.header("retry-after").unwrap().parse().unwrap();
            assert!(retry_after >= 1, "Retry-After: {retry_after}");
        }
        assert_eq!(upstream.executions(&key), 1);
        let replay = Order::new(&key).path("/orders?delay=500").post(cluster.gateway(1)).await;
        assert!(replay.is_replay(), "{replay:?}");
        assert_eq!(upstream.executions(&key), 1);
    });
}

/// A stale read must not report "in progress" once the first request has completed.
#[test]
fn no_in_progress_after_the_winners_completion() {
    run(async {
        let (cluster, upstream) = start().await;
        let rounds = repetitions(25, 100);
        let mut lanes = JoinSet::new();
        for lane in 0..10 {
            let gateways = [0, 1, 2].map(|node| cluster.gateway(lane + node));
            lanes.spawn(async move {
                for round in 0..rounds {
                    race(&Order::new(&format!("c02-{lane}-{round}")), gateways).await;
                }
            });
        }
        lanes.join_all().await;
        assert_eq!(upstream.ledger().len(), 10 * rounds);
    });
}

/// Sends an order twice concurrently. The loser gets "in progress" only while the winner runs, and
/// a later retry replays. On a busy machine, a claim may time out with 503 and still block the
/// other, or be granted too late to send, with 502.
async fn race(order: &Order, gateways: [SocketAddr; 3]) {
    let timed = |gateway| async move {
        let sent = Instant::now();
        (sent, order.try_post(gateway).await.unwrap(), Instant::now())
    };
    let (one, two) = tokio::join!(timed(gateways[0]), timed(gateways[1]));
    for (loser, winner) in [(&one, &two), (&two, &one)] {
        if loser.1.status == 409 {
            assert_eq!(loser.1.code(), "key-in-progress");
            assert!(
                [201, 502, 503].contains(&winner.1.status.as_u16()),
                "somebody runs: {winner:?}"
            );
            assert!(loser.0 <= winner.2, "refused after the winner was answered");
        }
    }
    let has_run = [&one, &two].iter().any(|it| it.1.status == 201);
    let mut again = order.post(gateways[2]).await;
    while !has_run && again.status == 409 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        again = order.post(gateways[2]).await;
    }
    assert_eq!((again.status.as_u16(), again.is_replay()), (201, has_run), "{again:?}");
}

#[test]
fn another_body_is_a_mismatch_even_while_the_first_runs() {
    run(async {
        let (cluster, upstream) = start().await;
        let order = Order::new(&fresh_key()).path("/orders?gated");
        let first = tokio::spawn({
            let (order, gateway) = (order.clone(), cluster.gateway(0));
            async move { order.post(gateway).await }
        });
        until("the first request runs", || async { upstream.executions(&order.key) > 0 }).await;
        for node in 0..3 {
            let other = order.clone().body(r#"{"item":"pen"}"#).post(cluster.gateway(node)).await;
            assert_eq!((other.status.as_u16(), other.code().as_str()), (422, "key-reused"));
        }
        upstream.release();
        assert_eq!(first.await.unwrap().status, 201);
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn every_node_gives_the_same_verdict() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let order = Order::new(&fresh_key());
        let first = order.post(cluster.gateway(0)).await;
        assert_eq!(first.status, 201);
        cluster.kill(0);
        for node in [1, 2] {
            let again = post_until_available(&order, cluster.gateway(node)).await;
            assert!(again.is_replay(), "{again:?}");
            assert_eq!(again.body, first.body);
        }
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

/// Retries transient errors, since a shard needs time to replace a killed leader.
async fn post_until_available(order: &Order, gateway: SocketAddr) -> HttpResponse {
    loop {
        let response = order.post(gateway).await;
        if response.status != 503 {
            return response;
        }
        assert_eq!(response.json()["executed"], "no");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn one_key_many_times_in_one_batch_is_granted_once() {
    run(async {
        // Default leases: on a busy machine, the burst outlasts a short one.
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], ""), upstream.address).start().await;
        let keys: Vec<_> = (0..5).map(|_| fresh_key()).collect();
        let mut posts = JoinSet::new();
        for index in 0..500 {
            let (order, gateway) = (Order::new(&keys[index % 5]), cluster.gateway(index));
            posts.spawn(async move { order.deliver(gateway).await });
        }
        let mut statuses = BTreeMap::new();
        for response in posts.join_all().await {
            let replay = response.is_replay();
            *statuses.entry((response.status.as_u16(), replay)).or_insert(0) += 1;
        }
        assert_eq!(statuses.get(&(201, false)), Some(&5), "{statuses:?}");
        let known = [(201, false), (201, true), (409, false)];
        assert!(statuses.keys().all(|response| known.contains(response)), "{statuses:?}");
        for key in &keys {
            assert_eq!(upstream.executions(key), 1);
        }
    });
}

#[test]
fn unprotected_requests_pass_through_untouched() {
    run(async {
        let (cluster, upstream) = start().await;
        for _ in 0..2 {
            let headers = [("idempotency-key", "k"), ("content-type", "application/json")];
            let get = crate::support::http::send(
                cluster.gateway(0),
                http::Method::GET,
                "/orders",
                &headers,
                "",
            );
            let get = get.await.unwrap();
            assert_eq!((get.status.as_u16(), get.is_replay()), (200, false));
            let post = crate::support::http::send(
                cluster.gateway(0),
                http::Method::POST,
                "/orders",
                &headers[1..],
                "{}",
            );
            assert_eq!(post.await.unwrap().status, 201);
        }
        assert_eq!(upstream.ledger().len(), 2);
    });
}
