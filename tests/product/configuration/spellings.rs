//! Every spelling of a path, and every alias of a route, is the same request.

mod catch_alls;
mod routers;
mod upgrade;

use ::http::Method;
use serde_json::{Value, json};

use crate::configuration::namings::{apply, call, get, start, with};
use crate::support::cluster::Cluster;
use crate::support::http::{HttpResponse, Order, send};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

fn listing(operations: &[&str]) -> String {
    let tables = operations.iter().map(|it| format!("[[operation]]\n{}\n", it.replace("; ", "\n")));
    with(&String::from_iter(tables))
}

async fn post(cluster: &Cluster, key: &str, path: &str) -> HttpResponse {
    Order::new(key).path(path).body("{}").post(cluster.gateway(0)).await
}

/// Sends a request without a credential.
async fn deliver(cluster: &Cluster, path: &str, header: (&str, &str)) -> HttpResponse {
    send(cluster.gateway(0), Method::POST, path, &[header], "").await.unwrap()
}

/// Claims a request as middleware under the path `root` does.
async fn claim(cluster: &Cluster, key: &str, root: &str, path: &str) -> Value {
    let claim = json!({
        "caller": "u", "attempt": fresh_key(), "method": "POST", "target": format!("{root}{path}"),
        "headers": [["idempotency-key", key]], "body_base64": "",
    });
    let query = format!("/http?path={}", path.replace('%', "%25"));
    call(cluster, if root.is_empty() { "/http" } else { &query }, &claim).await.json()
}

async fn complete(cluster: &Cluster, grant: &Value, status: u16) {
    let response = json!({ "status": status, "headers": [], "body_base64": "" });
    let completion = json!({ "handle": grant["handle"], "response": response });
    assert_eq!(call(cluster, "/http/complete", &completion).await.status, 200, "{grant}");
}

/// Checks that the gateway, a worker and an admin all find the completed record at `path`.
async fn assert_found(cluster: &Cluster, key: &str, path: &str) {
    let retry = post(cluster, key, path).await;
    assert!(retry.is_replay(), "{key} at {path}: {retry:?}");
    let operation = format!("POST {path}");
    let request = json!({
        "method": "POST", "target": path, "content_type": "application/json", "body": "{}",
    });
    let claim = json!({ "operation": operation, "key": key, "attempt": "1", "request": request });
    let claimed = call(cluster, "", &claim).await;
    assert_eq!(claimed.status, 200, "{key} at {path}: {claimed:?}");
    let pairs = [("tenant", "a"), ("operation", &operation), ("key", key)];
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let record = get(cluster, &format!("/v1/admin/record?{query}")).await;
    assert_eq!(record.status, 200, "{key} at {path}: {record:?}");
}

#[test]
fn retry_is_replayed_under_any_spelling_at_every_entry_point() {
    run(async {
        let upstream = Upstream::start().await;
        let listed = ["/pay/a@B", "/pay/a%40B/", "//PAY//a@B", "/%70ay/./a@%42", "/v1/Old/a@B/"];
        let unlisted = ["/users/jos%C3%A9", "/users/jos%c3%a9/", "/users/%6Aos%C3%A9"];
        for scope in ["route", "account"] {
            let pay = "match = 'POST /pay/{id}'; aliases = ['POST /v1/old/{id}']";
            let policy = listing(&[pay]) + &format!("[defaults]\nscope = '{scope}'");
            let cluster = start(1, &policy, &upstream).await;
            for paths in [&listed[..], &unlisted] {
                for first in paths {
                    let keys = [fresh_key(), fresh_key()];
                    assert_eq!(post(&cluster, &keys[0], first).await.status, 201);
                    for (key, root) in keys.iter().zip(["", "/api"]) {
                        complete(&cluster, &claim(&cluster, key, root, first).await, 202).await;
                        for path in paths {
                            let retry = claim(&cluster, key, root, path).await;
                            assert_eq!(retry["response"]["status"], 202, "{first} {root}{path}");
                            assert_found(&cluster, &keys[0], path).await;
                        }
                    }
                }
            }
            assert_eq!(post(&cluster, "k", "/pay/A").await.status, 201);
            assert_eq!(post(&cluster, "k", "/pay/a").await.code(), "key-reused");
        }
    });
}

#[test]
fn spelling_has_the_protection_of_its_route_and_none_of_its_leniency() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = listing(&[
            "match = 'POST /required'; required = true",
            "match = 'POST /exempt'; protect = false",
            "match = 'POST /observed'; mode = 'shadow'",
            "match = 'POST /guests'; tenant = 'a'",
            "match = 'POST /hooks/{shop}'; profile = 'webhook'; tenant = 'a'; \
             store.500 = 'unknown'; natural_key = ['query:event', 'path:shop']",
        ]);
        let cluster = start(1, &policy, &upstream).await;
        let keyless =
            deliver(&cluster, "/Required/", ("authorization", "Bearer secret of a")).await;
        assert_eq!(keyless.code(), "key-missing");
        for path in ["/exempt/", "/observed/", "/guests/"] {
            assert_eq!(
                deliver(&cluster, path, ("idempotency-key", "k")).await.status,
                401,
                "{path}"
            );
            assert_eq!(post(&cluster, "k", path).await.status, 201, "{path}");
            assert!(post(&cluster, "k", path).await.is_replay(), "{path}");
        }
        assert!(post(&cluster, "k", "/guests").await.is_replay());
        for (path, is_replay) in [("//hooks/s/", false), ("/Hooks/s", true), ("//hooks/S", false)] {
            let response = deliver(&cluster, &format!("{path}?event=1"), ("accept", "*/*")).await;
            assert_eq!(
                (response.status.as_u16(), response.is_replay()),
                (201, is_replay),
                "{path}"
            );
        }
    });
}

#[test]
fn retry_is_replayed_after_its_route_changes() {
    run(async {
        let upstream = Upstream::start().await;
        let (old, new) = ("match = 'POST /v1/{id}'", "match = 'POST /api/v2/{id}'");
        let named = |route| format!("{route}; name = 'pay'; natural_key = ['query:k', 'path:id']");
        let aliased = format!("{new}; aliases = ['POST /v1/{{id}}']");
        let cluster = start(1, &listing(&[old]), &upstream).await;
        let warned = apply(&cluster, &listing(&[new])).await.to_string();
        assert!(warned.contains("route-moved"), "{warned}");
        for (before, first, after, retry) in [
            (listing(&[&named(old)]), "/v1/7", listing(&[&named(new)]), "/api/v2/7/"),
            (listing(&[old]), "/v1/7/", listing(&[&aliased]), "/api/v2/7"),
            (listing(&[&aliased]), "/v1/7", listing(&[new]), "/v1/7"),
            (listing(&[old]), "/V1/7", listing(&[old, "match = 'POST /{*any}'"]), "/V1/7"),
            (listing(&[]), "/v1/7/", listing(&[old]), "/V1/7"),
        ] {
            let key = fresh_key();
            apply(&cluster, &before).await;
            assert_eq!(post(&cluster, &key, &format!("{first}?k={key}")).await.status, 201);
            assert!(!apply(&cluster, &after).await.to_string().contains("route-moved"), "{after}");
            let response = post(&cluster, &key, &format!("{retry}?k={key}")).await;
            assert!(response.is_replay(), "{after}{response:?}");
        }
    });
}
