//! Tests `stream = true` against a scripted upstream and shard.

use std::sync::Arc;
use std::time::Duration;

use protocol::record::{Record, State};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::client::{Client, Got, Served, keyed, request};
use super::stub::{Step, Stub, TIMEOUT};
use crate::store::tests::Kind;

const FIRST: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\none\r\n";
const SECOND: &str = "3\r\ntwo\r\n";
const END: &str = "0\r\n\r\n";

/// A stream whose client has received the first chunk.
struct Stream {
    stub: Stub,
    served: Served,
    resume: Arc<Notify>,
}

impl Stream {
    /// After `resume`, the upstream sends the second chunk and performs `last`.
    async fn start(settings: &str, last: Step) -> (Self, Client) {
        let resume = Arc::new(Notify::new());
        let (first, second) = (Step::Write(FIRST.into()), Step::Write(SECOND.into()));
        let stub = Stub::always(vec![first, Step::Wait(resume.clone()), second, last]).await;
        let served = Served::new(&stub, &format!("[defaults]\nstream = true\n{settings}")).await;
        let mut client = served.client().await;
        client.send(&request(&keyed("POST /events", "k"), "{}")).await;
        client.read_until("\r\none\r\n").await;
        (Self { stub, served, resume }, client)
    }

    async fn retry(&self) -> Got {
        let got = self.served.keyed("POST /events", "k", "{}").await;
        assert_eq!(self.stub.seen().len(), 1);
        got
    }

    async fn assert_replayed(&self) {
        assert!(self.served.gateway.drain(TIMEOUT).await);
        let got = self.retry().await;
        assert_eq!((got.is_replay(), &got.body[..]), (true, &b"onetwo"[..]));
    }
}

#[tokio::test]
async fn a_stream_ends_only_after_its_outcome_is_durable() {
    let (stream, mut client) = Stream::start("", Step::Write(END.into())).await;
    let duplicate = stream.retry().await;
    assert_eq!(duplicate.problem(), (409, "key-in-progress".into()));
    assert_eq!(duplicate.one("retry-after"), Some("1"));
    stream.served.backend.hold(Kind::Complete);
    stream.resume.notify_one();
    client.read_until(SECOND).await;
    stream.served.backend.until(Kind::Complete, 1).await;
    assert!(timeout(Duration::from_millis(100), client.read_until(END)).await.is_err());
    stream.served.backend.let_go();
    client.read_until(END).await;
    stream.assert_replayed().await;
}

#[tokio::test]
async fn a_stream_is_aborted_if_its_commit_times_out() {
    let (stream, mut client) = Stream::start("answer_within = '3s'", Step::Write(END.into())).await;
    stream.served.backend.hold(Kind::Complete);
    stream.resume.notify_one();
    assert_eq!(client.until_closed().await, SECOND);
    stream.served.backend.let_go();
    stream.assert_replayed().await;
}

#[tokio::test]
async fn a_stream_is_stored_after_the_client_disconnects() {
    let (stream, client) = Stream::start("", Step::Write(END.into())).await;
    client.leave();
    stream.resume.notify_one();
    stream.assert_replayed().await;
}

#[tokio::test]
async fn a_truncated_stream_is_aborted_and_never_replayed() {
    let (stream, mut client) = Stream::start("", Step::Close).await;
    stream.resume.notify_one();
    assert!(!client.until_closed().await.ends_with(END));
    assert_eq!(stream.retry().await.problem(), (409, "outcome-indeterminate".into()));
}

#[tokio::test]
async fn a_stream_beyond_a_limit_is_delivered_but_not_stored() {
    for limit in ["max_snapshot = '2B'", "lease = '3s'\nmax_execution = '3s'"] {
        let (stream, mut client) = Stream::start(limit, Step::Write(END.into())).await;
        let is_done =
            |it: &Record| matches!(it, Record::Live(it) if matches!(it.state, State::Done { .. }));
        stream.served.backend.until_record(is_done).await;
        stream.resume.notify_one();
        assert_eq!(client.read_until(END).await, [SECOND, END].concat());
        assert_eq!(stream.retry().await.problem(), (409, "response-not-replayable".into()));
    }
}

#[tokio::test]
async fn errors_and_empty_responses_are_not_streamed() {
    for (status, body, is_stored) in [(400, "no", true), (429, "no", false), (200, "", true)] {
        let response =
            format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let stub = Stub::responding(&response).await;
        let served = Served::new(&stub, "[defaults]\nstream = true").await;
        let first = served.keyed("POST /events", "k", "{}").await;
        assert_eq!((first.status(), first.one("transfer-encoding")), (status, None));
        assert_eq!(served.keyed("POST /events", "k", "{}").await.is_replay(), is_stored);
    }
}
