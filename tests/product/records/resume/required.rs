//! `journal = "required"`, against upstreams that stand in for the library and for old code.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use protocol::journal::parameter;
use serde_json::json;

use super::claims::{ANONYMOUS, call, complete_http, marker, response};
use super::repairs::records;
use super::stored::{STORED, completed, failing, found};
use super::*;
use crate::configuration::namings::apply;
use crate::support::fresh_key;
use crate::support::http::HttpResponse;

pub(super) const ALWAYS: &str = "journal = 'always'\n";
pub(super) const REQUIRED: &str = "journal = 'required'\n";
pub(super) const PREFIXED: &str = "/.oncegate/journal/v1/required/attempt/of/orders";

type Script = &'static [(u16, &'static str)];
pub(super) const SUCCEEDS: Script = &[(201, "complete")];
/// Leaves an open journal that the gateway does not resend.
pub(super) const STALLS: Script = &[(500, "incomplete"), (403, "not-begun")];

/// Like [`script`], for the attempts that are pinned to `database`. Others get `wrong-database`.
pub(super) fn library(upstream: &Upstream, database: &'static str, responses: Script) {
    let responses = responses.iter().map(|(status, marker)| (*status, (*marker).to_owned()));
    library_with(upstream, database, "", responses.collect());
}

/// Like [`library`], with `flags` in each `wrong-database`.
pub(super) fn library_with(
    upstream: &Upstream,
    database: &'static str,
    flags: &'static str,
    responses: Vec<(u16, String)>,
) {
    let served = Arc::new(AtomicUsize::new(0));
    for path in ["/orders", PREFIXED] {
        let served = served.clone();
        let responses = responses.clone();
        upstream.on(path, move |_, attempt| {
            let header = attempt.headers[JOURNAL].to_str().unwrap();
            assert_eq!(
                path == "/orders",
                matches!(entry(header), "always" | "ordinary"),
                "{header}"
            );
            let (status, marker) = match parameter(header, "database") == Some(database) {
                true => responses[served.fetch_add(1, Ordering::SeqCst).min(responses.len() - 1)]
                    .clone(),
                false => (503, format!("wrong-database{flags}")),
            };
            let response = Response::builder().status(status);
            let response = match marker.as_str() {
                "" => response,
                "not-begun" | "incomplete; unstarted" => response.header(JOURNAL, marker),
                _ => response.header(JOURNAL, format!("{marker}; database=\"{database}\"")),
            };
            response.body(whole("{}")).unwrap()
        });
    }
}

/// The header's parameter `entry`, which is empty if the attempt is meant for release 0.6.0.
pub(super) fn entry(header: &str) -> &str {
    header.split("; ").find_map(|part| part.strip_prefix("entry=")).unwrap_or_default()
}

/// Responds without a marker, as a proxy or code without the library does.
pub(super) fn unmarked(upstream: &Upstream, ordinary: u16, prefixed: u16) {
    for (path, status) in [("/orders", ordinary), (PREFIXED, prefixed)] {
        upstream.on(path, move |_, _| Response::builder().status(status).body(whole("")).unwrap());
    }
}

pub(super) async fn post(cluster: &Cluster, key: &str) -> HttpResponse {
    Order::new(key).post(cluster.gateway(0)).await
}

pub(super) fn pins(upstream: &Upstream, key: &str) -> Vec<String> {
    headers(upstream, key)
        .iter()
        .map(|header| parameter(header, "database").unwrap().to_owned())
        .collect()
}

#[test]
fn pin_follows_the_database_while_nothing_has_run() {
    run(async {
        let (cluster, upstream) = start(&format!("{REQUIRED}answer_within = '2s'")).await;
        library(&upstream, "a", SUCCEEDS);
        for (key, expected) in [("first", &["", "a"][..]), ("second", &["a"])] {
            assert_eq!(post(&cluster, key).await.status, 201);
            assert_eq!(pins(&upstream, key), expected);
        }
        assert!(metrics(&cluster).await.contains("oncegate_resends_total{operation=\"orders\"} 0"));

        library(&upstream, "a", &[(500, "incomplete; unstarted"), (500, "not-begun")]);
        assert_eq!(post(&cluster, "during").await.code(), "outcome-pending");
        library(&upstream, "b", SUCCEEDS);
        completed(&cluster, "during").await;
        assert!(!last_header(&upstream).contains("lost"));
    });
}

#[test]
fn not_begun_is_final_only_if_nothing_can_have_run() {
    run(async {
        let (cluster, upstream) = start(REQUIRED).await;
        library(
            &upstream,
            "a",
            &[(401, "not-begun"), (422, "not-begun"), (502, ""), (200, "not-begun")],
        );
        let refused = post(&cluster, "k").await;
        assert_eq!((refused.status.as_u16(), refused.header(JOURNAL)), (401, None));
        assert_eq!(post(&cluster, "k").await.status, 422);
        assert!(post(&cluster, "k").await.is_replay());

        assert_eq!(post(&cluster, "crashed").await.code(), "outcome-indeterminate");
        assert_eq!(found(&cluster, "crashed").await["next"]["reason"], "not_begun");
    });
}

#[test]
fn no_unmarked_response_to_a_resend_is_stored_even_after_the_setting_is_removed() {
    run(async {
        let (cluster, upstream) = start(REQUIRED).await;
        for (key, attempts) in [("200", 2), ("303", 2), ("500", 4)] {
            unmarked(&upstream, 502, key.parse().unwrap());
            assert_eq!(post(&cluster, key).await.code(), "outcome-indeterminate");
            assert_eq!(found(&cluster, key).await["next"]["reason"], "unmarked");
            assert_eq!(upstream.executions(key), attempts);
        }

        unmarked(&upstream, 502, 404);
        for policy in [rules(REQUIRED), rules("")] {
            apply(&cluster, &policy).await;
            let refused = Order::new("k").try_post(cluster.gateway(0)).await.unwrap().json();
            assert_eq!(
                json!([refused["cause"], refused["retryable"]]),
                json!(["journal-required", true])
            );
        }
        assert!(metrics(&cluster).await.contains("marker=\"refused\"} 10"));
        library(&upstream, "a", SUCCEEDS);
        assert_eq!(post(&cluster, "k").await.status, 201);
    });
}

#[test]
fn request_waits_for_a_replica_that_is_down_unless_its_database_has_failed_over() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(rules(REQUIRED), upstream.address).prepare();
        let down = crate::support::cluster::Node::reserve().api;
        let urls = [upstream.address, down].map(|address| format!("http://{address}"));
        cluster.start_with_upstreams(0, &format!("upstream = {urls:?}"));
        cluster.ready().await;
        library(&upstream, "a-1", STALLS);
        assert_eq!(post(&cluster, "k").await.code(), "outcome-unknown");

        library(&upstream, "b-1", SUCCEEDS);
        let searched = upstream.executions("k") + 8;
        let failover = async {
            until("the search goes on", async || upstream.executions("k") > searched).await;
            library(&upstream, "a-2", SUCCEEDS);
        };
        assert_eq!(tokio::join!(post(&cluster, "k"), failover).0.code(), "outcome-indeterminate");
    });
}

#[test]
fn stored_request_finishes_in_an_accepted_database() {
    run(async {
        let (cluster, upstream) = failing(&format!("{REQUIRED}{STORED}")).await;
        library(&upstream, "a", &[(500, "incomplete")]);
        assert!(post(&cluster, "k").await.json()["resume_for_ms"].is_u64());
        library(&upstream, "b", SUCCEEDS);
        until("it stops", async || {
            found(&cluster, "k").await["next"]["reason"] == "wrong_database"
        })
        .await;
        records(&cluster, "accept-database --operation orders --reason promoted").await;
        completed(&cluster, "k").await;
    });
}

#[test]
fn key_that_a_backup_lacks_runs_only_in_a_known_or_accepted_database() {
    run(async {
        let (mut cluster, upstream) = start(REQUIRED).await;
        library(&upstream, "a", SUCCEEDS);
        for key in ["first", "second"] {
            assert_eq!(post(&cluster, key).await.status, 201);
        }
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        assert_eq!(Order::new("known").deliver(cluster.gateway(0)).await.status, 201);

        library(&upstream, "b", SUCCEEDS);
        assert_eq!(post(&cluster, "waiting").await.code(), "outcome-indeterminate");
        records(&cluster, "accept-database --operation orders --reason promoted").await;
        for key in ["waiting", "new"] {
            assert_eq!(post(&cluster, key).await.status, 201);
            assert!(!last_header(&upstream).contains("lost"));
        }
    });
}

#[test]
fn prefix_precedes_the_base_path_and_no_client_can_send_it() {
    run(async {
        let upstream = Upstream::start().await;
        let shadow = "[[operation]]\nmatch = 'POST /watched/{*rest}'\nmode = 'shadow'\n";
        let mut cluster =
            Setup::single(rules(&format!("{REQUIRED}{shadow}")), upstream.address).prepare();
        cluster.start_with_upstreams(0, &format!("upstream = 'http://{}/v1'", upstream.address));
        cluster.ready().await;
        let gateway = cluster.gateway(0);
        let websocket = [("connection", "upgrade"), ("upgrade", "websocket")];
        for path in [PREFIXED, "/%2Eoncegate/x", &format!("/watched{PREFIXED}")] {
            for (method, headers) in [(Method::POST, &[][..]), (Method::GET, &websocket)] {
                let response = send(gateway, method, path, headers, "").await.unwrap();
                assert!(response.text().contains("reserved"), "{path}: {response:?}");
            }
        }
        assert_eq!(Order::new("dots").path("/../orders").post(gateway).await.status, 400);
        assert_eq!(upstream.ledger().len() + upstream.reads(), 0);

        upstream.on("/v1/orders", |_, _| Response::builder().status(502).body(whole("")).unwrap());
        upstream.on(&PREFIXED.replace("/orders", "/v1/orders"), |_, _| {
            let response = Response::builder().status(422);
            response.header(JOURNAL, "complete; database=\"\"").body(whole("")).unwrap()
        });
        assert_eq!(post(&cluster, "k").await.status, 422);
    });
}

#[test]
fn worker_runs_only_in_the_database_that_it_declares_first() {
    run(async {
        let (cluster, _) = start(REQUIRED).await;
        let named = json!({ "operation": "orders", "key": "k" });
        let claim = async |database: Option<&str>| {
            call(
                &cluster,
                "",
                named.clone(),
                json!({ "attempt": fresh_key(), "payload": 1, "journal_database": database }),
            )
            .await
        };
        assert_eq!(claim(Some("a\"")).await["code"], "invalid-request");
        for (declared, pin, marker, state) in [
            ("", "", "incomplete; unstarted", "claimable"),
            ("a", "a", "incomplete; database=\"a\"", "claimable"),
            ("b", "a", "wrong-database; database=\"b\"", "indeterminate"),
            ("a", "a", "complete; database=\"a\"", "completed"),
        ] {
            if state != "completed" {
                assert_eq!(claim(None).await["cause"], "journal-required");
            }
            let grant = claim(Some(declared)).await;
            assert_eq!(parameter(grant["journal"].as_str().unwrap(), "database"), Some(pin));
            let mut end = json!({ "fence": grant["fence"], "token": grant["token"], "json": 1 });
            end["journal"] = marker.into();
            assert_eq!(call(&cluster, "/complete", named.clone(), end).await["state"], state);
        }
        assert_eq!(claim(None).await["replayed"], true);
    });
}

#[test]
fn middleware_declares_its_journal_and_checks_the_pin_of_a_gateway() {
    run(async {
        let (cluster, _) = start(&format!("{REQUIRED}{ANONYMOUS}")).await;
        let request = json!({ "method": "POST", "target": "/orders", "body_base64": "" });
        let headers = [("idempotency-key", "k")];
        let undeclared = json!({ "attempt": "1", "headers": headers, "journal_database": null });
        assert_eq!(call(&cluster, "/http", request, undeclared).await["response"]["status"], 503);
        let claim_as = async |pin, entry| {
            let journal = format!("\"other\"; required; database=\"{pin}\"; entry={entry}");
            let headers =
                [("idempotency-key", "k"), ("idempotency-grant", "x"), (JOURNAL, &journal)];
            let request = json!({ "method": "POST", "target": "/orders", "body_base64": "" });
            call(
                &cluster,
                "/http",
                request,
                json!({ "attempt": fresh_key(), "headers": headers, "journal_database": "a" }),
            )
            .await
        };
        let claim = async |pin| claim_as(pin, "ordinary").await;
        // A prefixed attempt has passed no check by path, so it must not begin this journal.
        let prefixed = claim_as("a", "existing").await;
        assert_eq!(marker(&prefixed["response"]), Some("missing; database=\"a\""));
        assert_eq!(marker(&claim("").await["response"]), Some("wrong-database; database=\"a\""));

        let complete = Some("complete; database=\"a\"");
        let ended = complete_http(&cluster, &claim("a").await, response(201, complete)).await;
        assert_eq!(marker(&ended), complete);
        assert_eq!(marker(&claim("a").await["response"]), complete);
    });
}
