//! Retention counts from completion, and keys expire on time on every path.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Allows for the differences between the nodes' estimates of cluster time.
const SKEW: Duration = Duration::from_millis(300);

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
        let (upstream, started) = (&upstream, Instant::now());
        let hammer = |node: usize| {
            let (order, gateway) = (order.clone(), cluster.gateway(node));
            async move {
                let mut executed = 0;
                while upstream.ledger().len() < 6 {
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
        assert!(started.elapsed() > Duration::from_secs(4), "a generation ended early");
    });
}

/// Expiry must not depend on when the record is deleted, and clients must be able to see it.
#[test]
fn end_of_retention_is_exact_on_every_node() {
    run(async {
        let (cluster, upstream) = start(4).await;
        let order = Order::new(&fresh_key());
        let (retention, other) = (Duration::from_secs(4), order.clone().body("[]"));
        let sent = Instant::now();
        let first = order.post(cluster.gateway(0)).await;
        let stored = Instant::now();
        assert_eq!(first.header("idempotency-expires"), Some("4"));
        // The key was stored between those two instants. Each check takes the one that a slow
        // machine cannot break.
        for node in 0.. {
            let least_age = stored.elapsed();
            let again = [&order, &other][node % 2].post(cluster.gateway(node)).await;
            if again.status == 201 && !again.is_replay() {
                break;
            }
            assert!(least_age < retention + SKEW, "kept for {least_age:?}: {again:?}");
            if node % 2 == 0 {
                let expires: u64 = again.header("idempotency-expires").unwrap().parse().unwrap();
                assert!(expires <= (retention + SKEW - least_age).as_secs(), "{again:?}");
            } else {
                assert_eq!(again.code(), "key-reused");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(sent.elapsed() + SKEW > retention, "expired after {:?}", sent.elapsed());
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
            let alone = order.try_post(cluster.gateway(2)).await.unwrap();
            // The isolated node either replays or reports that it is unavailable.
            if alone.status == 201 {
                assert!(alone.is_replay(), "{alone:?}");
            } else {
                assert_eq!(alone.code(), "shard-unavailable", "{alone:?}");
            }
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
