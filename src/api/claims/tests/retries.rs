//! Retries of completed claims.

use protocol::command::Replay;
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use protocol::{Fence, Timestamp};

use super::*;
use crate::config::ReplayMode;

#[tokio::test]
async fn retry_uses_the_replay_mode_of_its_operation() {
    let served = serve();
    for (operation, status, code, stale) in [
        ("orders", 202, None, false),
        ("latest", 200, None, false),
        ("fresh", 202, None, true),
        ("elsewhere", 409, Some("replay-redirect"), false),
    ] {
        let body = |attempt: &str| with(claim_body(attempt), "operation", json!(operation));
        let claimed = served.call("", body("1")).await.body;
        let grant = json!({"operation": operation, "key": "k",
            "fence": claimed["fence"], "token": claimed["token"]});
        let first = json!({"status": 202, "headers": [["location", "/orders/1"]]});
        assert_eq!(served.call("/complete", with(grant, "response", first)).await.status, 200);
        let revise = json!({"operation": operation, "key": "k", "response": {"status": 200}});
        assert_eq!(served.call("/revise", revise).await.status, 200);

        let retry = served.call("", body("2")).await;
        assert_eq!(retry.body["stale"].as_bool().unwrap_or(false), stale, "{operation}");
        match code {
            None => assert_eq!(retry.body["response"]["status"], status, "{operation}"),
            Some(code) => {
                assert_problem(&retry, status, code);
                assert_eq!(retry.headers["location"], "/orders/1");
                assert!(retry.headers.contains_key("idempotency-expires"));
            }
        }
    }
}

/// A resource fetched with one client's credentials must not leak to others.
#[tokio::test]
async fn resource_state_seen_by_one_client_is_not_shown_to_others() {
    let state = |status, headers| StoredResponse {
        status,
        headers,
        body: StoredBody::Whole(Default::default()),
    };
    let there = StoredHeader { name: "content-location".into(), value: b"/orders/1".to_vec() };
    for (mode, stale) in [(ReplayMode::Latest, false), (ReplayMode::SnapshotFreshness, true)] {
        let replay = Replay {
            response: state(202, Vec::new()),
            newest: Some(state(200, vec![there.clone()])),
            generation: Fence::new(0, 1),
            completed_at: Timestamp::ZERO,
            retain_until: None,
        };
        let body = super::outcome::replayed(mode, replay, Timestamp::ZERO).unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["response"]["status"], 202, "{mode:?}");
        assert_eq!(body["stale"].as_bool().unwrap_or(false), stale, "{mode:?}");
    }
}
