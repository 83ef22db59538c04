//! Grants that no client received.

use std::time::Duration;

use cluster::SubmitError;

use super::*;

/// Commits the next claim, and fails its request.
fn lose_claim(served: &Served) {
    served.backend.lose_response();
    served.backend.refuse(SubmitError::NoLeader);
}

/// Lets background withdrawals run.
async fn pause() {
    tokio::time::sleep(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_claim_is_withdrawn_on_every_route_even_after_its_lease() {
    let http = |attempt: &str| {
        json!({"caller": "alice", "attempt": attempt, "method": "POST", "target": "/orders",
            "headers": [["Idempotency-Key", "k"]], "body_base64": ""})
    };
    let batch = |attempt: &str| json!({"items": [claim_body(attempt)]});
    let routes = [("", claim_body as fn(&str) -> Value), ("/batch", batch), ("/http", http)];
    let status = |response: ApiResponse| {
        response.body["results"][0]["status"].as_u64().unwrap_or(response.status.as_u16().into())
    };
    for (path, body) in routes {
        for outage in [Millis::ZERO, Millis::from_secs(3600)] {
            let served = serve();
            lose_claim(&served);
            (0..3).for_each(|_| served.backend.refuse(SubmitError::TimedOut));
            assert_eq!(status(served.call(path, body("1")).await), 503, "{path}");
            served.backend.advance(outage);
            pause().await;
            assert_eq!(status(served.call(path, body("2")).await), 201, "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn grant_that_a_resent_attempt_received_is_kept() {
    let served = serve();
    lose_claim(&served);
    served.backend.refuse(SubmitError::DiskFull);
    assert_eq!(served.claim("1").await.status, 503);
    // The withdrawal fails once, and is retried after the resent claim.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let grant = served.granted("1").await;
    pause().await;
    assert_problem(&served.claim("2").await, 409, "key-in-progress");
    assert_eq!(served.call("/complete", with(grant, "json", json!(1))).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn failed_duplicate_does_not_withdraw_a_delivered_grant() {
    let served = serve();
    served.granted("1").await;
    lose_claim(&served);
    assert_eq!(served.claim("1").await.status, 503);
    pause().await;
    assert_problem(&served.claim("2").await, 409, "key-in-progress");
}

#[tokio::test(start_paused = true)]
async fn claim_that_was_never_submitted_needs_no_withdrawal() {
    let served = serve();
    served.backend.refuse(SubmitError::NoLeader);
    assert_eq!(served.claim("1").await.status, 503);
    pause().await;
    assert_eq!(served.backend.kinds().len(), 1);
}

#[tokio::test]
async fn recovery_finds_only_the_attempts_own_grant() {
    let served = serve();
    let recover = |attempt| served.call("?recover=true", claim_body(attempt));
    assert_problem(&recover("1").await, 404, "not-found");
    assert_eq!(served.look_up("a").await.status, 404);
    let grant = served.granted("1").await;
    assert_problem(&recover("2").await, 404, "not-found");
    assert_eq!(recover("1").await.body["token"], grant["token"]);
    served.call("/complete", with(grant, "json", json!(1))).await;
    assert_problem(&recover("1").await, 404, "not-found");
}
