//! Split session cookies together with encryption, restores, imports, policy changes and forward
//! auth.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use http::Method;
use serde_json::json;

use super::encryption::{ENCRYPTION, write_keys};
use super::passthrough_auth::{operate, passthrough, post};
use crate::configuration::namings::apply;
use crate::gateway::real_servers::Server;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::send;
use crate::support::run;
use crate::support::upstream::Upstream;

const MARKER: &str = "sessionid=chunks-2";
const ALICE: &[(&str, &str)] = &[("cookie", "sessionid=chunks-2; sessionidC1=x; sessionidC2=ann")];
const BOB: &[(&str, &str)] = &[("cookie", "sessionid=chunks-2; sessionidC1=x; sessionidC2=bob")];

async fn encrypted(policy: String, api: SocketAddr) -> Cluster {
    let mut setup = Setup::single(policy, api);
    setup.gateway += ENCRYPTION;
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    cluster
}

async fn assert_only_alice_replays(cluster: &Cluster) {
    assert!(post(cluster.gateway(0), "/orders", ALICE).await.is_replay());
    let refused = post(cluster.gateway(0), "/orders", BOB).await;
    assert_eq!(refused.code(), "key-reused");
    assert_eq!(refused.json()["executed"], "unknown");
}

#[test]
fn pieces_keep_callers_apart_through_encryption_a_restore_and_a_policy_change() {
    run(async {
        let upstream = Upstream::start().await;
        let lost = encrypted(passthrough("stable"), upstream.address).await;
        assert_eq!(post(lost.gateway(0), "/orders", ALICE).await.status, 201);
        assert_only_alice_replays(&lost).await;
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();

        let restored = encrypted(passthrough("stable"), upstream.address).await;
        fs::rename(lost.folder.path().join("backup"), restored.folder.path().join("b")).unwrap();
        restored.cli("cluster restore b --config 1.toml").await.unwrap();
        assert_only_alice_replays(&restored).await;

        apply(&restored, &passthrough("rotating")).await;
        assert_only_alice_replays(&restored).await;
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn import_under_the_shared_marker_is_neither_replayed_nor_run_again() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(passthrough("stable"), upstream.address).start().await;
        let named = json!({ "headers": { "cookie": MARKER } });
        let credential = &operate(&cluster, "credential", &named).await.json()["credential"];
        let import = json!({
            "tenant": "app", "operation": "POST /orders", "key": "k", "credential": credential,
            "response": { "status": 201, "json": "of alice" }, "any_request": true,
        });
        assert_eq!(operate(&cluster, "records/import", &import).await.status, 200);

        let refused = post(cluster.gateway(0), "/orders", BOB).await;
        assert_eq!(refused.code(), "key-reused");
        assert_eq!(refused.json()["executed"], "unknown");
        assert_eq!(upstream.executions("k"), 0);
    });
}

#[test]
fn guest_with_a_split_cookie_does_not_run_again_with_a_whole_one() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = passthrough("mixed") + "[[operation]]\nmatch = 'POST /orders'\ntenant = 'app'";
        let cluster = Setup::single(policy, upstream.address).start().await;
        let gateway = cluster.gateway(0);
        let split = ("cookie", "sessionid.0=x; sessionid.1=ann");
        assert_eq!(post(gateway, "/orders", &[split]).await.status, 201);

        let retry = post(gateway, "/orders", &[("cookie", "sessionid=ann")]).await;
        assert_eq!((&*retry.code(), &retry.json()["executed"]), ("key-reused", &"unknown".into()));
        assert_eq!(upstream.executions("k"), 1);
    });
}

/// The response of an auth endpoint.
fn verdict(status: u16, user: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status} X\r\nx-user: {user}\r\nconnection: close\r\n\r\n").into()
}

async fn with_forward_auth(endpoint: fn(&str) -> Vec<u8>) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let policy = format!(
        "[auth.forward]\nurl = 'http://{}/me'\ntenant = 'app'\ncaller_header = 'X-User'\n\
         from = ['header:Authorization', 'cookie:sessionid', 'cookie:basket']\n",
        Server::start(endpoint).await.address
    );
    (Setup::single(policy, upstream.address).start().await, upstream)
}

#[test]
fn failed_call_with_the_pieces_is_retryable_and_leaves_no_trace() {
    static FAILS: AtomicBool = AtomicBool::new(false);
    run(async {
        let (cluster, upstream) = with_forward_auth(|head| {
            let fails = head.contains("sessionidC1") && FAILS.swap(false, Ordering::Relaxed);
            verdict(if fails { 503 } else { 200 }, "ann")
        })
        .await;
        let headers = [("authorization", "Token ann"), ALICE[0]];
        for is_replay in [false, true] {
            FAILS.store(true, Ordering::Relaxed);
            let keyed = [headers[0], headers[1], ("idempotency-key", "k")];
            let failed = send(cluster.gateway(0), Method::POST, "/orders", &keyed, "").await;
            let failed = failed.unwrap();
            assert_eq!(failed.status, 503, "{failed:?}");
            assert_eq!(failed.json()["retryable"], true);

            let retry = post(cluster.gateway(0), "/orders", &headers).await;
            assert_eq!((retry.status.as_u16(), retry.is_replay()), (201, is_replay));
        }
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn exception_of_older_owin_on_its_marker_is_no_failure() {
    run(async {
        let (cluster, upstream) = with_forward_auth(|head| match head.split_once("sessionidC2=") {
            Some((_, rest)) => verdict(200, &rest[..3]),
            None if head.contains("chunks:2") => verdict(500, ""),
            None => verdict(401, ""),
        })
        .await;
        for (user, is_replay) in [("ann", false), ("bob", false), ("ann", true)] {
            let cookies =
                format!("basket=7; sessionid=chunks:2; sessionidC1=x; sessionidC2={user}");
            let got = post(cluster.gateway(0), "/orders", &[("cookie", &cookies)]).await;
            assert_eq!((got.status.as_u16(), got.is_replay()), (201, is_replay), "{got:?}");
        }
        assert_eq!(upstream.ledger().len(), 2);
    });
}

/// With `customErrors`, ASP.NET redirects after the exception. The basket alone names a guest.
#[test]
fn owin_user_is_not_named_after_a_basket_if_the_marker_is_refused() {
    run(async {
        let (cluster, upstream) = with_forward_auth(|head| match head.contains("chunks:2") {
            true if head.contains("sessionidC2=") => verdict(200, "ann"),
            true => verdict(302, ""),
            false => verdict(200, "guest"),
        })
        .await;
        for (session, is_replay) in [("old", false), ("renewed", true)] {
            let cookies =
                format!("basket=7; sessionid=chunks:2; sessionidC1=x; sessionidC2={session}");
            let got = post(cluster.gateway(0), "/orders", &[("cookie", &cookies)]).await;
            assert_eq!((got.status.as_u16(), got.is_replay()), (201, is_replay), "{got:?}");
        }
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn lasting_error_with_the_pieces_does_not_refuse_a_caller_who_has_a_header() {
    run(async {
        let (cluster, _upstream) =
            with_forward_auth(|head| match head.split_once("sessionidC1=") {
                Some((_, rest)) => verdict(rest[..3].parse().unwrap(), ""),
                None => verdict(200, &head.split_once("Token ").unwrap().1[..3]),
            })
            .await;
        for status in [404, 431, 500, 502] {
            let token = format!("Token {status}");
            let cookies = format!("sessionid=chunks-2; sessionidC1={status}; sessionidC2=x");
            let headers = [("authorization", &*token), ("cookie", &cookies)];
            for is_replay in [false, true] {
                let got = post(cluster.gateway(0), "/orders", &headers).await;
                assert_eq!((got.status.as_u16(), got.is_replay()), (201, is_replay), "{got:?}");
            }
        }
    });
}
