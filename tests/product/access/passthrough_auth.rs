//! Passthrough credentials in a real cluster: the digest key, quotas and operator access.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::admin;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const ALICE: &[(&str, &str)] = &[("authorization", "Bearer secret-of-alice")];
const BOB: &[(&str, &str)] = &[("authorization", "Bearer secret-of-bob")];
const OPS: &[(&str, &str)] = &[("authorization", "Bearer ops")];

pub(crate) fn passthrough(credentials: &str) -> String {
    format!(
        "[auth.passthrough]\ntenant = 'app'\ncredentials = '{credentials}'\n\
         from = ['header:Authorization', 'cookie:sessionid']\n{}",
        admin("ops", "operator")
    )
}

/// Posts with the key "k", and retries on 503.
pub(crate) async fn post(
    gateway: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
) -> HttpResponse {
    let (headers, begin) = ([&[("idempotency-key", "k")], headers].concat(), Instant::now());
    loop {
        let response = send(gateway, Method::POST, path, &headers, "").await.unwrap();
        if response.status != 503 || begin.elapsed() > Duration::from_secs(30) {
            return response;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(super) async fn operate(cluster: &Cluster, path: &str, body: &Value) -> HttpResponse {
    let path = format!("/v1/admin/{path}");
    send(cluster.api(0), Method::POST, &path, OPS, body.to_string()).await.unwrap()
}

fn replace_secret(cluster: &Cluster) {
    let secret = format!("another secret: {:032x}", rand::random::<u128>());
    fs::write(cluster.folder.path().join("cluster.secret"), secret).unwrap();
}

#[test]
fn gateways_that_race_to_create_the_digest_key_agree_on_it() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(passthrough("stable"), upstream.address).start().await;
        let order = |node| post(cluster.gateway(node), "/orders", ALICE);
        tokio::join!(order(0), order(1), order(2));
        for node in 0..3 {
            until("the key replays", || async { order(node).await.is_replay() }).await;
        }
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn passthrough_keys_survive_a_new_secret_a_restore_and_a_recovery() {
    run(async {
        let upstream = Upstream::start().await;
        let setup = || Setup::single(passthrough("stable"), upstream.address);
        let mut lost = setup().start().await;
        assert_eq!(post(lost.gateway(0), "/orders", ALICE).await.status, 201);
        lost.stop(0).await;
        replace_secret(&lost);
        lost.start(0, &[]);
        lost.ready().await;
        assert!(post(lost.gateway(0), "/orders", ALICE).await.is_replay());
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();
        lost.stop(0).await;
        let mut grep = Command::new("grep");
        grep.args(["-rq", "secret-of-alice"]).arg(lost.folder.path());
        assert_eq!(grep.status().unwrap().code(), Some(1), "the credential is on disk");
        lost.cli("cluster recover recovered --config 1.toml").await.unwrap();

        for source in ["backup", "recovered"] {
            let restored = setup().start().await;
            // Makes the new cluster create a key of its own, which the restore must replace.
            let named = json!({ "headers": { "authorization": "x" } });
            assert_eq!(operate(&restored, "credential", &named).await.status, 200);
            fs::rename(lost.folder.path().join(source), restored.folder.path().join("b")).unwrap();
            restored.cli("cluster restore b --config 1.toml").await.unwrap();
            assert!(post(restored.gateway(0), "/orders", ALICE).await.is_replay(), "{source}");
            assert!(!post(restored.gateway(0), "/orders", BOB).await.is_replay(), "{source}");
        }
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn operators_find_resolve_and_import_passthrough_records() {
    run(async {
        for (mode, other_mode) in [("stable", "rotating"), ("rotating", "stable")] {
            let upstream = Upstream::start().await;
            let cluster = Setup::single(passthrough(mode), upstream.address).start().await;
            let (gateway, lost) = (cluster.gateway(0), "/orders?drop=after");
            until("the key is indeterminate", || async {
                post(gateway, lost, ALICE).await.code() == "outcome-indeterminate"
            })
            .await;
            let headers = json!({ "headers": { "Authorization": ALICE[0].1 } });
            let credential = &operate(&cluster, "credential", &headers).await.json()["credential"];
            let query = format!(
                "/v1/admin/record?tenant=app&operation=POST+/orders&key=k&credential={}",
                credential.as_str().unwrap()
            );
            let found = send(cluster.api(0), Method::GET, &query, OPS, "").await.unwrap().json();
            let response = json!({ "status": 201, "json": "of alice" });
            let resolution = json!({
                "record": found["record"], "fence": found["fence"], "verdict": "completed",
                "response": response, "reason": "confirmed",
            });
            let mut import = json!({
                "tenant": "app", "operation": "POST /old", "key": "k", "response": response,
                "request": { "method": "POST", "target": "/old" },
            });
            let unreachable = operate(&cluster, "records/import", &import).await.text();
            assert!(unreachable.contains("isolates keys"), "{unreachable}");
            assert!(unreachable.contains("/v1/admin/credential"), "{unreachable}");
            import["credential"] = credential.clone();
            for (call, body, path) in [("resolve", resolution, lost), ("import", import, "/old")] {
                let done = operate(&cluster, &format!("records/{call}"), &body).await;
                assert_eq!(done.status, 200, "{done:?}");
                assert_eq!(post(gateway, path, ALICE).await.json(), "of alice");
                assert!(!post(gateway, path, BOB).await.is_replay());
            }
            let import = json!({
                "tenant": "app", "operation": "POST /any", "key": "k", "response": response,
                "credential": credential, "any_request": true,
            });
            let imported = operate(&cluster, "records/import", &import).await;
            assert_eq!(imported.status, if mode == "stable" { 200 } else { 400 }, "{imported:?}");
            assert!(!post(gateway, "/any", BOB).await.is_replay());
            let renamed = cluster.apply(0, &passthrough(other_mode), false).await;
            assert_eq!(renamed.json()["renames"], true, "{renamed:?}");
            assert_eq!(post(gateway, "/old", ALICE).await.json(), "of alice");
            assert_ne!(post(gateway, "/old", BOB).await.json(), "of alice");
        }
    });
}

#[test]
fn unverified_credentials_are_bounded_by_the_quota_and_kept_from_the_apis() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = passthrough("stable") + "[[tenant]]\nname = 'app'\nquota = { keys = 1 }\n";
        let cluster = Setup::single(policy, upstream.address).start().await;
        assert_eq!(post(cluster.gateway(0), "/orders?status=403", BOB).await.status, 403);
        until("the released key frees its quota", || async {
            post(cluster.gateway(0), "/orders", ALICE).await.status == 201
        })
        .await;
        assert_eq!(post(cluster.gateway(0), "/orders", BOB).await.code(), "quota-exceeded");
        for path in ["/v1/claims", "/v1/claims/complete", "/v1/admin/credential"] {
            assert_eq!(post(cluster.api(0), path, ALICE).await.code(), "unauthenticated");
        }
    });
}

#[test]
fn records_get_needs_a_credential_only_if_several_callers_used_the_key() {
    run(async {
        let upstream = Upstream::start().await;
        let policy =
            passthrough("stable") + "[[operation]]\nname = 'pay'\nmatch = 'POST /orders'\n";
        let cluster = Setup::single(policy, upstream.address).start().await;
        let get = || {
            crate::records::record_details::records(
                &cluster,
                "get --tenant app --operation pay --key k",
            )
        };
        assert!(get().await.unwrap_err().contains("there is no record"));
        assert_eq!(post(cluster.gateway(0), "/orders", ALICE).await.status, 201);
        assert!(get().await.unwrap().contains("\"credential\": \"passthrough:"));
        assert_eq!(post(cluster.gateway(0), "/orders", BOB).await.status, 201);
        assert!(get().await.unwrap_err().contains("several callers used this key"));
    });
}
