//! A stored policy with `on_unknown = "resume"` and no `journal`. Its handler's steps are not
//! recorded, so any retry would repeat them.

use serde_json::json;

use super::claims::{ANONYMOUS, call, claim_http, complete_http, response};
use super::required::{ALWAYS, post};
use super::*;

async fn start_without_journal(settings: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let rules = rules(settings).replace(ALWAYS, "");
    (Setup::single(rules, upstream.address).start().await, upstream)
}

#[test]
fn nothing_resumes_and_no_response_releases_a_key() {
    run(async {
        let (cluster, upstream) = start_without_journal("").await;
        cluster.logged(0, "resume-without-journal").await;
        for (key, responses) in [
            ("401", &[(401, "")]),
            ("429", &[(429, "")]),
            ("502", &[(502, "")]),
            ("503", &[(503, "")]),
        ] {
            script(&upstream, responses);
            post(&cluster, key).await;
            assert_eq!(post(&cluster, key).await.code(), "outcome-indeterminate", "{key}");
            assert_eq!(upstream.executions(key), 1);
        }

        script(&upstream, &[(201, "")]);
        assert_eq!(post(&cluster, "paid").await.status, 201);
        assert!(post(&cluster, "paid").await.is_replay());
        assert!(upstream.ledger().iter().all(|it| !it.headers.contains_key(JOURNAL)));
    });
}

#[test]
fn neither_a_worker_nor_middleware_releases_a_key() {
    run(async {
        let (cluster, _) = start_without_journal(ANONYMOUS).await;
        let named = json!({ "operation": "orders", "key": "job" });
        let claim = json!({ "attempt": "1", "payload": 1 });
        let grant = call(&cluster, "", named.clone(), claim).await;
        let held = json!({ "fence": grant["fence"], "token": grant["token"] });
        assert_eq!(call(&cluster, "/release", named, held).await["state"], "indeterminate");

        let handle = json!({ "handle": claim_http(&cluster, "unsent", &[]).await["handle"] });
        call(&cluster, "/http/release", handle, json!({})).await;
        let grant = claim_http(&cluster, "limited", &[]).await;
        complete_http(&cluster, &grant, response(429, None)).await;
        for key in ["unsent", "limited"] {
            assert_eq!(claim_http(&cluster, key, &[]).await["response"]["status"], 409, "{key}");
        }
    });
}

#[test]
fn policy_is_accepted_again_only_with_a_journal() {
    run(async {
        let (cluster, upstream) = start_without_journal("").await;
        let edited = rules("lease = '5s'\n");
        let refused = cluster.apply(0, &edited.replace(ALWAYS, ""), false).await;
        assert!(refused.text().contains("resume-without-journal"), "{refused:?}");

        crate::configuration::namings::apply(&cluster, &edited).await;
        script(&upstream, &[(502, ""), (201, "complete")]);
        assert_eq!(post(&cluster, "k").await.status, 201);
    });
}
