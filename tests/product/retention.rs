//! Retention counts from completion, and keys expire on time on every path.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// A retention that a test can outlive.
fn kept_for(seconds: u64) -> String {
    format!(
        "[defaults]\nlease = \"2s\"\nretention = \"{seconds}s\"\nshort_retention = true\n\
         retry_budget = {{ attempts = 1, max_backoff = \"500ms\" }}\n"
    )
}

async fn start(seconds: u64) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let rest = policy(&["a"], &kept_for(seconds));
    (Setup::new(rest, upstream.address).start().await, upstream)
}

/// A request that arrives just as its key expires must not execute without a claim.
#[test]
fn across_the_end_of_retention_nothing_runs_unclaimed() {
    run(async {
        let (cluster, upstream) = start(1).await;
        let order = Order::new(&fresh_key());
        let end = Instant::now() + Duration::from_secs(8);
        let hammer = |node: usize| {
            let (order, gateway) = (order.clone(), cluster.gateway(node));
            async move {
                let mut executed = 0;
                while Instant::now() < end {
                    let response = order.post(gateway).await;
                    match (response.status.as_u16(), response.is_replay()) {
                        (201, false) => executed += 1,
                        (201, true) => {}
                        (409, _) => assert_eq!(response.code(), "key-in-progress"),
                        _ => panic!("{response:?}"),
                    }
                }
                executed
            }
        };
        let (one, two, three) = tokio::join!(hammer(0), hammer(1), hammer(2));
        let ledger = upstream.ledger();
        let fences: HashSet<u64> = ledger.iter().map(|execution| execution.fence).collect();
        // Each generation has one execution, a distinct fence and one original response.
        assert_eq!(fences.len(), ledger.len());
        assert_eq!(one + two + three, ledger.len());
        assert!((4..=9).contains(&ledger.len()), "{} generations in 8 s", ledger.len());
    });
}

/// Expiry must not depend on when the record is deleted, and clients must be able to see it.
#[test]
fn end_of_retention_is_exact_on_every_node() {
    run(async {
        let (cluster, upstream) = start(4).await;
        let order = Order::new(&fresh_key());
        let first = order.post(cluster.gateway(0)).await;
        let stored = Instant::now();
        assert_eq!(first.header("idempotency-expires"), Some("4"));
        let other = order.clone().body(r#"{"item":"another book"}"#);
        // Shortly before expiry, every node replays and reports the remaining time.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        for node in 0..3 {
            let sent_at = stored.elapsed();
            let again = order.post(cluster.gateway(node)).await;
            assert!(again.is_replay(), "node {node}");
            let expires: u64 = again.header("idempotency-expires").unwrap().parse().unwrap();
            let left = Duration::from_secs(4).saturating_sub(sent_at);
            assert!(expires <= left.as_secs(), "{expires} s left, at most {left:?} are");
            assert_eq!(other.post(cluster.gateway(node)).await.code(), "key-reused");
        }
        // After expiry, the key is new, even for a different request.
        tokio::time::sleep(Duration::from_millis(4_300).saturating_sub(stored.elapsed())).await;
        let anew = other.post(cluster.gateway(1)).await;
        assert_eq!((anew.status.as_u16(), anew.is_replay()), (201, false), "{anew:?}");
        for node in 0..3 {
            assert!(other.post(cluster.gateway(node)).await.is_replay(), "node {node}");
            assert_eq!(order.post(cluster.gateway(node)).await.code(), "key-reused");
        }
        assert_eq!(upstream.executions(&order.key), 2);
    });
}

#[test]
fn key_executes_once_across_regions() {
    run(async {
        let (cluster, upstream) = start(60).await;
        let done = Order::new(&fresh_key());
        assert_eq!(done.post(cluster.gateway(0)).await.status, 201);
        // Isolate one region from the others.
        for node in [0, 1] {
            kill(cluster.nodes[node].pid(), Signal::SIGSTOP).unwrap();
        }
        let order = Order::new(&fresh_key());
        for order in [&order, &done] {
            let begin = Instant::now();
            let alone = order.try_post(cluster.gateway(2)).await.unwrap();
            // The isolated node either replays or reports that it is unavailable.
            if alone.status == 201 {
                assert!(alone.is_replay(), "{alone:?}");
            } else {
                assert_eq!(alone.code(), "shard-unavailable", "{alone:?}");
            }
            assert!(begin.elapsed() < Duration::from_secs(20), "{:?}", begin.elapsed());
        }
        assert_eq!(upstream.executions(&order.key), 0, "without a majority nothing runs");
        for node in [0, 1] {
            kill(cluster.nodes[node].pid(), Signal::SIGCONT).unwrap();
        }
        // After healing, race all regions: one executes, and all replay.
        let race = |node: usize| {
            let (order, gateway) = (order.clone(), cluster.gateway(node));
            async move { order.post(gateway).await.status.as_u16() }
        };
        let (one, two, three) = tokio::join!(race(0), race(1), race(2));
        assert!([one, two, three].iter().all(|status| [201, 409].contains(status)));
        // A delayed claim from the isolated region may be granted, and is then released unused.
        until("it has run", || async { order.post(cluster.gateway(0)).await.is_replay() }).await;
        for node in 0..3 {
            assert!(order.post(cluster.gateway(node)).await.is_replay(), "node {node}");
            assert!(done.post(cluster.gateway(node)).await.is_replay(), "node {node}");
        }
        assert_eq!((upstream.executions(&order.key), upstream.executions(&done.key)), (1, 1));
    });
}
