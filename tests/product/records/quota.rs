//! A tenant at its quota gets no new keys, keeps its existing ones and does not affect other
//! tenants. Expiry frees quota.

use std::net::SocketAddr;

use ::http::Method;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, claims, send};
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// How many keys tenant `a` may have.
const KEYS: usize = 40;

/// The policy of [`policy`] with a quota for tenant `a`.
fn limited(rest: &str) -> String {
    let policy = policy(&["a", "b"], rest);
    policy.replacen("name = \"a\"\n", &format!("name = \"a\"\nquota = {{ keys = {KEYS} }}\n"), 1)
}

/// Sends new keys round-robin until one is rejected. Returns the orders that executed.
async fn fill(cluster: &Cluster) -> Vec<Order> {
    let mut ran = Vec::new();
    loop {
        let order = Order::new(&fresh_key());
        let response = order.post(cluster.gateway(ran.len())).await;
        if response.status == 429 {
            assert_refused(&response);
            return ran;
        }
        assert_eq!(response.status, 201, "{response:?}");
        ran.push(order);
        assert!(ran.len() < 3 * KEYS, "nothing is refused");
    }
}

fn assert_refused(response: &HttpResponse) {
    assert_eq!((response.status.as_u16(), response.code().as_str()), (429, "quota-exceeded"));
    let wait: u64 = response.header("retry-after").unwrap().parse().unwrap();
    assert!(wait >= 1);
    let problem = response.json();
    assert_eq!((problem["retryable"].as_bool(), &problem["executed"]), (Some(true), &"no".into()));
}

/// The value of a node's record metric for `state`.
async fn shown(api: SocketAddr, metric: &str, state: &str) -> f64 {
    let text = send(api, Method::GET, "/metrics", &[], "").await.unwrap().text();
    let state = format!("state=\"{state}\"");
    let line = text.lines().find(|line| {
        line.strip_prefix(metric).is_some_and(|labels| labels.starts_with('{'))
            && line.contains(&state)
    });
    line.map_or(-1.0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

/// Evicting live keys from a full store would let their retries execute again.
#[test]
fn at_the_quota_new_keys_are_refused_and_known_ones_replay() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(limited(""), upstream.address).start().await;
        let ran = fill(&cluster).await;
        // Recent claims on other nodes may not be counted yet.
        assert!((KEYS..KEYS + 10).contains(&ran.len()), "{} keys were let in", ran.len());
        let executed = upstream.ledger().len();
        let refused = Order::new(&fresh_key());
        for restarted in [false, true] {
            if restarted {
                (0..3).for_each(|node| cluster.kill(node));
                (0..3).for_each(|node| cluster.start(node, &[]));
                cluster.ready().await;
            }
            for node in 0..3 {
                assert_refused(&refused.post(cluster.gateway(node)).await);
                let request = serde_json::json!({
                    "operation": "POST /orders", "key": fresh_key(), "attempt": fresh_key(),
                    "lease": "5s", "payload": 1,
                });
                assert_refused(
                    &claims(cluster.api(node), "a", "/v1/claims", &request).await.unwrap(),
                );
            }
            for (node, order) in ran.iter().enumerate() {
                let response = order.post(cluster.gateway(node)).await;
                assert!(response.is_replay(), "{response:?}");
                let other = order.clone().body("{}").post(cluster.gateway(node)).await;
                assert_eq!(other.code(), "key-reused");
            }
        }
        assert_eq!(upstream.ledger().len(), executed, "what was refused ran all the same");
        for node in 0..3 {
            let other = Order::new(&refused.key).tenant("b").post(cluster.gateway(node)).await;
            assert_eq!((other.status.as_u16(), other.is_replay()), (201, node > 0), "{other:?}");
        }
        let unprotected = send(cluster.gateway(0), Method::POST, "/orders", &[], "{}").await;
        assert_eq!(unprotected.unwrap().status, 201, "without a key nothing is stored");
        assert_eq!(upstream.executions(&refused.key), 1);
    });
}

#[test]
fn expired_records_are_removed_and_free_quota() {
    run(async {
        let upstream = Upstream::start().await;
        let rest = "[defaults]\nlease = \"2s\"\nretention = \"6s\"\nshort_retention = true\n\
                    retry_budget = { attempts = 1, max_backoff = \"500ms\" }\n";
        let cluster = Setup::new(limited(rest), upstream.address).start().await;
        let ran = fill(&cluster).await.len();
        let api = cluster.api(0);
        until("it is seen how much is kept", || async {
            shown(api, "oncegate_record_bytes", "live").await >= 256.0 * KEYS as f64
        })
        .await;
        // The keys must expire without being read or retried.
        for node in 0..3 {
            for state in ["live", "tombstone"] {
                until("nothing is left", || async {
                    shown(cluster.api(node), "oncegate_records", state).await == 0.0
                })
                .await;
            }
        }
        assert!(fill(&cluster).await.len() >= KEYS);
        assert!(upstream.ledger().len() >= ran + KEYS);
    });
}
