//! An import is stored where its request will find it, or is rejected.

use http::Method;
use serde_json::{Value, json};

use super::{apply, call, listed, start, with};
use crate::support::cluster::Cluster;
use crate::support::http::{HttpResponse, Order, send};
use crate::support::run;
use crate::support::upstream::Upstream;

const ROTATING: &str = "[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\n";

/// Calls the admin API.
pub(super) async fn post(cluster: &Cluster, path: &str, body: &Value) -> HttpResponse {
    let (path, headers) = (format!("/v1/admin/{path}"), [("authorization", "Bearer ops")]);
    send(cluster.api(0), Method::POST, &path, &headers, body.to_string()).await.unwrap()
}

/// Imports the key `k` of `POST /orders`, with these further members.
async fn import(cluster: &Cluster, members: Value) -> HttpResponse {
    let mut body = json!({
        "tenant": "a", "operation": "POST /orders", "key": "k",
        "response": { "status": 201, "json": "imported" },
    });
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    post(cluster, "records/import", &body).await
}

fn request(method: &str) -> Value {
    let body = Order::new("k").body;
    json!({
        "method": method, "target": "/orders", "content_type": "application/json", "body": body,
    })
}

#[test]
fn import_without_a_request_is_not_replayed_to_unverified_callers() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        assert_eq!(import(&cluster, json!({ "any_request": true })).await.status, 200);
        apply(&cluster, &with(ROTATING)).await;
        let invented = Order::new("k").tenant("invented").post(cluster.gateway(0)).await;
        assert_eq!(invented.code(), "key-reused", "{invented:?}");
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.json(), "imported");
        assert!(upstream.ledger().is_empty());
    });
}

#[test]
fn unreachable_import_is_rejected() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(ROTATING), &upstream).await;
        for (members, reason) in [
            (json!({ "request": request("POST") }), "is required"),
            (json!({ "request": request("post"), "credential": "web" }), "in capitals"),
        ] {
            let rejected = import(&cluster, members).await;
            assert!(rejected.status == 400 && rejected.text().contains(reason), "{rejected:?}");
        }
        let members = json!({ "request": request("POST"), "credential": "web" });
        assert_eq!(import(&cluster, members).await.status, 200);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.json(), "imported");
    });
}

#[test]
fn middleware_key_is_imported_for_its_caller() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with("").replace("\"gateway\", ", ""), &upstream).await;
        let request = json!({ "method": "POST", "target": "/orders" });
        assert_eq!(import(&cluster, json!({ "request": request })).await.status, 400);
        let members = json!({ "request": request, "credential": "caller:alice" });
        assert_eq!(import(&cluster, members).await.status, 200);
        for (caller, status) in [("alice", 200), ("bob", 201)] {
            let claim = json!({
                "caller": caller, "attempt": "1", "method": "POST", "target": "/orders",
                "headers": [["idempotency-key", "k"]], "body_base64": "",
            });
            assert_eq!(call(&cluster, "/http", &claim).await.status, status, "{caller}");
        }
    });
}

#[test]
fn import_does_not_hide_a_former_record() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        let first = Order::new("k").post(cluster.gateway(0)).await;
        apply(&cluster, &listed("orders", "")).await;
        let conflict = import(&cluster, json!({ "request": request("POST") })).await;
        assert_eq!(conflict.status, 409);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.body, first.body);
    });
}

#[test]
fn import_in_shadow_mode_is_replayed_once_its_route_is_enforced() {
    let (shadow, unlisted) = ("mode = 'shadow'", with("[defaults]\nmode = 'shadow'\n"));
    for (before, after) in [
        (unlisted, listed("orders", "")),
        (listed("orders", shadow), listed("orders", "isolate = 'credential'")),
        (listed("orders", shadow), listed("orders", "headers = ['X-Key']")),
    ] {
        run(async {
            let upstream = Upstream::start().await;
            let cluster = start(1, &before, &upstream).await;
            assert_eq!(import(&cluster, json!({ "request": request("POST") })).await.status, 200);
            apply(&cluster, &after).await;
            assert_eq!(
                Order::new("k").post(cluster.gateway(0)).await.json(),
                "imported",
                "{after}"
            );
        });
    }
}

#[test]
fn import_of_a_decoded_path_is_replayed_to_its_encoded_forms() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        let mut request = request("POST");
        request["target"] = "/users/josé@a.test?to=é".into();
        let members = json!({ "operation": "POST /users/josé@a.test", "request": request });
        for _ in 0..2 {
            assert_eq!(import(&cluster, members.clone()).await.status, 200);
        }
        for path in ["/users/jos%C3%A9@a.test?to=%C3%A9", "/users/jos%C3%A9%40a.test?to=%C3%A9"] {
            let retry = Order::new("k").path(path).post(cluster.gateway(0)).await;
            assert_eq!(retry.json(), "imported", "{path}");
        }
    });
}

#[test]
fn spellings_of_a_path_do_not_conflict_when_operations_share_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with("[defaults]\nscope = 'account'\n"), &upstream).await;
        let members = json!({ "operation": "POST /jobs:run", "any_request": true });
        assert_eq!(import(&cluster, members).await.status, 200);
        let retry = Order::new("k").path("/jobs:run").post(cluster.gateway(0)).await;
        assert_eq!(retry.json(), "imported");
    });
}

#[test]
fn import_is_replayed_whichever_library_encoded_its_path() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        for (stored, sent) in [
            ("/A/éA", "/A/%c3%a9A"),
            ("/b/%C3%A9", "/b/%c3%a9"),
            ("/c/a%2fb", "/c/a%2Fb"),
            ("/d/o'neil@a.test", "/d/o%27neil%40a.test"),
            ("/e/é|1", "/e/%C3%A9|1"),
            ("/f/50%", "/f/50%25"),
            ("/@me/a@b.test:cancel", "/@me/a%40b.test:cancel"),
            ("/g/(1,2,3)", "/g/(1%2c2%2c3)"),
        ] {
            let mut request = request("POST");
            request["target"] = stored.into();
            let members = json!({ "operation": format!("POST {stored}"), "request": request });
            assert_eq!(import(&cluster, members).await.status, 200, "{stored}");
            let retry = Order::new("k").path(sent).post(cluster.gateway(0)).await;
            assert_eq!(retry.json(), "imported", "{sent}");
        }
    });
}

#[test]
fn import_with_a_value_that_no_request_gives_is_rejected() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = listed("orders", "scope_by = ['host', 'header:X-Shop']")
            + "[[operation]]\nname = 'pay'\nmatch = 'POST /pay/{id}'\nnatural_key = ['path:id']\n";
        let cluster = start(1, &policy, &upstream).await;
        let sent = |headers| json!({ "method": "POST", "target": "/orders", "headers": headers });
        let other_key = json!([["host", "a.test"], ["idempotency-key", "other"]]);
        let quoted = json!({ "method": "POST", "target": "/orders?q=\"", "headers": [] });
        for (members, reason) in [
            (json!({ "sub_account": ["A.test", ""] }), "a.test"),
            (json!({ "sub_account": ["a.test:443", ""] }), "import that value"),
            (json!({ "sub_account": ["a.test.", ""] }), "import that value"),
            (json!({ "sub_account": ["a.test", " 7"] }), "import that value"),
            (json!({ "sub_account": ["a.test", "é"] }), "cannot have"),
            (json!({ "sub_account": ["a.test/", ""] }), "cannot have"),
            (json!({ "sub_account": ["https://a.test", ""] }), "cannot have"),
            (json!({ "sub_account": ["é.test", ""] }), "cannot have"),
            (json!({ "operation": "POST /users/{id}" }), "list it first"),
            (json!({ "sub_account": ["a.test", ""], "key": "\"k\"" }), "quotes or spaces"),
            (json!({ "request": sent(json!([])) }), "the header host"),
            (json!({ "request": sent(other_key) }), "does not match"),
            (json!({ "request": quoted }), "percent-encode"),
            (json!({ "operation": "POST /<a>" }), "percent-encode"),
            (json!({ "operation": "POST /a?b=1" }), "must not have a query"),
            (json!({ "operation": "pay", "key": "[7]" }), "must be a string"),
            (json!({ "operation": "pay", "key": "[\"jos%C3%A9\"]" }), "josé"),
        ] {
            let rejected = import(&cluster, members).await;
            assert!(rejected.status == 400 && rejected.text().contains(reason), "{rejected:?}");
        }
        let request = json!({ "method": "POST", "target": "/é" });
        let raw = json!({ "operation": "POST /é", "credential": "caller:a", "request": request });
        assert_eq!(import(&cluster, raw).await.status, 200);
        let host = cluster.gateway(0).ip().to_string();
        let members = json!({ "sub_account": [host, ""], "any_request": true });
        assert_eq!(import(&cluster, members).await.status, 200);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.json(), "imported");
    });
}
