//! `on_unknown = "resume"`, against an upstream that responds from a script.

mod backups;
mod claims;
mod databases;
mod faults;
mod former_names;
mod guarantees;
mod identity;
mod next;
mod open_journals;
mod paths;
mod protocols;
mod proxies;
mod rejections;
mod repairs;
mod required;
mod stored;
mod unpinned;

use std::time::Duration;

use http::{Method, Response};
use serde_json::Value;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

const JOURNAL: &str = "idempotency-journal";
const BLOCKED: &str = "blocked; step=\"receipt\"";

/// A policy whose operation `orders` resumes, and has these further settings. Its `journal` is
/// `"always"`, unless they say otherwise.
fn rules(settings: &str) -> String {
    let orders = "[[operation]]\nname = 'orders'\nmatch = 'POST /orders'\non_unknown = 'resume'\n";
    let own = settings.split("[[").next().unwrap();
    let journal = if own.contains("journal = ") { "" } else { required::ALWAYS };
    policy(&["a"], &[&admin("ops", "operator"), orders, journal, settings].concat())
}

/// A policy of [`rules`] in which `orders` fails closed.
fn without_resume(rules: &str) -> String {
    let is_kept = |line: &&str| !line.starts_with("on_unknown") && !line.starts_with("journal");
    Vec::from_iter(rules.lines().filter(is_kept)).join("\n")
}

async fn start(settings: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    (Setup::single(rules(settings), upstream.address).start().await, upstream)
}

/// Sets the status and marker of the next responses. The last one repeats.
fn script(upstream: &Upstream, responses: &'static [(u16, &'static str)]) {
    let first = upstream.ledger().len() + 1;
    upstream.on("/orders", move |number, _| {
        let (status, marker) = responses[number.saturating_sub(first).min(responses.len() - 1)];
        let response = Response::builder().status(status);
        let response = if marker.is_empty() { response } else { response.header(JOURNAL, marker) };
        response.body(whole("{}")).unwrap()
    });
}

/// Completes one request, after which the gateway trusts the handler to keep a journal.
async fn show_marker(cluster: &Cluster, upstream: &Upstream) {
    script(upstream, &[(201, "complete")]);
    assert_eq!(Order::new("marked").post(cluster.gateway(0)).await.status, 201);
}

/// A request header without the parameters that do not identify its journal.
pub(crate) fn identity(header: &str) -> String {
    let conditions = ["report", "stores", "movable", "required", "database=", "entry="];
    let identifies = |part: &&str| !conditions.iter().any(|name| part.starts_with(name));
    Vec::from_iter(header.split("; ").filter(identifies)).join("; ")
}

/// The request header of each attempt with this key.
fn headers(upstream: &Upstream, key: &str) -> Vec<String> {
    let attempts = upstream.ledger().into_iter().filter(|it| it.key == key);
    attempts.map(|attempt| attempt.headers[JOURNAL].to_str().unwrap().to_owned()).collect()
}

/// The [`identity`] of each attempt with this key.
fn journals(upstream: &Upstream, key: &str) -> Vec<String> {
    headers(upstream, key).iter().map(|header| identity(header)).collect()
}

/// The whole request header of the latest attempt.
fn last_header(upstream: &Upstream) -> String {
    upstream.ledger().pop().unwrap().headers[JOURNAL].to_str().unwrap().to_owned()
}

fn key_and_since(journal: &str) -> (&str, u64) {
    let (key, rest) = journal.split_once("; since=").unwrap();
    (key, rest.split(';').next().unwrap().parse().unwrap())
}

async fn record(cluster: &Cluster, key: &str) -> Value {
    let path = format!("/v1/claims?operation=orders&key={key}");
    let token = format!("Bearer {}", api_key("a"));
    send(cluster.api(0), Method::GET, &path, &[("authorization", &token)], "").await.unwrap().json()
}

async fn metrics(cluster: &Cluster) -> String {
    send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap().text()
}

#[test]
fn completed_request_with_several_attempts_is_found_by_its_derived_key() {
    run(async {
        let (cluster, upstream) = start("references = ['/id']\nforward.key = 'derived'").await;
        script(&upstream, &[(502, ""), (201, "complete")]);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.status, 201);
        let received = upstream.ledger().pop().unwrap().headers;
        let key = received["idempotency-key"].to_str().unwrap().trim_matches('"');
        let search = format!("records list --key {key} --api {}", cluster.api(0));
        let listed = cluster.cli(&search).await.unwrap();
        assert!(listed.contains("1 found"), "{listed}");
    });
}

#[test]
fn resend_prefers_another_replica() {
    run(async {
        let (failing, working) = (Upstream::start().await, Upstream::start().await);
        script(&failing, &[(500, "incomplete")]);
        script(&working, &[(201, "complete")]);
        let mut cluster = Setup::single(rules(""), failing.address).prepare();
        let urls = [&failing, &working].map(|it| format!("http://{}", it.address));
        cluster.start_with_upstreams(0, &format!("upstream = {urls:?}"));
        cluster.ready().await;
        for key in (0..30).map(|n| n.to_string()) {
            assert_eq!(Order::new(&key).post(cluster.gateway(0)).await.status, 201);
            assert!(failing.executions(&key) <= 1);
        }
        assert!(!failing.ledger().is_empty());
    });
}

#[test]
fn resends_outlast_the_client() {
    run(async {
        let (cluster, upstream) = start("answer_within = '2s'").await;
        script(&upstream, &[(500, "incomplete")]);
        let (left, waited, gateway) =
            (Order::new("left"), Order::new("waited"), cluster.gateway(0));
        let leaving = left.post_and_leave(gateway, Duration::from_secs(1));
        assert_eq!(tokio::join!(leaving, waited.post(gateway)).1.code(), "outcome-pending");
        script(&upstream, &[(201, "complete")]);
        for key in ["left", "waited"] {
            until(key, async || record(&cluster, key).await["state"] == "completed").await;
        }
    });
}

#[test]
fn resends_after_resets_and_timeouts_end_with_a_retryable_error() {
    run(async {
        let (cluster, upstream) = start("lease = '3s'\nmax_execution = '3s'").await;
        show_marker(&cluster, &upstream).await;
        let fails = async |key, path| {
            let response = Order::new(key).path(path).post(cluster.gateway(0)).await;
            assert_eq!(response.code(), "outcome-unknown");
            assert_eq!(response.json()["retryable"], true);
            assert!((2..=9).contains(&upstream.executions(key)), "{:?}", upstream.ledger());
            assert_eq!(record(&cluster, key).await["resumable"], true);
        };
        tokio::join!(fails("reset", "/orders?drop=after"), fails("slow", "/orders?hold=60000"));
    });
}

#[test]
fn unmarked_rejection_counts_only_on_the_first_attempt() {
    run(async {
        let (cluster, upstream) = start("").await;
        let post = async |key| Order::new(key).post(cluster.gateway(0)).await;
        script(&upstream, &[(403, ""), (502, ""), (403, ""), (401, ""), (201, "complete")]);
        assert_eq!(post("first").await.status, 403);
        assert!(post("first").await.is_replay());
        for _ in 0..2 {
            let response = post("later").await;
            assert_eq!(response.code(), "outcome-unknown");
            assert_eq!(response.json()["retryable"], true);
        }
        assert_eq!(post("later").await.status, 201);
        let sent = journals(&upstream, "later");
        assert_eq!(sent, [sent[0].as_str(); 4]);
    });
}

#[test]
fn finished_403_of_an_unverified_caller_is_stored() {
    run(async {
        let auth = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
        let (cluster, upstream) = start(auth).await;
        script(&upstream, &[(403, ""), (403, "complete"), (201, "complete")]);
        for is_replay in [false, false, true] {
            let response = Order::new("k").tenant("unlisted").post(cluster.gateway(0)).await;
            assert_eq!((response.status.as_u16(), response.is_replay()), (403, is_replay));
        }
    });
}

#[test]
fn unmarked_success_suspends_resuming_until_a_marker_is_seen() {
    run(async {
        let (cluster, upstream) = start("").await;
        let post = async |key| Order::new(key).post(cluster.gateway(0)).await;
        script(&upstream, &[(201, ""), (502, ""), (201, "complete"), (502, ""), (201, "complete")]);
        assert_eq!(post("unmarked").await.status, 201);
        assert!(post("unmarked").await.is_replay());
        assert!(metrics(&cluster).await.contains("{operation=\"orders\",marker=\"missing\"} 1"));
        assert_eq!(post("crashed").await.code(), "outcome-unknown");

        assert_eq!(post("marked").await.status, 201);
        assert_eq!(post("resumed").await.status, 201);
        // No journal has the steps of its attempt.
        assert_eq!(post("crashed").await.code(), "outcome-indeterminate");
        assert_eq!((upstream.executions("crashed"), upstream.executions("resumed")), (1, 2));
    });
}
