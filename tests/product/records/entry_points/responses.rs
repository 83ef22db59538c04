//! Shadow mode predicts what a retry gets after each kind of response.

use std::time::Duration;

use ::http::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use super::{EntryPoints, HEADS, JSON, Request, new_request, operation};
use crate::support::upstream::{Reply, whole};
use crate::support::{run, until};

const CALL: &str = r#"{"id":1,"method":"tools/call"}"#;
const RPC: &str = "profile = 'json-rpc'";
const TAKEOVER: &str =
    "on_unknown = 'takeover'\ndownstream = [{ idempotent = true, retention = '30d' }]";

const NOT_REPLAYABLE: &str = "response-not-replayable";
const INDETERMINATE: &str = "outcome-indeterminate";

fn sized(status: u16, bytes: usize) -> Reply {
    let response = Response::builder().status(status).header("location", "/orders/1");
    response.body(whole("x".repeat(bytes))).unwrap()
}

/// Progress, and then a result if it has a size.
fn events(progress_bytes: usize, result_bytes: Option<usize>) -> Reply {
    let event = |member, bytes| {
        format!("data: {{\"jsonrpc\":\"2.0\",\"id\":1,\"{member}\":\"{}\"}}\n\n", "x".repeat(bytes))
    };
    let result = result_bytes.map(|bytes| event("result", bytes)).unwrap_or_default();
    let response = Response::builder().header("content-type", "text/event-stream");
    response.body(whole(event("method", progress_bytes) + &result)).unwrap()
}

/// Announces `length` bytes, and sends two with a pause between them.
fn paused(millis: u64, length: usize) -> Reply {
    let frames = stream::iter([0, millis]).then(|millis| async move {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        Ok(Frame::data(Bytes::from("x")))
    });
    let response = Response::builder().header("content-length", length);
    response.body(StreamBody::new(frames).boxed_unsync()).unwrap()
}

/// An operation's settings, its response, and the verdict of a retry.
type Case = (&'static str, fn() -> Reply, &'static str);

/// With `wait`, no verdict depends on how soon the first outcome is recorded.
async fn assert_retries(cases: &[Case]) {
    let operations = cases.iter().enumerate().map(|(row, (settings, ..))| {
        operation(&format!("/{row}"), &format!("{settings}\nwait = '30s'"))
    });
    let points = EntryPoints::start(&String::from_iter(operations)).await;
    for (row, &(_, response, retry)) in cases.iter().enumerate() {
        let request = new_request(&format!("/{row}"), HEADS[1], (JSON, CALL));
        points.upstream.on(&request.target, move |_, _| response());
        for expected in ["new", retry] {
            assert_eq!(points.gateway(&request).await, expected, "gateway, row {row}");
            assert_eq!(points.shadow(&request).await, expected, "shadow mode, row {row}");
            points.upstream.on(&request.target, |_, _| sized(201, 0));
        }
    }
}

#[test]
fn shadow_mode_predicts_the_verdict_of_a_retry() {
    run(assert_retries(&[
        ("", || sized(201, 64 << 10), "replay"),
        ("", || sized(204, 0), "replay"),
        ("", || sized(201, 80_000), NOT_REPLAYABLE),
        ("", || sized(402, 80_000), NOT_REPLAYABLE),
        ("", || sized(429, 80_000), "new"),
        ("", || sized(429, 2 << 20), INDETERMINATE),
        ("", || sized(502, 0), INDETERMINATE),
        ("", || paused(10, 3), INDETERMINATE),
        ("max_snapshot = '128KiB'", || sized(201, 80_000), "replay"),
        ("replay = 'redirect'", || sized(201, 1), "replay-redirect"),
        ("store = { release = { '' = 'x' } }", || sized(200, 1), "new"),
        ("store = { release = { '' = 'x' } }", || sized(200, 80_000), NOT_REPLAYABLE),
        (TAKEOVER, || sized(502, 0), "new"),
        (RPC, || events(80_000, Some(1)), "replay"),
        (RPC, || events(1, Some(80_000)), NOT_REPLAYABLE),
        (RPC, || events(1, None), INDETERMINATE),
    ]));
}

#[test]
fn shadow_mode_predicts_that_only_a_stream_may_be_slow() {
    let buffered: [Case; 1] = [("", || paused(7000, 2), NOT_REPLAYABLE)];
    let streamed: [Case; 1] = [("stream = true", || paused(7000, 2), "replay")];
    run(async {
        tokio::join!(assert_retries(&buffered), assert_retries(&streamed));
    });
}

#[test]
fn shadow_mode_predicts_a_replay_after_the_client_gives_up() {
    run(async {
        let settings = "wait = '30s'\nfingerprint = { ignore = ['query:hold'] }";
        let points = EntryPoints::start(&operation("/0", settings)).await;
        let request = new_request("/0?hold=100000", HEADS[1], (JSON, "{}"));
        tokio::select! {
            response = request.send(points.observing.gateway(0)) => panic!("{response:?}"),
            () = until("it executes", || async { !points.upstream.ledger().is_empty() }) => {}
        }
        assert_eq!(points.next_verdict().await, "new");
        assert_eq!(
            points.shadow(&Request { target: "/0?hold=0".into(), ..request }).await,
            "replay"
        );
    });
}
