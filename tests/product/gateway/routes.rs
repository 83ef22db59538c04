//! Route patterns and key fields, through the gateway, the claims API and the published terms.

use ::http::Method;
use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::http::{Order, claims, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

#[test]
fn rest_and_suffix_routes_require_keys_and_survive_a_restore() {
    run(async {
        let upstream = Upstream::start().await;
        let routes = "[[operation]]\nmatch = 'POST /x/{*rest}'\nrequired = true\n\
                      [[operation]]\nmatch = 'POST /y/{id}:cancel'\nrequired = true\n";
        let cluster = Setup::single(policy(&["a"], routes), upstream.address).start().await;
        let authorization = format!("Bearer {}", api_key("a"));
        let headers = [("authorization", authorization.as_str())];
        for (path, status) in [("/x/a/b", 400), ("/y/7:cancel", 400), ("/y/7", 201)] {
            let response =
                send(cluster.gateway(0), Method::POST, path, &headers, "").await.unwrap();
            assert_eq!(response.status, status, "{path}");
        }
        let order = Order::new(&fresh_key()).path("/x/a/b");
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        let restored = Setup::single(admin("ops", "operator"), upstream.address).start().await;
        let backup = cluster.folder.path().join("backup");
        std::fs::rename(backup, restored.folder.path().join("backup")).unwrap();
        restored.cli("cluster restore backup --config 1.toml").await.unwrap();
        until("the key replays", || async { order.post(restored.gateway(0)).await.is_replay() })
            .await;
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn the_claims_api_and_the_terms_agree_with_the_gateway_on_key_fields() {
    run(async {
        let upstream = Upstream::start().await;
        let routes = "[[operation]]\nmatch = 'POST /a'\nkey_from = ['query:id']\nstream = true\n\
                      [[operation]]\nmatch = 'POST /b'\nnatural_key = ['query:id']\n\
                      profile = 'webhook'\nstore.500 = 'unknown'\n";
        let cluster = Setup::single(policy(&["a"], routes), upstream.address).start().await;
        for (path, key) in [("/a", "7"), ("/b", r#"["7"]"#)] {
            let order = Order::new("7").path(&format!("{path}?id=7"));
            assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
            for (key, status) in [(None, 200), (Some(key), 200), (Some(r#"["8"]"#), 400)] {
                let claim = json!({
                    "operation": format!("POST {path}"),
                    "key": key,
                    "attempt": "1",
                    "request": {
                        "method": "POST",
                        "target": order.path,
                        "content_type": "application/json",
                        "body": order.body,
                    },
                });
                let response = claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap();
                assert_eq!(response.status, status, "{claim}: {}", response.text());
            }
        }
        let terms = send(cluster.api(0), Method::GET, "/.well-known/idempotency", &[], "").await;
        let operations = &terms.unwrap().json()["operations"];
        assert_eq!(operations[0]["header"]["key_from"], json!(["query:id"]));
        assert_eq!(operations[0]["stream"], true);
        assert_eq!(operations[1]["header"]["natural_key"], json!(["query:id"]));
        assert_eq!(operations[1]["profile"], "webhook");
    });
}

#[test]
fn exempt_route_ignores_keys_at_every_entry_point() {
    run(async {
        let upstream = Upstream::start().await;
        let files = admin("ops", "operator") + "[[operation]]\nmatch = 'POST /files/{*rest}'\n";
        let cluster = Setup::single(policy(&["a"], &files), upstream.address).start().await;
        let exempting = |route: &str, more: &str| {
            policy(
                &["a"],
                &format!("{files}[[operation]]\nmatch = 'POST {route}'\nprotect = false\n{more}"),
            )
        };
        let (gateway, earlier) = (cluster.gateway(0), Order::new("earlier").path("/files/1"));
        for order in [&earlier, &Order::new("unlisted")] {
            assert_eq!(order.post(gateway).await.status, 201);
        }
        let refused = cluster.apply(0, &exempting("/orders", ""), false).await.text();
        assert!(refused.contains("abandon") && refused.contains("POST /orders"), "{refused}");
        let refused = cluster.apply(0, &exempting("/files/{id}", "money = true"), false).await;
        assert!(refused.text().contains("has no effect"), "{refused:?}");
        let applied = cluster.apply(0, &exempting("/files/{id}", ""), false).await;
        assert_eq!(applied.status, 200, "{applied:?}");
        let terms = || send(gateway, Method::GET, "/.well-known/idempotency", &[], "");
        until("the terms list the route", async || {
            terms().await.unwrap().json()["not_honoured"]["operations"]
                == json!(["POST /files/{id}"])
        })
        .await;

        assert!(earlier.post(gateway).await.is_replay());
        for part in ["first", "second"] {
            let response = Order::new("upload").path("/files/1").body(part).post(gateway).await;
            assert_eq!(response.status, 201);
            assert_eq!(response.header("idempotency-status"), Some("ignored"));
        }
        let request = json!({ "attempt": "1", "method": "POST", "target": "/files/1", "caller": "u",
            "headers": [["idempotency-key", "upload"]], "body_base64": "" });
        let decision = claims(cluster.api(0), "a", "/v1/claims/http", &request).await.unwrap();
        assert_eq!(decision.json()["state"], "pass", "{decision:?}");
        for operation in ["POST /files/{id}", "POST /files/1"] {
            let claim = json!({ "operation": operation, "key": "k", "attempt": "1", "payload": 1 });
            let response = claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap();
            assert_eq!(response.status, 400, "{response:?}");
        }
    });
}

#[test]
fn upload_recipe_gives_each_parallel_part_its_own_upload() {
    run(async {
        let page = include_str!("../../../docs/operations/policy.md");
        let section = page.split("## Exempt a route").nth(1).unwrap();
        let recipe = section.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], recipe), upstream.address).start().await;
        let authorization = format!("Bearer {}", api_key("a"));
        let headers = [
            ("authorization", authorization.as_str()),
            ("idempotency-key", "upload-1"),
            ("upload-concat", "partial"),
        ];
        for (method, path) in [
            (Method::POST, "/files"),
            (Method::POST, "/files/"),
            (Method::PATCH, "/files/1"),
            (Method::POST, "/files/1"),
        ] {
            for _part in 0..2 {
                let response = send(cluster.gateway(0), method.clone(), path, &headers, "");
                let response = response.await.unwrap();
                assert_eq!(response.header("idempotency-status"), Some("ignored"), "{path}");
            }
        }
    });
}
