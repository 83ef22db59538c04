//! A restart or a switchover raises PostgreSQL's timeline, and must need nobody.

use protocol::journal::parameter;
use serde_json::json;

use super::repairs::with_report;
use super::required::{ALWAYS, REQUIRED, library_with, post};
use super::stored::found;
use super::*;

const FIRST: &str = "token-7-5-9-00000001";
const SECOND: &str = "token-7-5-9-00000002";
const HAS_JOURNAL: &str = "; has-journal";

/// A marker whose report has an open charge, and has not reached the receipt.
fn charging(marker: &str, omitted: u32) -> String {
    let steps = json!([
        { "name": "charge", "kind": "call", "state": "open", "start": "5d1c" },
        { "name": "save", "state": "pending" }]);
    with_report(marker, &json!({ "finished": 0, "began": 1, "omitted": omitted, "steps": steps }))
}

/// Leaves the request unfinished in the first database, after these responses.
async fn stall(cluster: &Cluster, upstream: &Upstream, key: &str, mut script: Vec<(u16, String)>) {
    script.push((403, "not-begun".to_owned()));
    library_with(upstream, FIRST, "", script);
    assert_eq!(post(cluster, key).await.code(), "outcome-unknown");
}

#[test]
fn later_timeline_is_accepted_only_if_it_holds_the_journal() {
    run(async {
        for setting in [ALWAYS, REQUIRED] {
            let (cluster, upstream) = start(setting).await;
            for (key, database, flags, is_accepted) in [
                ("promoted", SECOND, HAS_JOURNAL, true),
                ("clone", SECOND, "", false),
                ("earlier", "token-7-5-9-00000000", HAS_JOURNAL, false),
                ("dump", "token-8-5-9-00000002", HAS_JOURNAL, false),
            ] {
                stall(&cluster, &upstream, key, vec![(502, String::new())]).await;
                library_with(&upstream, database, flags, vec![(201, "complete".to_owned())]);
                let response = post(&cluster, key).await;
                if is_accepted {
                    assert_eq!(response.status, 201);
                    assert!(last_header(&upstream).contains("; lost"));
                } else {
                    assert_eq!(found(&cluster, key).await["next"]["reason"], "wrong_database");
                }
            }
        }
    });
}

#[test]
fn reports_prove_that_a_call_never_started_only_if_they_cover_every_attempt() {
    run(async {
        let (cluster, upstream) = start(ALWAYS).await;
        let crash = (502, String::new());
        let whole_report = (500, charging("incomplete", 0));
        for (key, script, started) in [
            ("reported", vec![whole_report.clone(), whole_report.clone()], Some("charge")),
            ("crashed-last", vec![whole_report.clone(), crash.clone()], None),
            ("may-be-running", vec![crash.clone(), whole_report.clone()], None),
            ("omitted", vec![(500, charging("incomplete", 1))], None),
            ("no-report", vec![(500, "incomplete".to_owned())], None),
        ] {
            stall(&cluster, &upstream, key, script).await;
            // The handler declines after it has repeated the charge.
            library_with(&upstream, SECOND, HAS_JOURNAL, vec![(402, charging("complete", 0))]);
            let status = post(&cluster, key).await.status;
            assert_eq!(parameter(&last_header(&upstream), "started"), started, "{key}");
            assert_eq!(status, if started.is_some() { 402 } else { 409 }, "{key}");
        }
    });
}
