//! Each block of the page does what the page says.

use std::process::Command;

use super::*;
use crate::configuration::namings::apply;
use crate::operations::monitoring::Receiver;
use crate::support::run;

#[test]
fn retry_that_is_signed_anew_does_not_run() {
    run(async {
        let (api, cluster) = start(&first_policy("")).await;
        let signed =
            async |signature| post(&cluster, "/a", "k", &[("authorization", signature)]).await;
        assert_eq!(signed("HMAC time=1, mac=a").await.status, 201);

        let retry = signed("HMAC time=2, mac=b").await.json();
        assert!(retry["cause"] == "other-credential" && retry["executed"] == "unknown", "{retry}");
        assert!(signed("HMAC time=1, mac=a").await.is_replay());
        assert_eq!(api.effects(), 1);
    });
}

#[test]
fn several_members_tell_callers_with_one_id_apart() {
    run(async {
        let (_, cluster) = start(&[taught("[auth.forward]"), "timeout = '30s'"].concat()).await;
        let service = ("authorization", "Bearer service");
        for (caller, receipt) in [(LIVE, 1), (TEST, 2), (service, 3), (REFRESHED, 1), (TEST, 2)] {
            let response = post(&cluster, "/a", "k", &[caller]).await;
            assert_eq!(response.text(), format!("receipt {receipt}"));
        }
    });
}

#[test]
fn credential_in_the_query_or_body_binds_its_key_and_is_kept_nowhere() {
    run(async {
        let api = Api::start().await;
        let collector = Receiver::start("/v1/traces").await;
        let mut cluster = Setup::single(first_policy(taught("/v1/signup")), api.address).prepare();
        let traces = format!("--otlp-endpoint=http://{}", collector.address);
        cluster.start(0, &[&traces, "--access-log", "--log-level=debug"]);
        cluster.ready().await;

        let gateway = cluster.gateway(0);
        let import = async |in_query: &str, in_body: &str| {
            let target = format!("/v1/imports?api_key={in_query}");
            let headers = [("idempotency-key", "k"), ("content-type", "application/json")];
            let body = format!(r#"{{"api_key":"{in_body}"}}"#);
            send(gateway, Method::POST, &target, &headers, body).await.unwrap()
        };
        assert_eq!(import("hunter2", "hunter2").await.status, 201);
        assert!(import("hunter2", "hunter2").await.is_replay());
        for other in [import("guess", "hunter2").await, import("hunter2", "guess").await] {
            assert_eq!(other.code(), "key-reused");
            assert!(!other.text().contains("hunter2"));
        }

        // Shutdown flushes the spans. The folder has the log and the records.
        cluster.stop(0).await;
        let is_on_disk = |text: &str| {
            let mut grep = Command::new("grep");
            grep.args(["-rqaF", text]).arg(cluster.folder.path()).status().unwrap().success()
        };
        assert!(is_on_disk("receipt 1") && !is_on_disk("hunter2"));
        let spans = format!("{:?}", collector.requests());
        assert!(spans.contains("/v1/imports") && !spans.contains("hunter2"), "{spans}");
    });
}

#[test]
fn issued_credential_is_never_replayed() {
    run(async {
        let (api, cluster) = start(&first_policy(taught("/v1/tokens"))).await;
        assert_eq!(post(&cluster, "/v1/tokens", "k", &[LIVE]).await.text(), "receipt 1");
        let retry = post(&cluster, "/v1/tokens", "k", &[LIVE]).await;
        assert_eq!(retry.code(), "response-not-replayable");
        assert_eq!(api.effects(), 1);

        for _ in 0..2 {
            assert!(post(&cluster, "/login", "login", &[]).await.header("set-cookie").is_some());
        }
    });
}

#[test]
fn released_400_lets_a_refreshed_session_run() {
    run(async {
        let (_, cluster) = start(&first_policy(taught("/v1/comments"))).await;
        let stale = post(&cluster, "/v1/comments", "k", &[("authorization", "stale")]).await;
        assert_eq!(stale.text(), "refresh your session");
        assert_eq!(post(&cluster, "/v1/comments", "k", &[REFRESHED]).await.status, 201);
    });
}

#[test]
fn leaving_forward_auth_repeats_no_key_that_the_endpoint_can_find() {
    run(async {
        let (api, cluster) = start(BY_ID).await;
        assert_eq!(post(&cluster, "/a", "by-id", &[LIVE]).await.status, 201);
        let by_members = BY_ID.replace("'json:/id'", "['json:/id', 'json:/livemode']");
        apply(&cluster, &with_admin(&by_members)).await;
        assert_eq!(post(&cluster, "/a", "by-members", &[LIVE]).await.status, 201);

        let report = apply(&cluster, &with_admin(&first_policy(""))).await.to_string();
        assert!(report.contains("cannot find its key, and executes again"), "{report}");
        assert!(report.contains("earlier unknown outcomes still expire"), "{report}");
        for key in ["by-id", "by-members"] {
            assert!(post(&cluster, "/a", key, &[REFRESHED]).await.is_replay(), "{key}");
        }
        assert_eq!(api.effects(), 2);

        assert_eq!(post(&cluster, "/a", "new", &[("authorization", "pay-only")]).await.status, 201);
        assert_eq!(post(&cluster, "/a", "new", &[LIVE]).await.code(), "key-reused");
    });
}
