use http_body_util::BodyExt;
use protocol::Fence;
use protocol::response::StoredHeader;
use serde_json::Value;

use super::*;

fn terms() -> ResponseOptions {
    ResponseOptions {
        retention: Retention::For(Millis::from_secs(60)),
        indeterminate_status: StatusCode::CONFLICT,
        replay: ReplayMode::Snapshot,
        style: Style::DEFAULT,
        redelivery: Redelivery::default(),
        log_id: None,
        caller: 0,
        traffic: OperationTraffic::new("", false),
    }
}

async fn rendered(response: ClientResponse) -> (StatusCode, HeaderMap, Value) {
    let (head, body) = render(response, None, &terms(), Timestamp::ZERO).into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status, head.headers, serde_json::from_slice(&body).unwrap())
}

#[tokio::test]
async fn every_error_has_a_status_and_reports_whether_it_executed() {
    let lease_left = Millis::new(1);
    let free_in = Millis::new(1500);
    let stored = Box::new(protocol::Fingerprint::opaque("x").unwrap().into());
    let unreachable = |earlier_may_have_run| ClientResponse::Unreachable { earlier_may_have_run };
    for (response, status, code, retryable, executed) in [
        (ClientResponse::InProgress { lease_left }, 409, "key-in-progress", true, "unknown"),
        (ClientResponse::Reused { stored }, 422, "key-reused", false, "no"),
        (ClientResponse::OtherOperation, 422, "operation-mismatch", false, "no"),
        (ClientResponse::Indeterminate, 409, "outcome-indeterminate", false, "unknown"),
        (ClientResponse::Forgetting { free_in }, 503, "shard-unavailable", true, "no"),
        (unreachable(false), 502, "upstream-unreachable", true, "no"),
        (unreachable(true), 502, "upstream-unreachable", true, "unknown"),
        (ClientResponse::ShardUnavailable, 503, "shard-unavailable", true, "no"),
        (ClientResponse::OutcomePending, 504, "outcome-pending", true, "unknown"),
        (
            ClientResponse::OutcomeUnknown(UnknownCause::Reset),
            502,
            "outcome-unknown",
            true,
            "unknown",
        ),
        (
            ClientResponse::OutcomeUnknown(UnknownCause::TimedOut),
            504,
            "outcome-unknown",
            true,
            "unknown",
        ),
        (
            ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous),
            504,
            "outcome-unknown",
            true,
            "unknown",
        ),
        (
            ClientResponse::OutcomeUnknown(UnknownCause::NotDurable),
            504,
            "outcome-unknown",
            true,
            "unknown",
        ),
        (
            ClientResponse::OutcomeUnknown(UnknownCause::GrantLost),
            504,
            "outcome-unknown",
            true,
            "unknown",
        ),
    ] {
        let (seen, _, problem) = rendered(response.clone()).await;
        let reported =
            (seen.as_u16(), &problem["code"], &problem["retryable"], &problem["executed"]);
        let wanted = (status, &code.into(), &retryable.into(), &executed.into());
        assert_eq!(reported, wanted, "{response:?}");
    }
}

#[tokio::test]
async fn retry_after_is_rounded_up_to_whole_seconds() {
    let (_, headers, _) = rendered(ClientResponse::Forgetting { free_in: Millis::new(1001) }).await;
    assert_eq!(headers["retry-after"], "2");
    let (_, headers, _) = rendered(ClientResponse::InProgress { lease_left: Millis::ZERO }).await;
    assert_eq!(headers["retry-after"], "1");
}

#[test]
fn replay_reports_its_expiry() {
    let replay = |retain_until| Replay {
        response: StoredResponse {
            status: 200,
            headers: vec![StoredHeader { name: "etag".into(), value: b"\"1\"".to_vec() }],
            body: StoredBody::Whole("ok".into()),
        },
        newest: None,
        generation: Fence::new(0, 1),
        completed_at: Timestamp::ZERO,
        retain_until,
    };
    for (retain_until, now, left) in [
        (Some(10_000), 0, Some("10")),
        (Some(10_000), 1, Some("9")),
        (Some(10_000), 9_001, Some("0")),
        (Some(10_000), 12_000, Some("0")),
        (None, 0, None),
    ] {
        let replay = Box::new(replay(retain_until.map(Timestamp::from_millis)));
        let now = Timestamp::from_millis(now);
        let response = render(ClientResponse::Replay(replay), None, &terms(), now);
        let seen = response.headers().get(EXPIRES).map(|value| value.to_str().unwrap());
        assert_eq!(seen, left, "{retain_until:?} at {now:?}");
        assert_eq!(response.headers()[REPLAYED], "true");
        assert_eq!(response.headers()["etag"], "\"1\"");
    }
}
