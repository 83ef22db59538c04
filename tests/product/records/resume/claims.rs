//! Workers and middleware resume on the next retry.

use serde_json::json;

use super::*;
use crate::support::fresh_key;
use crate::support::http::claims;
use crate::support::upstream::with_pin;

/// Lets middleware claim without a caller, and so share records with the gateway.
pub(super) const ANONYMOUS: &str = "tenant = 'a'";

/// Calls the claims API like a library whose journal is in the database `a`, unless `more` has
/// another `journal_database`.
pub(super) async fn call(cluster: &Cluster, path: &str, mut body: Value, more: Value) -> Value {
    if matches!(path, "" | "/http") {
        body["journal_database"] = "a".into();
    }
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    if let Some(marker) = body["journal"].as_str() {
        body["journal"] = with_pin(marker, "a").into();
    }
    claims(cluster.api(0), "a", &format!("/v1/claims{path}"), &body).await.unwrap().json()
}

/// Claims `key` as middleware that has received these further headers.
pub(super) async fn claim_http(cluster: &Cluster, key: &str, headers: &[(&str, &str)]) -> Value {
    let headers =
        [headers, &[("idempotency-key", key), ("content-type", "application/json")]].concat();
    let request = json!({ "method": "POST", "target": "/orders", "body_base64": "e30=" });
    call(cluster, "/http", request, json!({ "attempt": fresh_key(), "headers": headers })).await
}

pub(super) async fn complete_http(cluster: &Cluster, grant: &Value, fields: Value) -> Value {
    call(cluster, "/http/complete", json!({ "handle": grant["handle"] }), fields).await
}

pub(super) fn response(status: u16, marker: Option<&str>) -> Value {
    let headers = Vec::from_iter(marker.map(|it| (JOURNAL, with_pin(it, "a"))));
    json!({ "response": { "status": status, "headers": headers, "body_base64": "" } })
}

pub(super) fn marker(message: &Value) -> Option<&str> {
    message["headers"].as_array().unwrap().iter().find(|it| it[0] == JOURNAL)?[1].as_str()
}

#[test]
fn worker_resumes_with_the_same_journal_until_it_is_complete_or_blocked() {
    run(async {
        let (cluster, _) = start("").await;
        let named = |key| json!({ "operation": "orders", "key": key });
        let claim = async |key| {
            call(&cluster, "", named(key), json!({ "attempt": fresh_key(), "payload": 1 })).await
        };
        let attempt = async |key, path, mut fields: Value| {
            let grant = claim(key).await;
            (fields["fence"], fields["token"]) = (grant["fence"].clone(), grant["token"].clone());
            let ended = call(&cluster, path, named(key), fields).await;
            let result = ended.get("state").unwrap_or(&ended["code"]).clone();
            (identity(grant["journal"].as_str().unwrap()), result)
        };
        let error = [("content-type", "application/vnd.oncegate.error+json-seq")];
        let error = json!({ "response": { "status": 200, "headers": error } });
        let (journal, _) = attempt("k", "/unknown", json!({})).await;
        for (path, fields, expected) in [
            ("/complete", json!({ "journal": "incomplete" }), "claimable"),
            ("/complete", response(403, None), "outcome-indeterminate"),
            ("/complete", error, "outcome-indeterminate"),
            ("/release", json!({}), "released"),
            ("/complete", json!({ "journal": "complete", "json": 1 }), "completed"),
        ] {
            assert_eq!(attempt("k", path, fields).await, (journal.clone(), json!(expected)));
        }
        assert_eq!(attempt("first", "/complete", response(403, None)).await.1, "completed");
        assert_eq!(
            attempt("x", "/unknown", json!({ "journal": "done" })).await.1,
            "invalid-request"
        );
        assert_eq!(
            attempt("b", "/unknown", json!({ "journal": BLOCKED })).await.1,
            "indeterminate"
        );
        assert_eq!(claim("b").await["code"], "outcome-indeterminate");
        assert_eq!(record(&cluster, "b").await["blocked_step"], "receipt");

        let closed = json!({ "attempt": "1", "payload": 1, "on_unknown": "fail_closed" });
        let grant = call(&cluster, "", named("closed"), closed).await;
        assert!(grant["state"] == "claimed" && grant.get("journal").is_none(), "{grant}");
    });
}

#[test]
fn middleware_resumes_and_shows_the_marker_only_to_a_gateway() {
    run(async {
        let (cluster, _) = start(ANONYMOUS).await;
        let gateway = [(JOURNAL, "\"other\""), ("idempotency-grant", "other")];
        for (key, sent, expected) in [("a", &[][..], None), ("b", &gateway, Some("complete"))] {
            let mut grant = claim_http(&cluster, key, sent).await;
            let journal = identity(grant["journal"].as_str().unwrap());
            for (fields, status) in [(json!({}), 502), (response(403, None), 504)] {
                let ended = complete_http(&cluster, &grant, fields).await;
                assert_eq!(ended["response"]["status"], status);
                grant = claim_http(&cluster, key, sent).await;
                assert_eq!(identity(grant["journal"].as_str().unwrap()), journal);
            }
            let ended = complete_http(&cluster, &grant, response(201, Some("complete"))).await;
            assert_eq!(marker(&ended), expected);
            assert_eq!(marker(&claim_http(&cluster, key, sent).await["response"]), expected);
        }
        let grant = claim_http(&cluster, "blocked", &gateway).await;
        let ended = complete_http(&cluster, &grant, json!({ "journal": BLOCKED })).await;
        assert_eq!(marker(&ended["response"]), Some(BLOCKED));
        assert_eq!(claim_http(&cluster, "blocked", &[]).await["response"]["status"], 409);
    });
}

#[test]
fn handler_exception_has_its_own_cause() {
    run(async {
        let closed = without_resume(&rules(ANONYMOUS));
        let cluster = Setup::single(closed, Upstream::start().await.address).start().await;
        complete_http(&cluster, &claim_http(&cluster, "k", &[]).await, json!({})).await;
        let (path, token) =
            ("/v1/admin/records?cause=handler_error", [("authorization", "Bearer ops")]);
        let page = send(cluster.api(0), Method::GET, path, &token, "").await.unwrap().json();
        assert_eq!(page["records"][0]["key"], "k", "{page}");
    });
}

#[test]
fn middleware_gets_the_journal_of_a_verified_grant_from_the_record() {
    run(async {
        let (cluster, upstream) = start(ANONYMOUS).await;
        let (target, gateway) = ("/orders?hold=60000", cluster.gateway(0));
        let sent = [("idempotency-key", "k"), ("content-type", "application/json")];
        tokio::spawn(async move { send(gateway, Method::POST, target, &sent, "{}").await });
        until("the request arrives", async || upstream.executions("k") == 1).await;
        let received = upstream.ledger().remove(0).headers;
        let proof = received["idempotency-grant"].to_str().unwrap();
        for (proof, expected) in [(proof, received[JOURNAL].to_str().ok()), ("wrong", None)] {
            let headers = [
                ("idempotency-key", "k"),
                ("content-type", "application/json"),
                ("idempotency-grant", proof),
                (JOURNAL, "\"other\""),
            ];
            let request = json!({ "method": "POST", "target": target, "body_base64": "e30=" });
            let sent = json!({ "attempt": "1", "headers": headers });
            assert_eq!(call(&cluster, "/http", request, sent).await["journal"].as_str(), expected);
        }
    });
}

#[test]
fn middleware_may_report_as_many_header_lines_as_the_gateway_accepts() {
    run(async {
        let (cluster, _) = start(ANONYMOUS).await;
        for (lines, is_stored) in [(130, true), (1023, true), (1024, false)] {
            let key = fresh_key();
            let grant = claim_http(&cluster, &key, &[("x-tag", "a"); 130]).await;
            let mut response = response(201, Some("complete"));
            let headers = response["response"]["headers"].as_array_mut().unwrap();
            headers.extend(vec![json!(["link", "<a>"]); lines]);
            complete_http(&cluster, &grant, response).await;

            let retry = claim_http(&cluster, &key, &[]).await;
            assert_eq!(retry["response"]["status"] == 201, is_stored, "{lines}: {retry}");
        }
    });
}
