//! The calls behind middleware. `sdk/tests` compares their responses with the gateway's.

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::*;

fn request(caller: &str, attempt: &str) -> Value {
    json!({"caller": caller, "attempt": attempt, "method": "POST", "target": "/safe",
        "headers": [["Idempotency-Key", "k"]], "body_base64": ""})
}

fn completion(granted: &ApiResponse, status: u16) -> Value {
    assert_eq!(granted.status, 201, "{}", granted.body);
    let response = json!({"status": status, "headers": [], "body_base64": "b2s="});
    json!({"handle": granted.body["handle"], "response": response})
}

#[tokio::test]
async fn callers_have_separate_keys_without_any_setting() {
    let served = serve();
    let granted = served.call("/http", request("alice", "1")).await;
    assert_eq!(
        served.call("/http/complete", completion(&granted, 201)).await.body["state"],
        "pass"
    );
    let replayed = served.call("/http", request("alice", "2")).await;
    assert_eq!(replayed.body["response"]["body_base64"], "b2s=");
    assert_eq!(served.call("/http", request("bob", "3")).await.status, 201);
    assert_eq!(served.call("/http", request("", "4")).await.body["response"]["status"], 401);
}

#[tokio::test]
async fn user_may_refresh_credentials_but_not_change_accounts() {
    let served = serve();
    let send = async |attempt: &str, account: &str, authority: &str| {
        let headers = [
            ("Idempotency-Key", "k"),
            ("Authorization", attempt),
            ("Cookie", &format!("sessionid={attempt}")),
            ("X-Workspace", account),
        ];
        let request = with(request("alice", attempt), "headers", json!(headers));
        served.call(&format!("/http?authority={authority}"), request).await
    };
    let granted = send("1", "a", "a.example").await;
    served.call("/http/complete", completion(&granted, 201)).await;

    for (account, authority, status) in
        [("a", "a.example", 201), ("b", "a.example", 422), ("a", "b.example", 422)]
    {
        assert_eq!(send("2", account, authority).await.body["response"]["status"], status);
    }
}

#[tokio::test]
async fn duplicate_from_a_browser_gets_a_page() {
    let served = serve();
    served.call("/http", request("alice", "1")).await;
    let headers = json!([["Idempotency-Key", "k"], ["Sec-Fetch-Mode", "navigate"]]);
    let duplicate = served.call("/http", with(request("alice", "2"), "headers", headers)).await;
    let response = &duplicate.body["response"];
    assert_eq!(response["status"], 409);
    assert!(response["headers"].to_string().contains("text/html"), "{response}");
}

#[tokio::test]
async fn a_handle_works_only_for_its_tenant() {
    let served = serve();
    let body = completion(&served.call("/http", request("alice", "1")).await, 201);
    let response = served.send("POST", "/v1/claims/http/complete", "b", body.to_string()).await;
    assert_problem(&response, 400, "invalid-request");
}

#[tokio::test]
async fn an_overtaken_execution_delivers_the_stored_response() {
    let served = serve();
    let first = served.call("/http", request("alice", "1")).await;
    served.backend.advance(Millis::from_secs(11));
    let second = served.call("/http", request("alice", "2")).await;
    let early = served.call("/http/complete", completion(&first, 201)).await;
    assert_eq!(early.body["response"]["status"], 504);
    served.call("/http/complete", completion(&second, 202)).await;
    let late = served.call("/http/complete", completion(&first, 201)).await;
    assert_eq!(late.body["response"]["status"], 202);
}

#[tokio::test]
async fn a_grant_that_expired_unseen_can_be_released() {
    let served = serve();
    let order = |attempt| with(request("alice", attempt), "target", json!("/orders"));
    served.call("/http", order("1")).await;
    served.backend.advance(Millis::from_secs(11));
    let expired = served.call("/http", order("1")).await.body;
    assert_eq!(expired["lease_expires_in_ms"], 0);
    served.call("/http/release", json!({"handle": expired["handle"]})).await;
    assert_eq!(served.call("/http", order("2")).await.status, 201);
}

#[tokio::test]
async fn user_whom_a_gateway_in_front_holds_as_a_guest_is_no_guests_retry() {
    let served = serve_policy(&format!("[defaults]\ntenant = 'A'\n{POLICY}"));
    assert_eq!(served.call("/http", request("", "1")).await.status, 201);
    assert_eq!(served.call("/http", request("alice", "2")).await.body["response"]["status"], 409);

    let headers = json!([["Idempotency-Key", "k"], ["Idempotency-Grant", "proof"]]);
    let relayed = with(request("alice", "3"), "headers", headers);
    assert_eq!(served.call("/http", relayed).await.status, 201);
}

#[tokio::test]
async fn claim_of_a_key_that_a_guest_used_may_have_executed() {
    let served = serve_policy(&format!("[defaults]\ntenant = 'A'\n{POLICY}"));
    assert_eq!(served.call("/http", request("", "1")).await.status, 201);
    let claim = json!({"operation": "safe", "key": "k", "attempt": "2",
        "request": {"method": "POST", "target": "/safe"}});
    for code in ["key-in-progress", "key-reused"] {
        let single = served.call("", claim.clone()).await.body;
        let batch = served.call("/batch", json!({ "items": [claim] })).await.body;
        for problem in [&single, &batch["results"][0]["body"]] {
            assert_eq!([&problem["code"], &problem["executed"]], [code, "unknown"]);
        }
        served.backend.advance(Millis::from_secs(3600));
    }
}

#[tokio::test]
async fn failed_call_after_a_grant_may_have_executed() {
    let served = serve();
    let calls = ["renew", "complete", "release", "unknown", "revise", "batch/renew"];
    for call in calls.into_iter().chain(["http/renew", "http/complete", "http/release"]) {
        for api_key in ["a", "revoked"] {
            let failed =
                served.send("POST", &format!("/v1/claims/{call}"), api_key, "{}".into()).await;
            assert_eq!(failed.body["executed"], "unknown", "{call}");
        }
    }
    let batch = served.call("/batch/complete", json!({ "items": [{}] })).await;
    assert_eq!(batch.body["results"][0]["body"]["executed"], "unknown");
}

#[tokio::test]
async fn unreadable_key_field_is_refused_or_reported() {
    let operation = format!("{POLICY}\n[[operation]]\nmatch = 'POST /x'\nkey_from = ['/id']");
    for media_type in ["application/x-protobuf", "application/grpc-web"] {
        let sent = json!({"caller": "alice", "attempt": "1", "method": "POST", "target": "/x",
            "headers": [["content-type", media_type]], "body_base64": "CgFr"});
        let passed = serve_policy(&operation).call("/http", sent.clone()).await.body;
        assert_eq!(
            passed,
            json!({"state": "pass", "headers": [["idempotency-status", "ignored"]]})
        );
        let refused = serve_policy(&format!("{operation}\nmoney = true")).call("/http", sent).await;
        assert_eq!(refused.body["response"]["status"], 400);
    }
}

#[tokio::test]
async fn response_is_classified_by_the_shape_of_its_request() {
    let forbidden = json!({"errors": [{"extensions": {"code": "FORBIDDEN"}}]});
    let lost = json!({"code": "unavailable", "message": "connection reset"});
    let encode = |body: &Value| BASE64_STANDARD.encode(body.to_string());
    let policy = format!("{POLICY}\n[[operation]]\nmatch = 'POST /x'\nprofile = 'graphql'");
    for (header, query, status, body, is_released) in [
        ("connect-protocol-version", "", 503, &lost, false),
        ("other", "", 503, &lost, true),
        ("other", "mutation { pay ship }", 200, &forbidden, false),
        ("other", "mutation { pay }", 200, &forbidden, true),
    ] {
        let served = serve_policy(&policy);
        let sent = json!({"caller": "alice", "attempt": "1", "method": "POST", "target": "/x",
            "headers": [["idempotency-key", "k"], [header, "1"]],
            "body_base64": encode(&json!({ "query": query }))});
        let granted = served.call("/http", sent.clone()).await.body;
        let response = json!({"status": status, "body_base64": encode(body),
            "headers": [["content-type", "application/json"]]});
        let completion = json!({"handle": granted["handle"], "response": response});
        assert_eq!(served.call("/http/complete", completion).await.status, 200);
        let retry = served.call("/http", with(sent, "attempt", json!("2"))).await;
        assert_eq!(retry.status == 201, is_released, "{header} {query}");
    }
}

#[tokio::test]
async fn json_rpc_replays_and_errors_carry_the_id_of_their_call() {
    let policy = format!("{POLICY}\n[[operation]]\nmatch = 'POST /x'\nprofile = 'json-rpc'");
    let sent = |id: &str| {
        let body = BASE64_STANDARD.encode(json!({"id": id, "method": "pay"}).to_string());
        with(with(request("alice", id), "target", json!("/x")), "body_base64", json!(body))
    };
    let message = |decided: ApiResponse| -> Value {
        let body = decided.body["response"]["body_base64"].as_str().unwrap();
        serde_json::from_slice(&BASE64_STANDARD.decode(body).unwrap()).unwrap()
    };
    let result = |id: &str| json!({"jsonrpc": "2.0", "id": id, "result": 7});

    let served = serve_policy(&policy);
    let mut done = completion(&served.call("/http", sent("1")).await, 200);
    let duplicate = message(served.call("/http", sent("2")).await);
    assert_eq!([&duplicate["id"], &duplicate["error"]["data"]["code"]], ["2", "key-in-progress"]);
    let compressed = zstd::bulk::compress(result("1").to_string().as_bytes(), 0).unwrap();
    done["response"]["body_base64"] = BASE64_STANDARD.encode(compressed).into();
    done["response"]["headers"] = json!([["content-encoding", "zstd"]]);
    served.call("/http/complete", done).await;
    assert_eq!(message(served.call("/http", sent("3")).await), result("3"));

    let served = serve_policy(&policy);
    let without_result = completion(&served.call("/http", sent("1")).await, 200);
    let unknown = message(served.call("/http/complete", without_result).await);
    assert_eq!([&unknown["id"], &unknown["error"]["data"]["code"]], ["1", "outcome-unknown"]);
}

#[tokio::test]
async fn targets_that_the_gateway_accepts_are_protected() {
    for target in ["/users/josé", "/日本?q=é", r#"/search?filter={"a":1}"#] {
        let served = serve();
        let latin1 = String::from_iter(target.bytes().map(char::from));
        let sent = |attempt| with(request("alice", attempt), "target", json!(latin1));
        served
            .call("/http/complete", completion(&served.call("/http", sent("1")).await, 201))
            .await;
        assert_eq!(served.call("/http", sent("2")).await.body["response"]["body_base64"], "b2s=");
    }
}
