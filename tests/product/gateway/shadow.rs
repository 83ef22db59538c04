//! Shadow mode forwards every request and counts the verdict that enforcement would have produced.

use ::http::{Method, Response};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, send};
use crate::support::policy::policy;
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

const SHADOW: &str = "
[[operation]]
match = \"POST /orders\"
name = \"orders\"
mode = \"shadow\"
lease = \"2s\"
max_execution = \"10s\"
";

/// The metric's line for a verdict.
fn series(verdict: &str, count: u32) -> String {
    let labels = format!("operation=\"orders\",verdict=\"{verdict}\"");
    format!("oncegate_gateway_shadow_total{{{labels}}} {count}")
}

fn assert_passed(response: &HttpResponse) {
    assert_eq!(response.status, 201, "{response:?}");
    let mut ours =
        response.headers.iter().filter(|(name, _)| name.as_str().starts_with("idempoten"));
    assert!(
        ours.all(|(name, value)| name == "idempotency-status" && value == "ignored"),
        "{response:?}"
    );
}

/// Waits until the verdict counts, summed over all nodes, reach `wanted`.
async fn counted(cluster: &Cluster, wanted: &[(&str, u32)]) {
    for (verdict, count) in wanted {
        until(&series(verdict, *count), || async {
            let mut sum = 0;
            for node in 0..cluster.nodes.len() {
                let response = send(cluster.api(node), Method::GET, "/metrics", &[], "").await;
                let text = response.map(|response| response.text()).unwrap_or_default();
                let start = series(verdict, 0).trim_end_matches('0').to_owned();
                let line = text.lines().find_map(|line| line.strip_prefix(start.as_str()));
                sum += line.map_or(0, |count| count.parse::<u32>().unwrap());
            }
            sum == *count
        })
        .await;
    }
}

#[test]
fn shadow_mode_passes_everything_and_counts_verdicts() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], SHADOW), upstream.address).start().await;
        let gateway = cluster.gateway(0);
        let order = Order::new(&fresh_key());
        assert_passed(&order.try_post(gateway).await.unwrap());
        counted(&cluster, &[("new", 1)]).await;
        // A retry is detected on any gateway.
        for executions in 2..=3 {
            assert_passed(&order.try_post(cluster.gateway(executions)).await.unwrap());
            assert_eq!(upstream.executions(&order.key), executions);
        }
        let other = order.clone().body(r#"{"item":"another book"}"#);
        assert_passed(&other.try_post(gateway).await.unwrap());
        assert_passed(&Order::new("one, two").try_post(gateway).await.unwrap());
        assert_passed(&Order::new(&fresh_key()).tenant("nobody").try_post(gateway).await.unwrap());
        let authorization = format!("Bearer {}", crate::support::policy::api_key("a"));
        for (node, body) in ["{\"a\":1}", "{ \"a\": 1 }", "{\"a\":2}"].into_iter().enumerate() {
            let headers =
                [("authorization", authorization.as_str()), ("content-type", "application/json")];
            let gateway = cluster.gateway(node);
            let keyless = send(gateway, Method::POST, "/orders", &headers, body).await;
            assert_passed(&keyless.unwrap());
        }
        // Shadow mode does not enforce the body limit of protected requests.
        let large = order.clone().body(&format!("\"{}\"", "x".repeat(16 << 20)));
        assert_passed(&large.try_post(gateway).await.unwrap());
        let wanted = [
            ("new", 1),
            ("replay", 2),
            ("key-reused", 1),
            ("key-malformed", 1),
            ("unauthenticated", 1),
            ("keyless", 2),
            ("keyless-twin", 1),
            ("body-too-large", 1),
        ];
        counted(&cluster, &wanted).await;
        let keys = [&order.key, "one, two"];
        assert!(!keys.iter().any(|key| cluster.log(0).contains(*key)), "a key is in the log");
        let terms = send(gateway, Method::GET, "/.well-known/idempotency", &[], "").await.unwrap();
        assert_eq!(terms.json()["operations"].as_array().unwrap().len(), 0);
        assert_eq!(terms.json()["not_honoured"]["operations"], serde_json::json!(["orders"]));
    });
}

#[test]
fn in_shadow_mode_requests_pass_without_a_majority_as_well() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(policy(&["a"], SHADOW), upstream.address).start().await;
        (1..3).for_each(|node| cluster.kill(node));
        let order = Order::new(&fresh_key());
        for _ in 0..2 {
            assert_passed(&order.try_post(cluster.gateway(0)).await.unwrap());
        }
        counted(&cluster, &[("unobserved", 2)]).await;
    });
}

#[test]
fn shadow_mode_records_the_outcome_of_each_request() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], SHADOW), upstream.address).start().await;
        let gateway = cluster.gateway(0);
        // Declared not executed: the key stays free.
        let refused = Order::new(&fresh_key()).path("/orders?status=429");
        for count in 1..=2 {
            assert_eq!(refused.try_post(gateway).await.unwrap().status, 429);
            counted(&cluster, &[("new", count)]).await;
        }
        // The outcome is unknown.
        let unclear = Order::new(&fresh_key()).path("/orders?status=502");
        for _ in 0..2 {
            assert_eq!(unclear.try_post(gateway).await.unwrap().status, 502);
        }
        counted(&cluster, &[("new", 3), ("outcome-indeterminate", 1)]).await;
        let slow = Order::new(&fresh_key()).path("/orders?delay=1500");
        let (first, second) = tokio::join!(slow.try_post(gateway), slow.try_post(gateway));
        assert_passed(&first.unwrap());
        assert_passed(&second.unwrap());
        counted(&cluster, &[("new", 4), ("key-in-progress", 1)]).await;
    });
}

#[test]
fn unlisted_routes_are_evaluated_with_their_key_settings() {
    run(async {
        let upstream = Upstream::start().await;
        let settings = "[defaults]\nmode = 'shadow'\nrequired = true\n\
            [[operation]]\nmatch = 'POST /orders'\nname = 'orders'\nrequired = false\n\
            key_from = ['json:/key']";
        let cluster = Setup::single(policy(&["a"], settings), upstream.address).start().await;
        let authorization = format!("Bearer {}", crate::support::policy::api_key("a"));
        let headers = [("authorization", authorization.as_str())];
        for (path, body) in [("/other", "{}"), ("/orders", "{}"), ("/orders", r#"{"key":"k"}"#)] {
            assert_passed(
                &send(cluster.gateway(0), Method::POST, path, &headers, body).await.unwrap(),
            );
        }
        counted(&cluster, &[("new", 1), ("keyless", 1)]).await;
        until("the missing key is counted", || async {
            let metrics = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap();
            metrics.text().contains(r#"shadow_total{operation="",verdict="key-missing"} 1"#)
        })
        .await;
    });
}

#[test]
fn routers_answer_counts_as_a_replay_only_for_its_own_spelling() {
    run(async {
        let upstream = Upstream::start().await;
        // With `wait`, a verdict does not depend on how soon the previous outcome is recorded.
        let rules = format!("{SHADOW}wait = '5s'\n[defaults]\nmode = 'shadow'");
        let cluster = Setup::single(policy(&["a"], &rules), upstream.address).start().await;
        let (mut new, mut replays) = (0, 0);
        for (first, body, second, runs) in [
            ("/orders/", "<pre>Cannot POST /orders/</pre>", "/orders", 1),
            ("/Orders", "No such seat", "/orders", 0),
            ("/orders", "<pre>Cannot POST /orders</pre>", "/orders/", 0),
        ] {
            upstream
                .on(first, move |_, _| Response::builder().status(404).body(whole(body)).unwrap());
            let key = fresh_key();
            for (path, runs) in [(first, 1), (first, 0), (second, runs), (first, 0)] {
                Order::new(&key).path(path).try_post(cluster.gateway(0)).await.unwrap();
                (new, replays) = (new + runs, replays + 1 - runs);
                counted(&cluster, &[("new", new), ("replay", replays)]).await;
            }
        }
    });
}

#[test]
fn response_says_that_its_key_was_ignored() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], SHADOW), upstream.address).start().await;

        for status in [201, 303, 503, 504] {
            upstream.on("/orders", move |_, _| {
                let response = Response::builder().status(status).header("location", "/paid");
                response.body(whole("")).unwrap()
            });
            let key = [("idempotency-key", "k")];
            let keyed = send(cluster.gateway(0), Method::POST, "/orders", &key, "").await.unwrap();
            assert_eq!(keyed.status, status);
            assert_eq!(keyed.headers["idempotency-status"], "ignored");

            let keyless = send(cluster.gateway(0), Method::POST, "/orders", &[], "").await.unwrap();
            assert!(!keyless.headers.contains_key("idempotency-status"), "{keyless:?}");
        }
    });
}

#[test]
fn late_503_and_followed_307_are_predicted() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], SHADOW), upstream.address).start().await;
        let post = async |key, path| Order::new(key).path(path).try_post(cluster.gateway(0)).await;
        for _ in 0..2 {
            post("late", "/orders?status=503&hold=1000").await.unwrap();
        }
        counted(&cluster, &[("new", 1), ("outcome-indeterminate", 1)]).await;

        upstream.on("/orders", |_, _| {
            Response::builder().status(307).header("location", "?done").body(whole("")).unwrap()
        });
        for (path, verdict) in
            [("/orders", ("new", 2)), ("/orders", ("replay", 1)), ("/orders?done", ("new", 3))]
        {
            post("k", path).await.unwrap();
            counted(&cluster, &[verdict]).await;
        }
    });
}
