//! The server's part in running each step once: every attempt gets the same journal, through a
//! second database, a failover and a rollback. The README's test command runs these tests.

use serde_json::json;

use super::paths::entries;
use super::repairs::{records, start_at};
use super::required::{REQUIRED, STALLS, SUCCEEDS, library, pins, post, unmarked};
use super::stored::{STORED, failing, found};
use super::*;
use crate::support::console::Admin;

#[test]
fn gateway_resends_until_the_journal_is_complete() {
    run(async {
        let (cluster, upstream) = start("money = true").await;
        script(&upstream, &[(200, "incomplete"), (503, ""), (503, "complete"), (409, "complete")]);
        let response = Order::new("k").post(cluster.gateway(0)).await;
        assert_eq!((response.status.as_u16(), response.header(JOURNAL)), (409, None));
        assert!(Order::new("k").post(cluster.gateway(0)).await.is_replay());

        let (ledger, sent) = (upstream.ledger(), journals(&upstream, "k"));
        assert_eq!(sent, [sent[0].as_str(); 4]);
        assert!(sent[0].ends_with("\"; retention=604800; provider=86400"), "{sent:?}");
        assert!(ledger.is_sorted_by(|a, b| a.fence < b.fence && a.attempt < b.attempt));
        assert_eq!(record(&cluster, "k").await["journal"], sent[0]);
        assert!(metrics(&cluster).await.contains("oncegate_resends_total{operation=\"orders\"} 3"));

        let token = format!("Bearer {}", api_key("a"));
        let forged =
            [(JOURNAL, &*sent[0]), ("idempotency_journal", "x"), ("authorization", &token)];
        for key in [&[][..], &[("idempotency-key", "k")]] {
            let headers = [&forged[..], key].concat();
            let response = send(cluster.gateway(0), Method::POST, "/other", &headers, "").await;
            assert_eq!(response.unwrap().status, 201);
            let received = upstream.ledger().pop().unwrap().headers;
            assert!(!received.keys().any(|it| it.as_str().ends_with("journal")), "{received:?}");
        }
    });
}

#[test]
fn request_finds_its_database_among_replicas_and_old_code() {
    run(async {
        let replicas = [Upstream::start().await, Upstream::start().await, Upstream::start().await];
        let [first, second, old] = &replicas;
        // Old code is down for first attempts, which it would otherwise serve.
        unmarked(old, 404, 404);
        old.on("/orders", |_, _| {
            let response = Response::builder().status(502);
            response
                .header("proxy-status", "nginx; error=connection_refused; bytes-received=0")
                .body(whole(""))
                .unwrap()
        });
        let mut cluster = Setup::single(rules(REQUIRED), old.address).prepare();
        let urls = replicas.each_ref().map(|replica| format!("http://{}", replica.address));
        cluster.start_with_upstreams(0, &format!("upstream = {urls:?}"));
        cluster.ready().await;
        for key in (0..20).map(|number| number.to_string()) {
            library(first, "a", &[(502, ""), (201, "complete")]);
            library(second, "b", &[(502, ""), (201, "complete")]);
            assert_eq!(post(&cluster, &key).await.status, 201);
            assert_ne!(
                pins(first, &key).contains(&"a".into()),
                pins(second, &key).contains(&"b".into())
            );
        }
        assert!(!old.ledger().is_empty());
    });
}

#[test]
fn after_a_failover_unfinished_requests_wait_for_two_operators() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) =
            start_at(upstream.address, &format!("{REQUIRED}second_approval = true")).await;
        for key in ["waiting", "late"] {
            library(&upstream, "a", STALLS);
            assert_eq!(post(&cluster, key).await.code(), "outcome-unknown");
        }
        let body = json!({ "operation": "orders", "reason": "promoted" });
        let accept = async |name| Admin(name, ops.1).post("records/accept-database", &body).await;
        assert_eq!(accept("ops").await.status, 409);

        library(&upstream, "b", SUCCEEDS);
        assert_eq!(post(&cluster, "new").await.status, 201);
        assert_eq!(post(&cluster, "waiting").await.code(), "outcome-indeterminate");
        assert_eq!(found(&cluster, "waiting").await["progress"]["other_database"], "b");

        let planned =
            records(&cluster, "accept-database --operation orders --reason x --dry-run").await;
        assert!(planned.contains("would accept the database b"), "{planned}");
        for (name, status) in [("vic", 403), ("eve", 403), ("ops", 202), ("ops", 202)] {
            assert_eq!(accept(name).await.status, status);
        }
        assert_eq!(post(&cluster, "waiting").await.code(), "outcome-indeterminate");
        let accepted = Admin("bob", ops.1).approve("records/accept-database", &body).await;
        assert_eq!(accepted.json()["requests"], 1);
        for key in ["waiting", "late"] {
            assert_eq!(post(&cluster, key).await.status, 201);
            let header = last_header(&upstream);
            assert!(header.contains("database=\"b\"") && header.contains("; lost"), "{header}");
        }
        let audit = ops.get("audit?action=database.accept").await;
        assert_eq!(audit["entries"][0]["details"]["requested_by"], "ops", "{audit}");
    });
}

#[test]
fn rollback_runs_a_new_request_once_and_repeats_nothing() {
    run(async {
        let (cluster, upstream) = failing(&format!("{REQUIRED}{STORED}")).await;
        unmarked(&upstream, 201, 404);
        assert_eq!(post(&cluster, "new").await.status, 201);
        assert!(post(&cluster, "new").await.is_replay());
        assert!(metrics(&cluster).await.contains("marker=\"missing\"} 1"));

        // Old code may have had its effect before this error, although no pin was known.
        unmarked(&upstream, 500, 404);
        assert_eq!(post(&cluster, "failed").await.json()["cause"], "journal-required");
        until("it waits for a deploy", async || {
            let next = found(&cluster, "failed").await["next"].take();
            assert_ne!(next["actor"], "gateway");
            next["reason"] == "journal_missing"
        })
        .await;

        library(&upstream, "a", &[(401, "not-begun"), (503, "missing")]);
        until("it waits for a check", async || {
            found(&cluster, "failed").await["next"]["reason"] == "journal_absent"
        })
        .await;
        let sent = entries(&upstream, "failed");
        assert!(sent[1..].iter().all(|entry| entry == "existing"), "{sent:?}");
    });
}
