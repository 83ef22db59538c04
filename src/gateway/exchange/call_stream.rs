//! Receives the event stream of a JSON-RPC call that has one response.
//!
//! Progress and the server's own requests go to the client at once, and are not stored. Only the
//! response is the outcome. If an MCP server closes the stream before it, the gateway resumes the
//! stream, because the result of a client's own resumption would bypass the record.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT};
use http::{HeaderValue, Request, Response, response};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep, timeout};

use super::buffer::{ExtraMemory, reader};
use super::{ExchangeEvent, UpstreamBody, UpstreamRequest, UpstreamResponse};
use crate::admission::BodyReader;
use crate::gateway::metrics;
use crate::gateway::store_policy::StorePolicy;
use crate::gateway::upstream::{Reply, Upstream};
use crate::net::event_stream::{Event, Parser};
use crate::net::json::member;
use crate::net::json_rpc;

/// An event is buffered whole, to find out whether it is the response.
const EVENT_BYTES_MAX: u64 = 32 << 20;

/// How far the client may lag before it also misses the server's requests.
const BACKLOG_BYTES_MAX: usize = 2 << 20;

/// Bounds on the pause before resuming, which the server chooses.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long to wait for the end of a stream after its response, to reuse the connection.
const END_WAIT: Duration = Duration::from_millis(20);

/// The progress of one call's stream.
struct CallStream<'a> {
    head: response::Parts,
    policy: &'a StorePolicy,
    memory: ExtraMemory,
    reader: BodyReader,
    /// The size of the largest event so far, for which memory is reserved.
    peak_bytes: u64,
    last_event_id: Option<HeaderValue>,
    pause: Duration,
}

/// Whether [`receive`] can read this response.
pub(super) fn is_readable(response: &Response<Reply>, policy: &StorePolicy) -> bool {
    policy.shape().has_progress(response.status(), response.headers())
}

/// Waits for the response to `call`. The stream is not resumed after `ends`.
pub(super) async fn receive(
    response: Response<Reply>,
    call: &UpstreamRequest,
    upstream: &Upstream,
    policy: &StorePolicy,
    attempt_no: u32,
    ends: Instant,
) -> ExchangeEvent {
    let (head, mut body) = response.into_parts();
    let mut stream = CallStream {
        head,
        policy,
        memory: ExtraMemory::new(policy),
        reader: reader(policy, None, EVENT_BYTES_MAX, ends),
        peak_bytes: 0,
        last_event_id: None,
        pause: PAUSE_MIN,
    };
    let found = loop {
        if let Some(event) = stream.find_response(body).await {
            break Some(event);
        }
        match stream.resume(call, upstream, ends).await {
            Some(resumed) => body = resumed,
            None => break None,
        }
    };
    if let Some(client) = &policy.stream {
        client.close();
    }
    let Some(event) = found else {
        tracing::warn!("the upstream's event stream ended without a JSON-RPC response");
        return ExchangeEvent::Broken;
    };

    // The response is in memory already, and without it the outcome would be unknown.
    let mut head = stream.head;
    if let Ok(Some(turn)) = stream.reader.finish(event.data.len() as u64).await {
        head.extensions.insert(Arc::new(turn));
    }

    let body = stream.memory.reservation.hold(Bytes::from(event.encode()));
    let effect = policy.effect(&head, Some(&body), attempt_no);
    ExchangeEvent::Answered(Box::new(UpstreamResponse {
        head,
        effect,
        body: UpstreamBody::Whole(body),
    }))
}

impl CallStream<'_> {
    /// Relays events until the response arrives. Returns `None` if the stream ends or fails first.
    async fn find_response(&mut self, mut body: Reply) -> Option<Event> {
        let mut parser = Parser::default();
        loop {
            if self.reader.wait(parser.buffered_bytes() as u64).await.is_err() {
                metrics::unstored_body();
                self.last_event_id = None;
                return None;
            }

            let chunk = self.reader.read(body.frame()).await?.ok()?.into_data().unwrap_or_default();
            let peak = self.peak_bytes.max((parser.buffered_bytes() + chunk.len()) as u64);
            if peak > EVENT_BYTES_MAX || !self.memory.has_capacity(self.peak_bytes, peak) {
                tracing::warn!(bytes = peak, "an event of the upstream is too large to buffer");
                self.last_event_id = None;
                return None;
            }
            self.peak_bytes = peak;
            let mut rest = &chunk[..];
            while let Some(event) = parser.take_event(&mut rest) {
                if json_rpc::Reply::parse(&event.data).is_some() {
                    let _ = timeout(END_WAIT, body.frame()).await;
                    return Some(event);
                }
                self.relay(&event);
            }
        }
    }

    /// A slow client misses notifications, because it must not delay the execution.
    fn relay(&mut self, event: &Event) {
        if let Some(id) = &event.id {
            self.last_event_id = HeaderValue::from_bytes(id).ok().filter(|it| !it.is_empty());
        }
        self.pause = event.retry.unwrap_or(self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        let Some(client) = &self.policy.stream else { return };
        let is_request =
            || serde_json::from_slice(&event.data).is_ok_and(|it| member(it, "id").is_some());
        let backlog = client.backlog_bytes();
        if backlog as u64 <= self.policy.max_snapshot
            || (backlog <= BACKLOG_BYTES_MAX && is_request())
        {
            client.write_before_body(&self.head, &event.encode());
        }
    }

    /// Asks an MCP server for the rest of the stream, which executes nothing.
    async fn resume(
        &self,
        call: &UpstreamRequest,
        upstream: &Upstream,
        ends: Instant,
    ) -> Option<Reply> {
        let may_resume = self.policy.shape().can_resume_progress() && Instant::now() < ends;
        let last_event_id = self.last_event_id.clone().filter(|_| may_resume)?;
        sleep(self.pause).await;
        let mut request = Request::get(call.target.clone()).body(Body::empty()).ok()?;
        let (mut headers, case) = call.headers();
        for name in [CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT] {
            headers.remove(name);
        }
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        headers.insert("last-event-id", last_event_id);
        *request.headers_mut() = headers;
        case.apply(&mut request);
        let connection = upstream.fresh_connection().await.ok()?;
        let response = connection.send(upstream, request, None).await.ok()?;
        is_readable(&response, self.policy).then(|| response.into_body())
    }
}
