//! Reporting of execution latency relative to its timeout.

use std::time::Duration;

use ::http::Method;
use futures_util::future::join_all;
use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::http::{Order, claims, send};
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

#[test]
fn an_operation_with_too_little_time_is_shown_and_logged() {
    run(async {
        let upstream = Upstream::start().await;
        let rest = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\nlease = \"2s\"\n\
                    max_execution = \"3s\"\nanswer_within = \"3s\"\n";
        let cluster = Setup::single(policy(&["a"], rest), upstream.address).start().await;
        let orders: Vec<_> =
            (0..110).map(|_| Order::new(&fresh_key()).path("/orders?delay=2050")).collect();
        let responses = join_all(orders.iter().map(|order| order.post(cluster.gateway(0)))).await;
        // On a busy machine, requests time out, and the gateway then refuses the others.
        assert!(
            responses.iter().all(|response| [201, 502, 504].contains(&response.status.as_u16()))
        );
        let text = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap().text();
        let shown = |metric: &str| {
            let series = format!("oncegate_gateway_execution_{metric}{{operation=\"orders\"}} ");
            let value = text.lines().find_map(|line| line.strip_prefix(&series));
            value.unwrap_or_else(|| panic!("{metric}:\n{text}")).parse::<f64>().unwrap()
        };
        assert!(shown("p99_seconds") > 2.0, "{text}");
        assert_eq!(shown("max_seconds"), 3.0);
        cluster.logged(0, "max_execution is under 1.5 times").await;
    });
}

#[test]
fn leases_that_are_too_short_for_their_callers_are_shown_and_logged() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], SHORT_LEASES), upstream.address).start().await;
        let work = async |key: String| {
            let claim = json!({ "operation": "charge", "key": key, "attempt": key, "payload": 1 });
            let granted = claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap();
            assert_eq!(granted.status, 201, "{granted:?}");
            tokio::time::sleep(Duration::from_millis(1200)).await;
            let granted = granted.json();
            let done = json!({ "operation": "charge", "key": key, "fence": granted["fence"],
                               "token": granted["token"], "json": {} });
            claims(cluster.api(0), "a", "/v1/claims/complete", &done).await.unwrap()
        };
        let done = join_all((0..110).map(|_| work(fresh_key()))).await;
        assert!(done.iter().all(|response| response.status == 200));
        let text = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap().text();
        assert!(text.contains("oncegate_claims_lease_seconds{operation=\"\"} 2\n"), "{text}");
        cluster.logged(0, "renew them or request longer leases").await;
    });
}
