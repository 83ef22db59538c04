//! What the error says about a request that does not match the first one of its key.

use http::Method;
use serde_json::json;

use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, claims, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

/// The comparisons are stored with the request's details, so the node encrypts them.
async fn start(rest: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let policy = policy(&["a"], &(admin("ops", "operator") + rest));
    let setup = Setup { gateway: ENCRYPTION.into(), ..Setup::single(policy, upstream.address) };
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["11"]);
    cluster.start(0, &["--access-log"]);
    cluster.ready().await;

    let active = format!("feature version {}\n", cluster::features::SUPPORTED);
    let command = format!("cluster status --api {}", cluster.api(0));
    let status = async || cluster.cli(&command).await.unwrap();
    until("every feature is active", async || status().await.contains(&active)).await;
    (cluster, upstream)
}

/// The request is its target, its media type and its body.
async fn post(cluster: &Cluster, key: &str, request: [&str; 3]) -> HttpResponse {
    let [target, media_type, body] = request;
    let authorization = format!("Bearer {}", api_key("a"));
    let headers = [
        ("authorization", &*authorization),
        ("content-type", media_type),
        ("idempotency-key", key),
    ];
    send(cluster.gateway(0), Method::POST, target, &headers, body.to_owned()).await.unwrap()
}

#[test]
fn mismatch_names_the_parts_that_differ_but_not_their_values() {
    run(async {
        let rest = "[[operation]]\nmatch = 'POST /o/{id}'\nfingerprint.ignore = ['query:trace']\n";
        let (cluster, _upstream) = start(rest).await;

        for (first, second, parts) in [
            (["/o/1?a=1", JSON, "{}"], ["/o/1?a=secret", JSON, "{}"], json!(["query"])),
            (["/o/1", FORM, "a=1"], ["/o/1", FORM, "a=secret"], json!(["form"])),
            (["/o/1?a=1,2", FORM, "a=1"], ["/o/1?trace=1&a=1%2C2", FORM, "a=2"], json!(["form"])),
            (["/o/1", JSON, "{}"], ["/o/1", "text/plain", "{}"], json!(["media_type"])),
            (["/o/1", JSON, "[1]"], ["/o/1?a", JSON, "[2]"], json!(["query", "body"])),
            (["/o/1", JSON, "{}"], ["/o/2", JSON, "{}"], json!(["path"])),
        ] {
            let key = fresh_key();
            assert_eq!(post(&cluster, &key, first).await.status, 201);
            let refused = post(&cluster, &key, second).await;
            assert_eq!(refused.json()["differs_in"], parts, "{second:?}: {refused:?}");
            assert!(!refused.text().contains("secret"));
            cluster.logged(0, refused.json()["instance"].as_str().unwrap()).await;
        }
    });
}

#[test]
fn worker_learns_the_other_operation_and_its_error_is_shown_as_one() {
    run(async {
        let (cluster, _upstream) = start("[defaults]\nscope = 'account'\n").await;
        let claim = async |operation: &str| {
            let body =
                json!({ "operation": operation, "key": "order-1", "attempt": "1", "payload": {} });
            claims(cluster.api(0), "a", "/v1/claims", &body).await.unwrap()
        };

        let grant = claim("mail").await.json();
        let refused = claim("ship").await;
        assert_eq!(refused.code(), "operation-mismatch");
        assert_eq!(refused.json()["other_operation"], "mail");
        assert!(refused.json()["detail"].as_str().unwrap().contains("scope = \"route\""));

        let headers = [["content-type", "application/vnd.oncegate.error+json-seq"]];
        let completion = json!({
            "operation": "mail", "key": "order-1", "fence": grant["fence"], "token": grant["token"],
            "response": { "status": 200, "headers": headers, "body_base64": "e30=" },
        });
        let completed = claims(cluster.api(0), "a", "/v1/claims/complete", &completion).await;
        assert_eq!(completed.unwrap().status, 200);
        let shown =
            cluster.cli(&format!("records show order-1 --api {}", cluster.api(0))).await.unwrap();
        assert!(shown.contains("error: the work failed") && !shown.contains("\nstatus"), "{shown}");
    });
}
