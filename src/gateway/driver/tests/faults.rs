//! Tests executions under upstream and backend failures.

use cluster::SubmitError;
use protocol::cause::Cause;
use protocol::command::{Grant, Outcome, Verdict};
use protocol::lineage::Handover;
use protocol::record::Retention;
use protocol::response::{StoredBody, StoredResponse};

use super::*;
use crate::config::UnknownRule;

/// The upstream commits, then resets the connection. The request must not run again.
#[tokio::test]
async fn reset_after_the_request_is_an_unknown_outcome() {
    let stub = Stub::always(vec![Step::Reset]).await;
    let bench = Bench::new(stub.address);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "outcome-unknown"));
    let again = bench.send_request("x").await;
    assert_eq!((again.status.as_u16(), again.code().as_str()), (409, "outcome-indeterminate"));
    assert_eq!(bench.send_request("y").await.code(), "key-reused");
    assert_eq!((stub.seen().len(), stub.connections()), (1, 1));
}

#[tokio::test]
async fn truncated_response_is_an_unknown_outcome() {
    for half in [
        "HTTP/1.1 201 Crea",
        "HTTP/1.1 201 Created\r\ncontent-length: 9\r\n\r\n{\"n\"",
        "HTTP/1.1 201 Created\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n",
        "HTTP/1.1 429 Too Many Requests\r\ncontent-length: 9\r\n\r\nno",
        "nonsense\r\n\r\n",
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\nconnection: upgrade\r\n\r\n",
    ] {
        for end in [Step::Reset, Step::Close] {
            let stub = Stub::always(vec![Step::Write(half.into()), end]).await;
            let bench = Bench::new(stub.address);
            let first = bench.send_request("x").await;
            assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "outcome-unknown"));
            assert_eq!(bench.send_request("x").await.code(), "outcome-indeterminate", "{half}");
            assert_eq!(stub.seen().len(), 1);
        }
    }
}

/// An HTTP/1.0 response without a length is delimited by the connection closing.
#[tokio::test]
async fn close_delimited_response_is_complete() {
    let text = "HTTP/1.0 201 Created\r\nlocation: /orders/1\r\n\r\nold";
    let stub = Stub::always(vec![Step::Write(text.into()), Step::Close]).await;
    let bench = Bench::new(stub.address);
    assert_eq!(bench.send_request("x").await.body, "old");
    assert!(bench.send_request("x").await.is_replay());
}

#[tokio::test]
async fn a_refused_connection_frees_the_key() {
    let closed = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = closed.local_addr().unwrap();
    drop(closed);
    let mut bench = Bench::new(address);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "upstream-unreachable"));
    assert_eq!(bench.backend.kinds(), [Kind::Claim, Kind::Release]);

    let stub = Stub::responding(CREATED).await;
    let clock = bench.backend.clone();
    let uri = format!("http://{}", stub.address).parse().unwrap();
    bench.upstream = Upstream::new(&uri, None, Arc::new(move || clock.boot()));
    let again = bench.send_request("x").await;
    assert_eq!((again.status.as_u16(), again.is_replay()), (201, false));
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn a_dead_pooled_connection_is_replaced_once() {
    let stub = Stub::always(vec![Step::Write(CREATED.into()), Step::Close]).await;
    let mut bench = Bench::new(stub.address);
    assert_eq!(bench.send_request("x").await.status, 201);
    stub.closed(1).await;
    bench.key = "another";
    assert_eq!(bench.send_request("x").await.status, 201);
    assert_eq!((stub.seen().len(), stub.connections()), (2, 2));
}

#[tokio::test]
async fn client_disconnect_does_not_cancel_the_execution() {
    let (stub, go) = waiting_stub().await;
    let bench = Bench::new(stub.address);
    let client = bench.start("x");
    stub.requests(1).await;
    drop(client);
    go.notify_one();
    bench.backend.until_record(is_done).await;
    assert!(bench.send_request("x").await.is_replay());
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn client_timeout_reports_that_the_execution_continues() {
    let (stub, go) = waiting_stub().await;
    let answer_within = Millis::new(1000);
    let bench = Bench::new(stub.address).with(|operation| operation.answer_within = answer_within);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (504, "outcome-pending"));
    assert!(first.header("retry-after").is_some());
    assert_eq!(bench.send_request("x").await.code(), "key-in-progress");
    go.notify_one();
    bench.backend.until_record(is_done).await;
    assert!(bench.send_request("x").await.is_replay());
    assert_eq!(stub.seen().len(), 1);
}

/// The response misses the client's deadline but arrives within the lease.
#[tokio::test]
async fn late_response_within_the_lease_is_stored() {
    let (stub, go) = waiting_stub().await;
    let max_execution = Millis::new(100);
    let bench = Bench::new(stub.address).with(|operation| operation.max_execution = max_execution);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (504, "outcome-unknown"));
    bench.backend.until_record(is_indeterminate).await;
    assert_eq!(bench.send_request("x").await.code(), "outcome-indeterminate");
    go.notify_one();
    bench.backend.until_record(is_done).await;
    let again = bench.send_request("x").await;
    assert_eq!((again.status.as_u16(), again.is_replay()), (201, true));
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn a_lease_is_renewed_while_the_upstream_works() {
    let (stub, go) = waiting_stub().await;
    let bench = Bench::new(stub.address);
    let client = bench.start("x");
    bench.backend.until(Kind::Renew, 2).await;
    go.notify_one();
    assert_eq!(receive(client).await.status, 201);
    assert_eq!(stub.seen().len(), 1);
}

/// The claim's reply is lost. The same attempt retries and gets the same grant.
#[tokio::test]
async fn request_executes_after_a_lost_claim_reply() {
    let stub = Stub::responding(CREATED).await;
    let bench = Bench::new(stub.address);
    bench.backend.fail(Kind::Claim, Fault::ResponseLost);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.is_replay()), (201, false));
    assert_eq!(bench.backend.submitted(Kind::Claim), 2);
    assert_eq!(stub.seen()[0].one("idempotency-fence"), Some("1"));
    assert_eq!(stub.seen().len(), 1);
}

/// The claim is granted but no reply arrives. A read discovers the grant, which is released.
#[tokio::test]
async fn abandoned_claim_leaves_no_grant() {
    let stub = Stub::responding(CREATED).await;
    let answer_within = Millis::new(200);
    let bench = Bench::new(stub.address).with(|operation| operation.answer_within = answer_within);
    bench.backend.fail(Kind::Claim, Fault::ResponseLost);
    for _ in 0..16 {
        bench.backend.fail(Kind::Claim, Fault::Refused(SubmitError::Lost));
    }
    assert_eq!(bench.send_request("x").await.code(), "shard-unavailable");
    bench.backend.until(Kind::Release, 1).await;
    bench.backend.until_record(|record| matches!(record, Record::Tombstone(_))).await;
    assert!(stub.seen().is_empty());
}

/// The state machine permits the send, but the deadline passes before the socket write.
#[tokio::test]
async fn a_send_that_was_held_up_past_its_lease_does_not_happen() {
    let stub = Stub::responding(CREATED).await;
    let mut bench = Bench::new(stub.address);
    let clock = bench.backend.clone();
    let uri = format!("http://{}", stub.address).parse().unwrap();
    let held_up = protocol::lease::LEASE_MIN.to_std();
    bench.upstream = Upstream::new(&uri, None, Arc::new(move || clock.boot() + held_up));
    assert_eq!(bench.send_request("x").await.code(), "upstream-unreachable");
    assert_eq!(bench.backend.kinds(), [Kind::Claim, Kind::Release]);
    assert!(stub.seen().is_empty());
}

/// An outcome that is not yet durable is withheld from the client, but not lost.
#[tokio::test]
async fn outcome_that_cannot_be_stored_is_kept_and_stored_later() {
    let stub = Stub::responding(CREATED).await;
    let answer_within = Millis::new(300);
    let bench = Bench::new(stub.address).with(|operation| operation.answer_within = answer_within);
    for _ in 0..4 {
        bench.backend.fail(Kind::Complete, Fault::Refused(SubmitError::Lost));
    }
    bench.backend.hold(Kind::Complete);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (504, "outcome-unknown"));
    bench.backend.let_go();
    bench.backend.until_record(is_done).await;
    assert_eq!(bench.backend.submitted(Kind::Complete), 5);
    assert!(bench.send_request("x").await.is_replay());
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn completion_with_a_lost_reply_is_retried_and_delivered_once() {
    let stub = Stub::responding(CREATED).await;
    let bench = Bench::new(stub.address);
    bench.backend.fail(Kind::Complete, Fault::ResponseLost);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.is_replay()), (201, false));
    assert_eq!(bench.backend.submitted(Kind::Complete), 2);
}

#[tokio::test]
async fn a_claim_that_cannot_be_decided_runs_nothing() {
    let stub = Stub::responding(CREATED).await;
    let answer_within = Millis::new(200);
    let bench = Bench::new(stub.address).with(|operation| operation.answer_within = answer_within);
    for _ in 0..16 {
        bench.backend.fail(Kind::Claim, Fault::Refused(SubmitError::NoLeader));
    }
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (503, "shard-unavailable"));
    assert!(first.header("retry-after").is_some());
    assert_eq!(bench.backend.record(), None);
    assert!(stub.seen().is_empty());
}

#[tokio::test]
async fn persistently_rejected_claim_fails_at_once_with_the_cause() {
    let stub = Stub::responding(CREATED).await;
    let bench = Bench::new(stub.address);
    for (kind, code, words) in [
        (SubmitError::DiskFull, "shard-unavailable", "disk is full"),
        (SubmitError::ConfigMismatch, "config-mismatch", "differs from the active cluster"),
    ] {
        let before = bench.backend.submitted(Kind::Claim);
        bench.backend.fail(Kind::Claim, Fault::Refused(kind));
        let refused = bench.send_request("x").await;
        assert_eq!((refused.status.as_u16(), refused.code().as_str()), (503, code));
        assert!(refused.header("retry-after").is_some());
        let text = String::from_utf8_lossy(&refused.body);
        assert!(text.contains(words), "{text}");
        assert_eq!(bench.backend.submitted(Kind::Claim), before + 1, "not tried again");
    }
    assert_eq!(bench.backend.record(), None);
    assert!(stub.seen().is_empty());
    assert_eq!(bench.send_request("x").await.status, 201, "the key is free");
}

/// An operator resolves the key during execution. The client gets the recorded outcome, never one
/// that only the gateway knows.
#[tokio::test]
async fn execution_that_lost_its_grant_responds_from_the_record() {
    let (stub, go) = waiting_stub().await;
    let bench = Bench::new(stub.address);
    let client = bench.start("x");
    stub.requests(1).await;
    let Some(Record::Live(generation)) = bench.backend.record() else { panic!("a generation") };
    let name = bench.job("x").claim.name;
    let grant = Grant { fence: generation.fence, token: generation.token };
    bench.backend.decide(Command::Unknown { name: name.clone(), grant, cause: Cause::Reported });
    let resolution = StoredResponse {
        status: 200,
        headers: Vec::new(),
        body: StoredBody::Whole("settled".into()),
    };
    let resolved = bench.backend.decide(Command::Resolve {
        name,
        fence: generation.fence,
        verdict: Verdict::Completed(resolution),
        by: "ops".into(),
        reason: "seen in the books".into(),
        force: false,
        handover: Handover::None,
    });
    assert!(matches!(resolved.outcome, Outcome::Resolved { .. }), "{resolved:?}");
    go.notify_one();
    for seen in [receive(client).await, bench.send_request("x").await] {
        assert_eq!((seen.status.as_u16(), &seen.body[..]), (200, &b"settled"[..]));
        assert!(seen.is_replay());
    }
}

/// Attempts within a generation share a derived key, so the downstream deduplicates a takeover. The
/// next generation gets a new key and counts as a new request.
#[tokio::test]
async fn a_derived_key_is_the_same_for_every_attempt_and_another_for_the_next_generation() {
    let refused = "HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n";
    let script = [
        vec![Step::Reset],
        vec![Step::Write(CREATED.into())],
        vec![Step::Write(refused.into())],
        vec![Step::Write(CREATED.into())],
    ];
    let stub = Stub::scripted(script).await;
    let downstream_retention = Millis::from_secs(3600);
    let bench = Bench::new(stub.address).with(|operation| {
        operation.on_unknown = UnknownRule::Takeover { downstream_retention, by_client_key: true }
    });
    let request = async |key| {
        let mut job = bench.job_for(key, "x");
        let headers = vec![crate::gateway::headers::KEY];
        job.outgoing.key = ForwardedKey::Derived { name: job.claim.name.clone(), headers };
        receive(run(job)).await.status.as_u16()
    };
    assert_eq!([request("a").await, request("a").await], [502, 201]);
    assert_eq!([request("b").await, request("b").await], [429, 201]);
    let seen = stub.seen();
    let sent: Vec<_> = seen.iter().map(|seen| seen.one("idempotency-key").unwrap()).collect();
    let attempts: Vec<_> = seen.iter().map(|seen| seen.one("idempotency-attempt")).collect();
    assert_eq!(attempts, [Some("1"), Some("2"), Some("1"), Some("1")]);
    assert_eq!(sent[0], sent[1], "a second attempt at one execution");
    assert_ne!(sent[2], sent[3], "two executions");
    assert_eq!(sent[0].len(), 36);
}

#[tokio::test]
async fn takeover_keeps_the_original_retention_after_a_policy_change() {
    let stub = Stub::scripted([vec![Step::Reset], vec![Step::Write(CREATED.into())]]).await;
    let downstream_retention = Millis::from_secs(86_400);
    let mut bench = Bench::new(stub.address).with(|operation| {
        operation.on_unknown = UnknownRule::Takeover { downstream_retention, by_client_key: true };
        operation.retention = Retention::For(Millis::from_secs(1000));
    });
    assert_eq!(bench.send_request("x").await.code(), "outcome-unknown");
    bench.operation.retention = Retention::For(Millis::from_secs(9000));
    for is_replay in [false, true] {
        let got = bench.send_request("x").await;
        assert_eq!((got.status.as_u16(), got.is_replay()), (201, is_replay));
        let left: u64 = got.header("idempotency-expires").unwrap().parse().unwrap();
        assert!(left <= 1000, "{left}");
    }
}

#[tokio::test]
async fn a_takeover_runs_as_a_later_attempt_with_a_larger_fence() {
    let busy = "HTTP/1.1 409 Conflict\r\ncontent-length: 0\r\n\r\n";
    let scripts =
        [vec![Step::Reset], vec![Step::Write(busy.into())], vec![Step::Write(CREATED.into())]];
    let stub = Stub::scripted(scripts).await;
    let downstream_retention = Millis::from_secs(86_400);
    let bench = Bench::new(stub.address).with(|operation| {
        operation.on_unknown = UnknownRule::Takeover { downstream_retention, by_client_key: true }
    });
    assert_eq!(bench.send_request("x").await.code(), "outcome-unknown");
    // The response may come from the downstream's idempotency layer and refer to attempt 1.
    let second = bench.send_request("x").await;
    assert_eq!((second.status.as_u16(), second.code().as_str()), (504, "outcome-unknown"));
    let third = bench.send_request("x").await;
    assert_eq!((third.status.as_u16(), third.is_replay()), (201, false));
    let received = |name| -> Vec<u64> {
        stub.seen().iter().map(|seen| seen.one(name).unwrap().parse().unwrap()).collect()
    };
    assert_eq!(received("idempotency-attempt"), [1, 2, 3]);
    assert!(received("idempotency-fence").is_sorted_by(|one, next| one < next));
}

#[tokio::test]
async fn unused_takeover_is_not_reported_as_not_executed() {
    let stub = Stub::always(vec![Step::Reset]).await;
    let downstream_retention = Millis::from_secs(86_400);
    let mut bench = Bench::new(stub.address).with(|operation| {
        operation.on_unknown = UnknownRule::Takeover { downstream_retention, by_client_key: true };
    });
    assert_eq!(bench.send_request("x").await.code(), "outcome-unknown");
    // Every grant of this lease arrives too late to be used.
    bench.operation.lease = Millis::new(1250);
    let retry = bench.send_request("x").await;
    assert_eq!(
        (&*retry.code(), &retry.problem()["executed"]),
        ("shard-unavailable", &"unknown".into())
    );
    assert_eq!(stub.seen().len(), 1);
}
