//! The calls behind middleware. `sdk/tests` compares their responses with the gateway's.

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
async fn claim_of_a_key_that_a_guest_used_may_have_executed() {
    let served = serve_policy(&format!("[defaults]\ntenant = 'A'\n{POLICY}"));
    assert_eq!(served.call("/http", request("", "1")).await.status, 201);
    let claim = json!({"operation": "safe", "key": "k", "attempt": "2",
        "request": {"method": "POST", "target": "/safe"}});
    let single = served.call("", claim.clone()).await.body;
    let batch = served.call("/batch", json!({ "items": [claim] })).await.body;
    for problem in [&single, &batch["results"][0]["body"]] {
        assert_eq!([&problem["code"], &problem["executed"]], ["key-reused", "unknown"]);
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
