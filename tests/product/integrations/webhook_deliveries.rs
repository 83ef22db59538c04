//! Sends deliveries without credentials through the policies of the webhooks guide.

use std::net::SocketAddr;
use std::path::Path;

use ::http::{Method, Response};
use oncegate::config::Policy;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::send;
use crate::support::run;
use crate::support::upstream::{Upstream, whole};

const GUIDE: &str = include_str!("../../../docs/guides/webhooks.md");

/// Delivers an event that the handler answers with `status`. Returns the status that the sender
/// sees, and whether it is a replay.
async fn deliver(
    gateway: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
    status: u16,
) -> (u16, bool) {
    let status = status.to_string();
    let headers =
        [headers, &[("content-type", "application/json"), ("x-status", &status)]].concat();
    let response = send(gateway, Method::POST, path, &headers, body.to_owned()).await.unwrap();
    (response.status.as_u16(), response.is_replay())
}

/// Starts a gateway with every recipe of the guide, in front of a handler that obeys `X-Status`.
async fn start(gateway_settings: &str) -> (Cluster, Upstream) {
    let blocks = GUIDE.split("```toml\n").skip(1);
    let policy: String = blocks.map(|rest| rest.split_once("```").unwrap().0).collect();
    let (parsed, warnings) = Policy::parse(Path::new("policy.toml"), &policy).unwrap();
    assert_eq!(warnings, []);
    let upstream = Upstream::start().await;
    for route in parsed.listed().filter_map(|operation| operation.route.as_ref()) {
        upstream.on(route.path(), |_, execution| {
            let status = execution.headers["x-status"].as_bytes();
            Response::builder().status(status).body(whole("")).unwrap()
        });
    }
    let mut setup = Setup::single(policy, upstream.address);
    gateway_settings.clone_into(&mut setup.gateway);
    (setup.start().await, upstream)
}

#[test]
fn a_delivery_runs_until_it_succeeds_and_is_then_replayed() {
    run(async {
        let (cluster, upstream) = start("").await;
        let gateway = cluster.gateway(0);
        let event = r#"{"id":"evt_1","type":"charge.succeeded","pending_webhooks":2}"#;
        let forged = r#"{"id":"evt_1","type":"forged"}"#;
        let shopify = |topic| [("x-shopify-webhook-id", "1"), ("x-shopify-topic", topic)];
        for (path, headers) in [
            ("/webhooks/stripe", &[("stripe-signature", "t=1,v1=00")][..]),
            ("/webhooks/github", &[("x-github-delivery", "1")]),
            ("/webhooks/shopify", &shopify("orders/create")),
            ("/webhooks/shopify", &shopify("orders/paid")),
        ] {
            for (body, status) in [(forged, 400), (forged, 302), (event, 503), (event, 200)] {
                let seen = deliver(gateway, path, headers, body, status).await;
                assert_eq!(seen, (status, false), "{path}");
            }
            assert_eq!(deliver(gateway, path, headers, event, 500).await, (200, true), "{path}");
            let (name, value) = headers[0];
            assert_eq!(upstream.ledger().last().unwrap().headers[name], value);
            assert_eq!(deliver(gateway, path, &[], "{}", 200).await, (400, false), "no ID");
        }
        let later = event.replace('2', "1");
        assert_eq!(deliver(gateway, "/webhooks/stripe", &[], &later, 500).await, (200, true));
        assert_eq!(upstream.ledger().len(), 16);
    });
}

const RUNS: (u16, bool) = (200, false);
const REPLAYED: (u16, bool) = (200, true);

#[test]
fn distinct_deliveries_of_one_event_each_reach_the_handler() {
    run(async {
        let (cluster, _upstream) = start("").await;
        let gateway = cluster.gateway(0);
        for expected in [RUNS, REPLAYED] {
            for (query, version) in [("?version=2024-04-10", "2024-04-10"), ("", "2020-08-27")] {
                let event = format!(r#"{{"id":"evt_1","type":"a","api_version":"{version}"}}"#);
                let path = format!("/webhooks/stripe{query}");
                assert_eq!(deliver(gateway, &path, &[], &event, 200).await, expected, "{path}");
            }
            for app in ["1", "2"] {
                let headers = [("x-github-delivery", "1"), ("x-github-hook-id", app)];
                let event = format!(r#"{{"installation":{{"id":{app}}}}}"#);
                let seen = deliver(gateway, "/webhooks/github", &headers, &event, 200).await;
                assert_eq!(seen, expected, "{app}");
            }
            for id in ["subscription-1", "subscription-2"] {
                let headers = [("x-shopify-event-id", "1"), ("x-shopify-webhook-id", id)];
                let seen = deliver(gateway, "/webhooks/shopify", &headers, "{}", 200).await;
                assert_eq!(seen, expected, "{id}");
            }
        }
    });
}

#[test]
fn slack_verification_passes_and_events_run_once_for_each_app() {
    run(async {
        let (cluster, _upstream) = start("").await;
        let slack = async |headers: &[(&str, &str)], body: &str, status| {
            deliver(cluster.gateway(0), "/webhooks/slack", headers, body, status).await
        };
        for challenge in ["a", "a", "b"] {
            let body = format!(r#"{{"type":"url_verification","challenge":"{challenge}"}}"#);
            assert_eq!(slack(&[], &body, 200).await, RUNS);
        }
        for app in ["A1", "A2"] {
            let event = |context| {
                format!(
                    r#"{{"type":"event_callback","api_app_id":"{app}","event_id":"Ev1",
                    "event":{{"type":"message"}},"event_context":"{context}"}}"#
                )
            };
            assert_eq!(slack(&[], &event(1), 401).await, (401, false), "a bad signature");
            assert_eq!(slack(&[], &event(1), 200).await, RUNS);
            assert_eq!(slack(&[("x-slack-retry-num", "1")], &event(2), 500).await, REPLAYED);
        }
    });
}

#[test]
fn handler_that_throws_gets_its_redelivery_only_where_the_recipe_releases_it() {
    run(async {
        let (cluster, _upstream) = start("").await;
        let gateway = cluster.gateway(0);
        for (path, header, expected) in [
            ("/webhooks/github", "x-github-delivery", [(504, false), (503, false)]),
            ("/webhooks/sns", "x-amz-sns-message-id", [(500, false), RUNS]),
        ] {
            let first = deliver(gateway, path, &[(header, "1")], "{}", 500).await;
            let second = deliver(gateway, path, &[(header, "1")], "{}", 200).await;
            assert_eq!([first, second], expected, "{path}");
        }
    });
}

#[test]
fn crashed_handler_gets_its_redelivery_only_with_takeover() {
    run(async {
        let (cluster, upstream) = start("answers_from = 'proxy'").await;
        let gateway = cluster.gateway(0);
        // A proxy reports the crash as one of these.
        for status in [500, 502, 503] {
            let id = status.to_string();
            for (path, header, expected) in [
                ("/webhooks/github", "x-github-delivery", (503, false)),
                ("/webhooks/inbox", "webhook-id", RUNS),
            ] {
                let headers = [(header, id.as_str())];
                assert!(deliver(gateway, path, &headers, "{}", status).await.0 >= 500);
                assert_eq!(deliver(gateway, path, &headers, "{}", 200).await, expected, "{path}");
            }
            assert_eq!(upstream.executions(&id), 3);
        }
    });
}

#[test]
fn key_that_may_name_a_resource_gets_a_warning() {
    let policy = "[[operation]]\nmatch = 'POST /mollie'\nprofile = 'webhook'\ntenant = 'hooks'\n\
        store.500 = 'unknown'\nnatural_key = ['form:id']";
    let (_, warnings) = Policy::parse(Path::new("policy.toml"), policy).unwrap();
    assert_eq!(Vec::from_iter(warnings.iter().map(|it| it.rule)), ["resource-id"]);
}
