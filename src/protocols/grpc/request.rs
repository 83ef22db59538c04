//! Prepares the request of a protected call.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Version};
use http_body::{Body as _, Frame, SizeHint};
use protocol::Millis;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::net::rpc::{RpcProtocol, Splitter};
use crate::problem::Problem;

/// How long a client may pause between messages. A longer pause usually means that it is waiting
/// for a response, which cannot come before the request is complete.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The largest number in `grpc-timeout`.
const TIMEOUT_VALUE_MAX: u64 = 99_999_999;

/// Replaces the headers that describe one attempt of the client rather than the call.
pub(crate) fn adapt_headers(headers: &mut HeaderMap, max_execution: Millis) {
    if RpcProtocol::of_request(headers).is_none() {
        return;
    }
    // The client's deadline would cancel the execution, and leave its outcome unknown.
    let millis = max_execution.get();
    if let Some(value) = headers.get_mut("grpc-timeout") {
        let text = match millis {
            ..=TIMEOUT_VALUE_MAX => format!("{millis}m"),
            _ => format!("{}S", (millis / 1000).min(TIMEOUT_VALUE_MAX)),
        };
        *value = text.parse().expect("digits and a letter are valid in a header");
    }
    if let Some(value) = headers.get_mut("connect-timeout-ms") {
        *value = millis.into();
    }
    // A compressed message could be replayed only to clients that accept its encoding.
    for name in ["grpc-accept-encoding", "connect-accept-encoding"] {
        if headers.contains_key(name) {
            headers.insert(name, HeaderValue::from_static("identity"));
        }
    }
}

/// Runs `buffer` on the request body, but rejects a request stream that the client keeps open.
pub(crate) async fn buffer_unless_open<T, F: Future<Output = Result<T, Problem>>>(
    head: &Parts,
    body: Body,
    buffer: impl FnOnce(Body) -> F,
) -> Result<T, Problem> {
    match watch_stream(head, body) {
        (body, None) => buffer(body).await,
        (body, Some(stream)) => tokio::select! {
            biased;
            buffered = Box::pin(buffer(body)) => buffered,
            problem = stream.stays_open() => Err(problem),
        },
    }
}

/// A request body that its client may keep open while it waits for a response.
pub(crate) struct RequestStream(watch::Receiver<bool>);

/// Returns the unchanged body, and its progress if it may be a [`RequestStream`].
pub(crate) fn watch_stream(head: &Parts, body: Body) -> (Body, Option<RequestStream>) {
    let may_stay_open = head.version == Version::HTTP_2 && body.size_hint().exact().is_none();
    let protocol = RpcProtocol::of_body(&head.headers);
    let Some(protocol) = protocol.filter(|it| may_stay_open && it.allows_request_streams()) else {
        return (body, None);
    };
    let (progress, paused) = watch::channel(true);
    let body = Body::new(WatchedBody { body, splitter: Splitter::new(protocol), progress });
    (body, Some(RequestStream(paused)))
}

impl RequestStream {
    /// Resolves to the rejection of a protected call, if the client pauses for too long.
    pub(crate) async fn stays_open(self) -> Problem {
        long_pause(self.0).await;
        Problem::invalid(format!(
            "a call with an idempotency key must send its whole request first, but this stream \
             stayed open for {PAUSE_MAX:?}; close it, or omit the key; nothing was executed"
        ))
    }
}

/// Resolves if nothing arrives for [`PAUSE_MAX`] between messages.
async fn long_pause(mut is_between_messages: watch::Receiver<bool>) {
    loop {
        match timeout(PAUSE_MAX, is_between_messages.changed()).await {
            Err(_) if *is_between_messages.borrow() => return,
            // The body has ended.
            Ok(Err(_)) => std::future::pending().await,
            Ok(Ok(())) | Err(_) => {}
        }
    }
}

/// Reports after each chunk whether the messages so far are complete.
struct WatchedBody {
    body: Body,
    splitter: Splitter,
    progress: watch::Sender<bool>,
}

impl http_body::Body for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            // The upstream rejects malformed frames.
            self.splitter.push(data.clone());
            self.progress.send_replace(self.splitter.is_between_messages());
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
