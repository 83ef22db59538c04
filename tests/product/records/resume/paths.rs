//! Which attempts take the ordinary path, and what their unmarked responses mean.

use protocol::journal::parameter;

use super::repairs::{change, charged, records, with_report};
use super::required::{
    ALWAYS, PREFIXED, REQUIRED, SUCCEEDS, entry, library, library_with, post, unmarked,
};
use super::stored::{STORED, completed, failing, found};
use super::*;
use crate::configuration::namings::apply;

/// The `entry` of each attempt with this key.
pub(super) fn entries(upstream: &Upstream, key: &str) -> Vec<String> {
    headers(upstream, key).iter().map(|header| entry(header).to_owned()).collect()
}

/// Completes one request, from which the gateway learns the database `a`.
async fn learn_database(cluster: &Cluster, upstream: &Upstream) {
    library(upstream, "a", SUCCEEDS);
    assert_eq!(post(cluster, &crate::support::fresh_key()).await.status, 201);
}

#[test]
fn only_an_attempt_after_one_that_may_have_run_has_the_prefix() {
    run(async {
        let (cluster, upstream) = start(REQUIRED).await;
        let failed = with_report("incomplete", &charged());
        let script = [(500, "not-begun"), (502, ""), (500, &failed), (201, "complete")];
        library_with(&upstream, "a", "", script.map(|it| (it.0, it.1.to_owned())).into());
        assert_eq!(post(&cluster, "k").await.status, 201);
        assert_eq!(
            entries(&upstream, "k"),
            ["ordinary", "ordinary", "ordinary", "existing", "known"]
        );
    });
}

#[test]
fn crash_before_begin_needs_nobody_only_under_always() {
    run(async {
        let (cluster, upstream) = failing(&format!("{ALWAYS}{STORED}")).await;
        library(&upstream, "a", &[(502, ""), (201, "complete")]);
        assert_eq!(post(&cluster, "always").await.status, 201);
        assert_eq!(entries(&upstream, "always"), ["always"; 3]);

        apply(&cluster, &rules(&format!("{REQUIRED}{STORED}"))).await;
        library(&upstream, "a", &[(502, ""), (503, "missing"), (201, "complete")]);
        for _ in 0..2 {
            assert_eq!(post(&cluster, "k").await.code(), "outcome-indeterminate");
        }
        let next = found(&cluster, "k").await["next"].take();
        assert_eq!(next["reason"], "journal_absent");
        assert!(next["advice"].as_str().unwrap().contains("\"always\""), "{next}");

        // The request keeps its mode, and only the operator's declaration sends it on.
        apply(&cluster, &rules(&format!("{ALWAYS}{STORED}"))).await;
        let resume = "resume --all --cause journal_absent --reason checked";
        cluster.cli(&format!("records {resume} --api {}", cluster.api(0))).await.unwrap_err();
        records(&cluster, &format!("{resume} --force")).await;
        completed(&cluster, "k").await;
        assert_eq!(entries(&upstream, "k"), ["ordinary", "existing", "ordinary"]);
    });
}

#[test]
fn unmarked_rejection_reaches_its_client_and_an_identical_retry_keeps_the_journal() {
    run(async {
        for setting in [REQUIRED, ALWAYS] {
            let (cluster, upstream) = start(setting).await;
            learn_database(&cluster, &upstream).await;
            library(
                &upstream,
                "a",
                &[(403, ""), (401, ""), (429, ""), (401, ""), (201, "complete")],
            );
            for is_replay in [false, true] {
                let refused = post(&cluster, "stored").await;
                assert_eq!((refused.status.as_u16(), refused.is_replay()), (403, is_replay));
            }

            for status in [401, 429, 401] {
                assert_eq!(post(&cluster, "k").await.status, status);
            }
            let changed = Order::new("k").body("{\"other\": 1}").post(cluster.gateway(0)).await;
            assert_eq!(changed.status, 201);
            let sent = headers(&upstream, "k");
            let since = Vec::from_iter(sent.iter().map(|header| key_and_since(header).1));
            assert!(
                since[0] == since[1] && since[1] == since[2] && since[2] < since[3],
                "{sent:?}"
            );
            assert!(sent[0].contains("movable") && !sent[1].contains("movable"), "{sent:?}");
        }
    });
}

#[test]
fn refused_request_is_not_resent_once_its_caller_gains_the_right() {
    run(async {
        for setting in [REQUIRED, ALWAYS] {
            let (cluster, upstream) = failing(&format!("{setting}{STORED}")).await;
            learn_database(&cluster, &upstream).await;
            library(&upstream, "a", &[(502, ""), (403, "")]);
            assert!(post(&cluster, "k").await.json()["resume_for_ms"].is_null());

            library(&upstream, "a", SUCCEEDS);
            let record = found(&cluster, "k").await;
            assert_eq!(record["next"]["reason"], "refused", "{record}");
            assert_eq!(record["progress"]["stored_request"]["scheduled"], false);
            change(&cluster, "k", "resume").await;
            completed(&cluster, "k").await;
        }
    });
}

#[test]
fn unmarked_success_under_always_stops_resends_until_the_next_marker() {
    run(async {
        let (cluster, upstream) = start(ALWAYS).await;
        unmarked(&upstream, 201, 404);
        assert_eq!(post(&cluster, "unmarked").await.status, 201);
        assert!(metrics(&cluster).await.contains("marker=\"missing\"} 1"));
        unmarked(&upstream, 502, 404);
        assert_eq!(post(&cluster, "crashed").await.code(), "outcome-unknown");

        // The attempt that only learns the database is still followed by another.
        learn_database(&cluster, &upstream).await;
        library(&upstream, "a", &[(502, ""), (201, "complete")]);
        assert_eq!(post(&cluster, "resumed").await.status, 201);
        assert_eq!(post(&cluster, "crashed").await.code(), "outcome-indeterminate");
        assert_eq!(upstream.executions("crashed"), 1);

        unmarked(&upstream, 500, 404);
        assert_eq!(post(&cluster, "errors").await.code(), "outcome-indeterminate");
        assert_eq!(upstream.executions("errors"), 3);
    });
}

#[test]
fn library_of_0_6_0_begins_no_journal() {
    run(async {
        let (cluster, upstream) = start(REQUIRED).await;
        upstream.on(PREFIXED, |_, attempt| {
            let header = attempt.headers[JOURNAL].to_str().unwrap();
            let (status, marker) = match parameter(header, "database") {
                Some("a") if header.contains("; began=") => {
                    let report = serde_json::json!({ "reason": "behind" });
                    (500, with_report("blocked; database=\"a\"", &report))
                }
                Some("a") => (201, "complete; database=\"a\"".to_owned()),
                _ => (503, "wrong-database; database=\"a\"".to_owned()),
            };
            Response::builder().status(status).header(JOURNAL, marker).body(whole("")).unwrap()
        });
        script(&upstream, &[(404, "refused; reason=\"prefix\"")]);
        let refused = Order::new("refused").try_post(cluster.gateway(0)).await.unwrap();
        assert_eq!(refused.json()["cause"], "journal-required");
        assert!(entries(&upstream, "refused").iter().all(|entry| entry == "ordinary"));
        cluster.logged(0, "upgrade a library of 0.6.0").await;

        script(&upstream, &[(502, "")]);
        assert_eq!(post(&cluster, "unchecked").await.code(), "outcome-indeterminate");
        assert_eq!(found(&cluster, "unchecked").await["next"]["reason"], "journal_absent");
    });
}

#[test]
fn key_that_a_backup_lacks_looks_for_its_journal_before_it_begins_one() {
    run(async {
        let (mut cluster, upstream) = start(REQUIRED).await;
        for _ in 0..2 {
            learn_database(&cluster, &upstream).await;
        }
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        assert_eq!(Order::new("lost").deliver(cluster.gateway(0)).await.status, 201);
        assert!(entries(&upstream, "lost").iter().all(|entry| entry == "existing"));

        library(&upstream, "a", &[(503, "missing"), (403, "")]);
        assert_eq!(post(&cluster, "new").await.status, 403);
        assert_eq!(entries(&upstream, "new"), ["existing", "ordinary"]);
    });
}
