//! Tests `respond = "early"` and `wait`.

use std::sync::Arc;
use std::time::Duration;

use cluster::SubmitError;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::client::{Client, Served, keyed, request};
use super::stub::{Step, Stub, TIMEOUT};
use crate::store::tests::{Fault, Kind};

const LINE: &str = "POST /orders";
const EARLY: &str = "[defaults]\nrespond = 'early'\n";
const WAIT: &str = "[defaults]\nwait = '20s'\n";

fn reply(status: u16) -> Step {
    Step::Write(
        format!("HTTP/1.1 {status} X\r\ncontent-length: 2\r\nset-cookie: a\r\n\r\nok").into(),
    )
}

async fn send(served: &Served) -> Client {
    let mut client = served.client().await;
    client.send(&request(&keyed(LINE, "k"), "{}")).await;
    client
}

async fn until_waiters(served: &Served, count: usize) {
    let reached = async {
        while served.gateway.shared.resources.waiters.count() != count {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIMEOUT, reached).await.unwrap();
}

/// A gateway whose first request is running, and ends with `last` when notified.
async fn running(policy: &str, last: Step) -> (Stub, Served, Arc<Notify>) {
    let finish = Arc::new(Notify::new());
    let stub = Stub::scripted([vec![Step::Wait(finish.clone()), last], vec![reply(202)]]).await;
    let served = Served::new(&stub, policy).await;
    let first = send(&served).await;
    stub.requests(1).await;
    first.leave();
    (stub, served, finish)
}

#[tokio::test]
async fn early_response_precedes_its_commit_and_shutdown_waits_for_it() {
    let stub = Stub::always(vec![reply(201)]).await;
    let served = Served::new(&stub, EARLY).await;
    served.backend.hold(Kind::Complete);
    assert_eq!(served.keyed(LINE, "k", "{}").await.status(), 201);
    assert!(!served.gateway.drain(Duration::from_millis(10)).await);
    assert!(served.gateway.shared.resources.memory.taken() >= 64 << 10);
    served.backend.fail(Kind::Complete, Fault::Refused(SubmitError::NoLeader));
    served.backend.let_go();
    assert!(served.gateway.drain(TIMEOUT).await);
    assert!(served.keyed(LINE, "k", "{}").await.is_replay());
}

#[tokio::test]
async fn retry_that_overtakes_the_commit_is_replayed() {
    let stub = Stub::always(vec![reply(201)]).await;
    let served = Served::new(&stub, &format!("{EARLY}wait = '20s'")).await;
    served.backend.hold(Kind::Complete);
    served.keyed(LINE, "k", "{}").await;
    let mut retry = send(&served).await;
    until_waiters(&served, 1).await;
    served.backend.let_go();
    assert!(retry.response_to(LINE).await.is_replay());
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn errors_releases_and_stream_ends_are_never_early() {
    for (status, held, settings, end) in [
        (402, Kind::Complete, "", "\r\n\r\nok"),
        (429, Kind::Release, "", "\r\n\r\nok"),
        (200, Kind::Complete, "stream = true", "\r\n0\r\n\r\n"),
    ] {
        let stub = Stub::always(vec![reply(status)]).await;
        let served = Served::new(&stub, &format!("{EARLY}{settings}")).await;
        served.backend.hold(held);
        let mut client = send(&served).await;
        served.backend.until(held, 1).await;
        let mut ended = std::pin::pin!(client.read_until(end));
        assert!(timeout(Duration::from_millis(100), &mut ended).await.is_err(), "{status}");
        served.backend.let_go();
        ended.await;
    }
}

#[tokio::test]
async fn waiter_gets_what_a_later_retry_would() {
    for (last, status, executions) in
        [(reply(201), 201, 1), (reply(429), 202, 2), (Step::Reset, 409, 1)]
    {
        let (stub, served, finish) = running(WAIT, last).await;
        let duplicates = [send(&served).await, send(&served).await];
        until_waiters(&served, 2).await;
        assert_eq!(served.keyed(LINE, "k", "[]").await.problem(), (422, "key-reused".into()));
        finish.notify_one();
        for mut duplicate in duplicates {
            let got = duplicate.response_to(LINE).await;
            assert_eq!(got.status(), status);
            assert!(!got.is_replay() || got.one("set-cookie").is_none());
            assert!(status != 409 || got.problem().1 == "outcome-indeterminate");
        }
        assert_eq!(stub.seen().len(), executions);
    }
}

#[tokio::test]
async fn wait_ends_with_the_usual_conflict() {
    let (_stub, served, _finish) = running("[defaults]\nwait = '50ms'", reply(201)).await;
    let got = served.keyed(LINE, "k", "{}").await;
    assert_eq!(
        (got.problem(), got.one("retry-after")),
        ((409, "key-in-progress".into()), Some("1"))
    );
}

#[tokio::test]
async fn excess_waiters_get_the_conflict_and_departed_ones_free_their_place() {
    let (_stub, served, _finish) = running(WAIT, reply(201)).await;
    let mut waiters = Vec::new();
    for _ in 0..16 {
        waiters.push(send(&served).await);
    }
    until_waiters(&served, 16).await;
    assert_eq!(served.keyed(LINE, "k", "{}").await.problem(), (409, "key-in-progress".into()));
    waiters.into_iter().for_each(Client::leave);
    until_waiters(&served, 0).await;
}

#[tokio::test]
async fn waiter_is_rate_limited_once() {
    let policy = format!("rate_limit = {{ per_second = 1, burst = 2 }}\n{WAIT}");
    let (_stub, served, finish) = running(&policy, reply(201)).await;
    let mut duplicate = send(&served).await;
    until_waiters(&served, 1).await;
    finish.notify_one();
    assert!(duplicate.response_to(LINE).await.is_replay());
}

#[tokio::test]
async fn waiter_whose_retry_fails_is_not_told_that_nothing_ran() {
    let (_stub, served, finish) = running(WAIT, reply(201)).await;
    let mut duplicate = send(&served).await;
    until_waiters(&served, 1).await;
    served.backend.fail(Kind::Claim, Fault::Refused(SubmitError::DiskFull));
    finish.notify_one();
    assert_eq!(duplicate.response_to(LINE).await.problem(), (409, "key-in-progress".into()));
}

#[tokio::test]
async fn navigation_gets_a_page_with_the_same_status_and_headers() {
    let (_stub, served, _finish) = running("", reply(201)).await;
    let head = format!("{}\r\nsec-fetch-mode: navigate", keyed(LINE, "k"));
    let got = served.send_request(&head, "{}").await;
    assert_eq!((got.status(), got.one("content-type")), (409, Some("text/html; charset=utf-8")));
    assert!(got.one("idempotency-problem").is_some() && got.one("retry-after").is_some());
    assert!(String::from_utf8(got.body).unwrap().contains("still being processed"));
}
