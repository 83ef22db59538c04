//! Only `complete` or an operator ends an open journal.

use serde_json::json;

use super::claims::{ANONYMOUS, call, claim_http, complete_http, response};
use super::repairs::{attempt, change, charged, records, with_report};
use super::required::library;
use super::stored::{STORED, failing, found};
use super::*;

#[test]
fn early_success_is_not_stored_after_an_error_or_a_crash() {
    run(async {
        let (cluster, upstream) = start("").await;
        for (key, responses) in
            [("error", &[(500, "incomplete"), (200, "")]), ("crash", &[(502, ""), (200, "")])]
        {
            script(&upstream, responses);
            assert_eq!(
                Order::new(key).post(cluster.gateway(0)).await.code(),
                "outcome-indeterminate"
            );
            assert_eq!(found(&cluster, key).await["next"]["reason"], "unmarked");

            script(&upstream, &[(201, "complete")]);
            Order::new(&crate::support::fresh_key()).post(cluster.gateway(0)).await;
            change(&cluster, key, "resume --force").await;
            assert_eq!(Order::new(key).post(cluster.gateway(0)).await.status, 201);
        }
    });
}

#[test]
fn early_success_of_a_worker_or_middleware_is_not_stored() {
    run(async {
        let (cluster, _) = start(ANONYMOUS).await;
        attempt(&cluster, "job", "incomplete").await;
        let named = json!({ "operation": "orders", "key": "job" });
        let grant =
            call(&cluster, "", named.clone(), json!({ "attempt": "2", "payload": 1 })).await;
        let success = json!({ "fence": grant["fence"], "token": grant["token"], "json": 1 });
        assert_eq!(
            call(&cluster, "/complete", named, success).await["code"],
            "outcome-indeterminate"
        );
        assert_eq!(record(&cluster, "job").await["state"], "indeterminate");

        for (answer, status) in
            [(response(500, Some("incomplete")), 504), (response(200, None), 409)]
        {
            let grant = claim_http(&cluster, "request", &[]).await;
            assert_eq!(complete_http(&cluster, &grant, answer).await["response"]["status"], status);
        }
    });
}

#[test]
fn journal_that_an_operator_has_ended_is_never_continued() {
    run(async {
        let (cluster, _) = start("").await;
        let abandoned = attempt(&cluster, "k", BLOCKED).await;
        change(&cluster, "k", "resolve --fence FENCE --released --abandon --force").await;
        cluster.cli(&format!("cluster reshard --shards 3 --api {}", cluster.api(0))).await.unwrap();
        let completed = attempt(&cluster, "k", BLOCKED).await;

        std::fs::write(cluster.folder.path().join("done.json"), r#"{"status": 201}"#).unwrap();
        change(&cluster, "k", "resolve --fence FENCE --completed done.json").await;
        change(&cluster, "k", "forget --fence FENCE").await;
        until("the key is free", async || {
            attempt(&cluster, "k", "incomplete").await.contains("since")
        })
        .await;
        let new = attempt(&cluster, "k", "complete").await;

        let keys = [&abandoned, &completed, &new].map(|header| key_and_since(header).0);
        assert_eq!(std::collections::BTreeSet::from(keys).len(), 3, "{keys:?}");
    });
}

#[test]
fn journal_that_lacks_an_open_step_stays_behind_until_it_is_accepted() {
    run(async {
        let (cluster, _) = start("").await;
        let mut report = charged();
        report["began"] = 77.into();
        attempt(&cluster, "k", &with_report("incomplete", &report)).await;
        let charge = &report["steps"][0];
        let behind = json!({ "reason": "behind", "finished": 1, "began": 78, "steps": [charge] });
        for _ in 0..2 {
            change(&cluster, "k", "resume").await;
            let header = attempt(&cluster, "k", &with_report("blocked", &behind)).await;
            assert!(header.contains("; began=77; open=\"receipt\""), "{header}");
        }

        records(&cluster, "accept-database --operation orders --reason restored").await;
        let header = attempt(&cluster, "k", "complete").await;
        assert!(header.contains("; began=77; ") && header.contains("; lost; "), "{header}");
    });
}

#[test]
fn rejection_of_a_lost_journal_stands_only_after_an_operator_has_checked_it() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = super::repairs::start_at(upstream.address, "").await;
        let reported = with_report("incomplete", &charged()).leak();
        let behind = with_report("blocked", &json!({ "reason": "behind" })).leak();
        script(
            &upstream,
            vec![(500, &*reported), (500, behind), (410, "complete; start-over")].leak(),
        );
        let post = async || Order::new("k").post(cluster.gateway(0)).await;
        post().await;
        records(&cluster, "accept-database --operation orders --reason restored").await;

        assert_eq!(post().await.code(), "outcome-indeterminate");
        let record = found(&cluster, "k").await;
        assert_eq!(
            record["progress"]["lost_steps"][0]["provider_key"],
            charged()["steps"][0]["key"]
        );
        assert!(record["next"]["advice"].as_str().unwrap().contains("lost_steps"), "{record}");
        let unforced = json!({ "record": record["record"], "reason": "checked" });
        assert_eq!(ops.post("records/resume", &unforced).await.status, 409);

        change(&cluster, "k", "resume --force").await;
        assert_eq!(post().await.status, 410);
    });
}

#[test]
fn middleware_does_not_continue_a_request_that_was_abandoned_at_its_gateway() {
    run(async {
        let (cluster, upstream) = start("").await;
        library(&upstream, "a", &[(500, BLOCKED)]);
        let claim_behind_gateway = async || {
            Order::new("k").post(cluster.gateway(0)).await;
            let journal = last_header(&upstream);
            let headers =
                [("idempotency-key", "k"), ("idempotency-grant", "x"), (JOURNAL, &journal)];
            let request = json!({ "method": "POST", "target": "/orders", "body_base64": "" });
            let attempt = crate::support::fresh_key();
            let sender = json!({ "attempt": attempt, "headers": headers, "caller": "ann" });
            call(&cluster, "/http", request, sender).await
        };
        complete_http(&cluster, &claim_behind_gateway().await, response(500, Some("incomplete")))
            .await;
        change(&cluster, "k", "resolve --fence FENCE --released --abandon --force").await;

        assert_eq!(claim_behind_gateway().await["response"]["status"], 409);
        assert!(records(&cluster, "list --json").await.contains("Abandon this record too"));
    });
}

#[test]
fn success_of_a_lost_journal_waits_if_it_may_hide_a_call() {
    run(async {
        let (cluster, upstream) = start("").await;
        let marker = |word, names: &[&str]| {
            let step = |name: &&str| {
                let kind = if *name == "save" { "transaction" } else { "call" };
                json!({ "name": name, "kind": kind, "state": "finished" })
            };
            with_report(word, &json!({ "steps": Vec::from_iter(names.iter().map(step)) }))
        };
        let behind = &*with_report("blocked", &json!({ "reason": "behind" })).leak();
        let accept = "accept-database --operation orders --reason restored";

        for (key, reported, status, ending, is_held) in [
            ("page", &[][..], 200, marker("complete", &["save"]), true),
            ("redirect", &[], 303, marker("complete; effects", &["save"]), true),
            ("skipped", &["charge"], 201, marker("complete", &["quote"]), true),
            ("declared", &[], 200, "complete; start-over".into(), true),
            ("paid", &["charge"], 200, marker("complete", &["charge", "save"]), false),
            ("created", &["save"], 201, marker("complete", &["save"]), false),
        ] {
            let failure = &*marker("incomplete", reported).leak();
            // An attempt that crashes leaves the reports incomplete.
            let responses = vec![(502, ""), (500, failure), (500, behind), (status, ending.leak())];
            library(&upstream, "a", responses.leak());
            let post = async || Order::new(key).post(cluster.gateway(0)).await;
            post().await;
            records(&cluster, accept).await;

            if is_held {
                assert_eq!(post().await.code(), "outcome-indeterminate", "{key}");
                change(&cluster, key, "resume --force").await;
            }
            assert_eq!(post().await.status, status, "{key}");
        }

        attempt(&cluster, "job", "incomplete").await;
        attempt(&cluster, "job", behind).await;
        records(&cluster, accept).await;
        let named = json!({ "operation": "orders", "key": "job" });
        let grant =
            call(&cluster, "", named.clone(), json!({ "attempt": "2", "payload": 1 })).await;
        let mut end = json!({ "fence": grant["fence"], "token": grant["token"], "json": 1 });
        end["journal"] = marker("complete", &[]).into();
        assert_eq!(call(&cluster, "/complete", named, end).await["code"], "outcome-indeterminate");
    });
}

#[test]
fn early_success_is_not_stored_as_the_first_response_after_a_restore() {
    run(async {
        let (mut cluster, upstream) = start("").await;
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        let printed = cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        assert!(printed.contains("close those journals"), "{printed}");

        script(&upstream, &[(200, "")]);
        let response = Order::new("k").deliver(cluster.gateway(0)).await;
        assert_eq!(response.code(), "outcome-indeterminate");
        assert_eq!(found(&cluster, "k").await["next"]["reason"], "unmarked");
    });
}

#[test]
fn errors_before_begin_do_not_end_the_resends_of_a_journal_that_has_begun() {
    run(async {
        let (cluster, upstream) = failing(STORED).await;
        upstream.on("/orders", {
            let upstream = upstream.clone();
            move |_, attempt| {
                let (status, marker) = match (attempt.key.as_str(), upstream.executions("k")) {
                    ("k", 1) => (500, with_report("incomplete", &charged())),
                    ("k", 2..=6) => (500, "not-begun".to_owned()),
                    _ => (201, "complete".to_owned()),
                };
                Response::builder().status(status).header(JOURNAL, marker).body(whole("")).unwrap()
            }
        });
        Order::new("k").post(cluster.gateway(0)).await;
        super::stored::completed(&cluster, "k").await;
    });
}
