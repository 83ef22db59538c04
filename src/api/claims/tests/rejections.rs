//! Error responses of the claims API.

use cluster::SubmitError;
use protocol::record::REVISIONS_MAX;
use serde_json::{Value, json};

use super::*;

#[tokio::test]
async fn a_claim_whose_body_is_wrong_is_refused_and_says_why() {
    let served = serve();
    let body = claim_body("1");
    let cases = [
        (with(body.clone(), "colour", json!(1)), "colour"),
        (without(body.clone(), "attempt"), "attempt"),
        (without(body.clone(), "key"), "key"),
        (without(body.clone(), "operation"), "operation"),
        (without(body.clone(), "payload"), "payload"),
        (with(body.clone(), "fingerprint", json!("f")), "fingerprint"),
        (with(body.clone(), "attempt", json!("")), "attempt"),
        (with(body.clone(), "attempt", json!("x".repeat(129))), "attempt"),
        (with(body.clone(), "attempt", json!(7)), "expected a string"),
        (with(body.clone(), "operation", json!("GET /orders")), "operation"),
        (with(body.clone(), "lease", json!(10)), "expected a string"),
        (with(body.clone(), "lease", json!("10")), "lease"),
        (with(body.clone(), "lease", json!("0s")), "lease"),
        (with(body.clone(), "lease", json!("-1s")), "lease"),
        (with(body.clone(), "lease", json!("1999ms")), "2s"),
        (with(body.clone(), "lease", json!("61s")), "1m"),
        (with(body.clone(), "retention", json!("3d")), "retention"),
        (with(body.clone(), "retention", json!("1h")), "retention"),
        (with(body.clone(), "on_unknown", json!("takeover")), "stricter"),
        (with(body.clone(), "on_unknown", json!("maybe")), "on_unknown"),
        (json!([]), "object"),
        (json!(["orders", "k", null, "1", null, null, null, null, 1, null]), "object"),
        (json!("x"), "body"),
    ];
    for (body, word) in cases {
        let response = served.call("", body.clone()).await;
        assert_problem(&response, 400, "invalid-request");
        let detail = response.body["detail"].as_str().unwrap();
        assert!(detail.contains(word), "{body}: {detail}");
    }
    for text in ["", "{", "{}{}", "nonsense", "\u{1}", r#"{"key":"k","key":"k"}"#] {
        let response = served.send("POST", "/v1/claims", "a", text.to_owned()).await;
        assert_problem(&response, 400, "invalid-request");
    }
    assert_eq!(served.backend.kinds().len(), 0, "nothing was claimed");
}

#[tokio::test]
async fn a_null_payload_is_a_payload() {
    let served = serve();
    let response = served.call("", with(claim_body("1"), "payload", Value::Null)).await;
    assert_eq!(response.status, 201, "{}", response.body);
}

#[tokio::test]
async fn keys_have_their_own_problems() {
    let served = serve();
    let claim = |key: String| with(claim_body("1"), "key", json!(key));
    assert_problem(&served.call("", claim("k".repeat(256))).await, 400, "key-too-long");
    assert_problem(&served.call("", claim(String::new())).await, 400, "key-malformed");
    assert_problem(&served.call("", claim("a\nb".into())).await, 400, "key-malformed");
    assert_eq!(served.call("", claim("k".repeat(255))).await.status, 201);
    assert_eq!(served.call("", claim("with space, and comma".into())).await.status, 201);
}

#[tokio::test]
async fn grants_and_responses_are_read_strictly() {
    let served = serve();
    let grant = served.granted("1").await;
    let response = |response: Value| with(grant.clone(), "response", response);
    for body in [
        with(grant.clone(), "token", json!("zz")),
        with(grant.clone(), "fence", json!("1")),
        with(grant.clone(), "fence", json!(1.5)),
        with(grant.clone(), "fence", json!(-1)),
        without(grant.clone(), "token"),
        grant.clone(),
        response(json!({"status": 99})),
        response(json!({"status": 100})),
        response(json!({"status": 401})),
        response(json!({"status": 429})),
        response(json!({"status": 502})),
        response(json!({"status": 503})),
        response(json!({"status": 504})),
        response(json!({"status": 204, "body_base64": "aGVsbG8="})),
        response(json!({"status": 205, "json": null})),
        response(json!({"status": 304, "body_base64": "aGVsbG8="})),
        response(json!({"status": "200"})),
        response(json!({"status": 200, "headers": [["Set-Cookie", "a=b"]]})),
        response(json!({"status": 200, "headers": [["Location", "a\nb"]]})),
        response(json!({"status": 200, "headers": [["", "x"]]})),
        response(json!({"status": 200, "headers": {"Location": "/x"}})),
        response(json!({"status": 200, "body_base64": "%%"})),
        response(json!({"status": 200, "body_base64": "", "json": 1})),
        response(json!({"status": 200, "text": "x"})),
        with(response(json!({"status": 200})), "json", json!(1)),
    ] {
        let reply = served.call("/complete", body.clone()).await;
        assert_problem(&reply, 400, "invalid-request");
    }
    let large = "A".repeat(2000);
    let reply =
        served.call("/complete", response(json!({"status": 200, "body_base64": large}))).await;
    assert_problem(&reply, 413, "body-too-large");
    let renew = served.call("/renew", grant.clone()).await;
    assert_problem(&renew, 400, "invalid-request");
    let wrong = with(grant.clone(), "token", json!("0".repeat(32)));
    assert_problem(&served.call("/release", wrong).await, 409, "stale-fence");
    let done = served.call("/complete", response(json!({"status": 200}))).await;
    assert_eq!(done.status, 200, "the grant is still good: {}", done.body);
}

#[tokio::test]
async fn a_header_is_recommended_for_keeping_only_where_it_may_be_kept() {
    let served = serve();
    let grant = served.granted("1").await;
    for (name, advised) in [("X-Version", true), ("Set-Cookie", false), ("X-Request-Id", false)] {
        let response = json!({"status": 200, "headers": [[name, "7"]]});
        let reply = served.call("/complete", with(grant.clone(), "response", response)).await;
        assert_problem(&reply, 400, "invalid-request");
        let detail = reply.body["detail"].to_string();
        assert_eq!(detail.contains("store_headers"), advised, "{detail}");
        assert_eq!(detail.contains("can never be stored"), !advised, "{detail}");
    }
}

#[tokio::test]
async fn a_body_over_the_limit_is_refused() {
    let served = serve();
    let body = with(claim_body("1"), "payload", json!("x".repeat(BODY_MAX as usize)));
    assert_problem(&served.call("", body).await, 413, "body-too-large");
}

#[tokio::test]
async fn every_call_needs_a_permitted_credential() {
    let served = serve();
    let body = claim_body("1").to_string();
    for (key, status, code) in [
        ("", 401, "unauthenticated"),
        ("nobody", 401, "unauthenticated"),
        ("web", 403, "forbidden"),
    ] {
        let response = served.send("POST", "/v1/claims", key, body.clone()).await;
        assert_problem(&response, status, code);
        assert_problem(&served.look_up(key).await, status, code);
    }
}

#[tokio::test]
async fn only_a_completed_record_is_revised() {
    let served = serve();
    let revise = json!({"operation": "orders", "key": "k", "response": {"status": 200}});
    assert_problem(&served.call("/revise", revise.clone()).await, 409, "invalid-request");
    let grant = served.granted("1").await;
    assert_problem(&served.call("/revise", revise.clone()).await, 409, "invalid-request");
    served.call("/complete", with(grant, "response", json!({"status": 201}))).await;
    // A gateway would mistake this revision for one that it fetched.
    let seen = json!({"status": 200, "headers": [["Content-Location", "/orders/1"]]});
    let seen = served.call("/revise", with(revise.clone(), "response", seen)).await;
    assert_problem(&seen, 400, "invalid-request");
    for revision in 1..REVISIONS_MAX {
        let newer = with(revise.clone(), "response", json!({"status": 200, "json": revision}));
        assert_eq!(served.call("/revise", newer).await.body, json!({ "revision": revision }));
    }
    let full = served.call("/revise", revise).await;
    assert_problem(&full, 409, "invalid-request");
    assert!(full.body["detail"].as_str().unwrap().contains("16"), "{}", full.body);
}

#[tokio::test]
async fn a_response_is_as_large_as_its_body() {
    let served = serve();
    let grant = served.granted("1").await;
    let of = |bytes: usize| {
        let headers = json!([["Location", "/".repeat(500)]]);
        let response = json!({"status": 200, "headers": headers, "json": "x".repeat(bytes - 2)});
        with(grant.clone(), "response", response)
    };
    assert_problem(&served.call("/complete", of(1025)).await, 413, "body-too-large");
    assert_eq!(served.call("/complete", of(1024)).await.status, 200);
}

#[tokio::test]
async fn a_look_up_names_one_operation_and_one_key() {
    let served = serve();
    for query in [
        "",
        "?operation=orders",
        "?operation=orders&key=k&x=1",
        "?key=k&key=k&operation=o",
        "?operation=GET+/orders&key=k",
    ] {
        let response = served.send("GET", &format!("/v1/claims{query}"), "a", String::new()).await;
        assert_problem(&response, 400, "invalid-request");
    }
}

#[tokio::test]
async fn a_shard_that_cannot_decide_is_a_503_to_be_retried() {
    let served = serve();
    served.backend.refuse(SubmitError::NoLeader);
    let response = served.claim("1").await;
    assert_problem(&response, 503, "shard-unavailable");
    assert_eq!(response.headers["retry-after"], "1");
    assert_eq!(response.body["executed"], "no");

    let grant = served.granted("1").await;
    served.backend.refuse(SubmitError::TimedOut);
    served.backend.refuse(SubmitError::NoLeader);
    let response = served.call("/unknown", grant).await;
    assert_problem(&response, 503, "shard-unavailable");
    assert_eq!(response.body["executed"], "unknown");

    served.backend.distrust_clock();
    assert_problem(&served.claim("2").await, 503, "shard-unavailable");
}

#[tokio::test]
async fn unknown_route_returns_a_problem() {
    let served = serve();
    let response = served.send("GET", "/v2", "a", String::new()).await;
    assert_problem(&response, 404, "not-found");
    let response = served.send("DELETE", "/v1/claims", "a", String::new()).await;
    assert_problem(&response, 405, "invalid-request");
    assert_eq!(response.headers["allow"], "POST,GET,HEAD");
}
