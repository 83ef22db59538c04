//! Sends a protected request upstream and receives its response.

mod buffer;
mod call_stream;
mod request;

use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response, response};
use protocol::policy::Effect;
use tokio::time::Instant;
use tracing::Instrument;

use self::buffer::{BodyDeadline, BufferOutcome, buffer};
pub(crate) use self::request::UpstreamRequest;
use super::headers::{self, Attempt};
use super::metrics;
use super::store_policy::StorePolicy;
use super::streaming_body::StreamingBody;
use super::upstream::{ClosingServer, Connection, Prefixed, Reply, SendError, Upstream};
use crate::config::Policy;
use crate::net::rpc::{RpcProtocol, trailer_frame};
use crate::net::tls::is_certificate_rejection;
use crate::protocols::effect::timing;
use crate::protocols::grpc;
use crate::telemetry::trace;

/// Buffer limit for a response that is not stored. It must be complete before the key is released,
/// and must not reach the client before then.
pub(super) const UNSTORED_BYTES_MAX: u64 = 1 << 20;

/// Tracks whether the client is still waiting for the response.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientPresence(Weak<()>);

impl ClientPresence {
    /// The client counts as waiting until the returned `Arc` is dropped.
    pub(crate) fn new() -> (Arc<()>, Self) {
        let client = Arc::new(());
        let waiting = Self(Arc::downgrade(&client));
        (client, waiting)
    }

    fn is_over(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// The result of one step of the exchange.
pub(crate) enum ExchangeEvent {
    /// A connection is ready; nothing was sent.
    Ready(Box<Connection>),
    /// The request is not sent, because its route is failing.
    Refused {
        /// When a retry may be sent.
        retry_after: Duration,
    },
    /// The request was definitely not sent.
    Unsent {
        /// Whether the connection was reused from the pool.
        pooled: bool,
    },
    /// The response arrived, and is buffered or ready to stream.
    Answered(Box<UpstreamResponse>),
    /// The request may have been sent, but there is no complete response.
    Broken,
    /// Like `Broken`, but a reused connection ended before any byte of the response.
    LostOnReuse(ClosingServer),
}

/// An upstream response.
pub(crate) struct UpstreamResponse {
    /// The unmodified status and headers. An extension holds the body's turn, if it has one.
    pub(crate) head: response::Parts,
    /// The response's effect on the key under the operation's policy.
    pub(crate) effect: Effect,
    /// The body.
    pub(crate) body: UpstreamBody,
}

/// An upstream response body.
pub(crate) enum UpstreamBody {
    /// Fully buffered.
    Whole(Bytes),
    /// Too large or too slow to store: a buffered prefix, followed by a stream.
    Flowing(Box<StreamingBody>),
}

impl UpstreamBody {
    pub(super) fn whole(&self) -> Option<&[u8]> {
        match self {
            Self::Whole(bytes) => Some(bytes),
            Self::Flowing(_) => None,
        }
    }
}

impl ExchangeEvent {
    fn label(&self) -> &'static str {
        match self {
            Self::Ready(_) => "ready",
            Self::Refused { .. } | Self::Unsent { .. } => "unsent",
            Self::Answered(_) => "answered",
            Self::Broken | Self::LostOnReuse(_) => "broken",
        }
    }
}

/// Gets a connection. `fresh` bypasses the pool.
pub(crate) async fn connect(upstream: Upstream, fresh: bool) -> ExchangeEvent {
    let connection =
        if fresh { upstream.fresh_connection().await } else { upstream.connection().await };
    match connection {
        Ok(connection) => ExchangeEvent::Ready(connection),
        Err(error) => {
            tracing::warn!(%error, "request not sent to the upstream");
            ExchangeEvent::Unsent { pooled: false }
        }
    }
}

/// Like [`connect`], for a new key on a route that has failed.
pub(crate) fn connect_unless_refused(
    mut upstream: Upstream,
    outgoing: &UpstreamRequest,
    policy: &Policy,
) -> impl Future<Output = ExchangeEvent> + Send + 'static {
    let probe = upstream.outage_probe(policy, outgoing.target.path(), &outgoing.headers().0);
    async move {
        match upstream.admit(probe).await {
            Ok(()) => connect(upstream, false).await,
            Err(retry_after) => ExchangeEvent::Refused { retry_after },
        }
    }
}

/// Sends the request and waits for the response. Nothing is sent unless the first byte is written
/// before `limit` on the boot clock.
pub(crate) fn send(
    outgoing: &UpstreamRequest,
    attempt: Attempt,
    connection: Box<Connection>,
    upstream: Upstream,
    limit: Duration,
    store_policy: StorePolicy,
    waiting: ClientPresence,
) -> impl Future<Output = ExchangeEvent> + Send + 'static {
    let mut request = outgoing.under(attempt);
    if store_policy.is_prefixed() {
        request.extensions_mut().insert(Prefixed);
    }
    let call = store_policy.shape().finishes_in_body().then(|| Box::new(outgoing.clone()));
    let span = trace::upstream(&mut request);
    async move {
        let started = Instant::now();
        let timer =
            store_policy.latency.as_ref().map(|latency| latency.begin(store_policy.max_execution));
        let report = upstream.report(&connection);
        let progress = match connection.send(&upstream, request, Some(limit)).await {
            Ok(response) => {
                let ends = started + store_policy.longest_body();
                let (policy, number) = (&store_policy, attempt.attempt_no);
                match call.filter(|_| call_stream::is_readable(&response, policy)) {
                    Some(call) => {
                        let receive = call_stream::receive;
                        Box::pin(receive(response, &call, &upstream, policy, number, ends)).await
                    }
                    None => receive(response, policy, number, &waiting, ends).await,
                }
            }
            Err(error) => failed_send(error),
        };
        if let (Some(timer), ExchangeEvent::Unsent { .. }) = (timer, &progress) {
            timer.forget();
        }
        match &progress {
            ExchangeEvent::Answered(reply) => match replica_result(&store_policy, reply) {
                Some((status, effect)) => report.responded(status, effect),
                None => report.unsent(),
            },
            ExchangeEvent::Refused { .. } | ExchangeEvent::Unsent { .. } => report.unsent(),
            ExchangeEvent::Ready(_) | ExchangeEvent::Broken | ExchangeEvent::LostOnReuse(_) => {
                drop(report);
            }
        }
        metrics::upstream(started.elapsed(), progress.label());
        trace::upstream_result(match &progress {
            ExchangeEvent::Answered(response) => Ok(response.head.status),
            failure => Err(failure.label()),
        });
        progress
    }
    .instrument(span)
}

/// How a response counts towards the ejection of its replica, if it does.
fn replica_result(policy: &StorePolicy, reply: &UpstreamResponse) -> Option<(u16, Effect)> {
    let status = policy.status(reply);
    let progress =
        policy.requires_journal().then(|| policy.progress(&reply.head, reply.body.whole()));
    match progress.flatten() {
        Some(progress) if progress.corrects_attempt() => None,
        Some(progress) if progress.lacks_required_journal() => Some((500, Effect::Release)),
        _ => Some((status, reply.effect)),
    }
}

fn failed_send(error: SendError) -> ExchangeEvent {
    match error {
        SendError::Unsent { pooled, source, .. } => {
            tracing::debug!(error = %source, pooled, "request not sent to the upstream");
            ExchangeEvent::Unsent { pooled }
        }
        SendError::Lost(error) if is_certificate_rejection(&error) => {
            tracing::warn!(
                error = crate::net::client::error_chain(&error),
                "the upstream rejected the client certificate; see upstream_cert_file"
            );
            ExchangeEvent::Unsent { pooled: false }
        }
        SendError::Lost(error) => {
            tracing::warn!(%error, "upstream connection lost before the response");
            ExchangeEvent::Broken
        }
        SendError::LostOnReuse(error, server) => {
            tracing::warn!(%error, reused = true, "upstream connection lost before the response");
            ExchangeEvent::LostOnReuse(server)
        }
    }
}

/// Fetches an upstream resource with a read-only request. Returns `None` on failure.
pub(crate) async fn read(
    request: Request<Body>,
    upstream: &Upstream,
    store_policy: &StorePolicy,
    waiting: &ClientPresence,
) -> Option<Box<UpstreamResponse>> {
    let connection = upstream.connection().await.ok()?;
    let response = connection.send(upstream, request, None).await.ok()?;
    match receive(response, store_policy, 1, waiting, Instant::now() + store_policy.buffer_wait)
        .await
    {
        ExchangeEvent::Answered(responded) => Some(responded),
        _ => None,
    }
}

/// Classifies and buffers a response. If the client has gone, buffering continues until `ends`.
async fn receive(
    response: Response<Reply>,
    store_policy: &StorePolicy,
    attempt_no: u32,
    waiting: &ClientPresence,
    ends: Instant,
) -> ExchangeEvent {
    let (mut head, mut body) = response.into_parts();
    if let Some(why) = headers::unusable(&head) {
        tracing::warn!("{why}");
        return ExchangeEvent::Broken;
    }
    let is_bare_status = match begin_frames(&mut head, &mut body).await {
        Ok(is_bare_status) => is_bare_status,
        Err(error) => return lost_body(&error),
    };
    timing::note_delay(&mut head, body.since_request());
    let (stored, limit) = store_policy.buffering(&head, attempt_no);
    // Without a body to abort, the head alone would acknowledge the outcome.
    let has_body = !is_bare_status && !http_body::Body::is_end_stream(&body);
    let is_live = stored && store_policy.may_stream(&head) && has_body;
    let stream = store_policy.stream.as_ref().filter(|_| is_live).inspect(|it| it.start(&head));
    let wait = stream.is_none().then_some(store_policy.buffer_wait);
    let body_deadline = stored.then(|| BodyDeadline::new(waiting, wait, ends));
    let buffered = buffer(&mut body, limit, store_policy, ends, body_deadline, stream).await;
    if let Some(stream) = stream {
        stream.close();
    }

    let flowing = |bytes, has_rest: bool, body: Reply| {
        let rest = has_rest.then(|| body.released_at_end());
        UpstreamBody::Flowing(Box::new(StreamingBody::new(bytes, rest, store_policy.max_execution)))
    };
    let (effect, body) = match buffered {
        Ok(BufferOutcome::Whole(bytes, turn)) => {
            if let Some(turn) = turn {
                head.extensions.insert(Arc::new(turn));
            }
            let effect = store_policy.confirmed_effect(&head, &bytes, attempt_no, body).await;
            (effect, UpstreamBody::Whole(bytes))
        }
        Ok(BufferOutcome::More(bytes, has_rest)) => {
            // A call that has run out of time is judged by what has arrived.
            let is_late = store_policy.shape().finishes_in_body() && Instant::now() >= ends;
            let effect = store_policy.effect(&head, is_late.then_some(&bytes[..]), attempt_no);
            (effect, flowing(bytes, has_rest, body))
        }
        Ok(BufferOutcome::Unaffordable(bytes, has_rest)) => {
            metrics::unstored_body();
            (store_policy.effect_unread(&head, attempt_no), flowing(bytes, has_rest, body))
        }
        Err(error) => return lost_body(&error),
    };
    ExchangeEvent::Answered(Box::new(UpstreamResponse { head, effect, body }))
}

/// Converts an RPC response for storage, and waits until its body begins: servers may send their
/// headers before they start work. Returns whether the body holds nothing but a status.
async fn begin_frames(head: &mut response::Parts, body: &mut Reply) -> Result<bool, axum::Error> {
    let Some(framing) = RpcProtocol::of_body(&head.headers) else { return Ok(false) };
    if grpc::convert_for_storage(&mut head.headers) {
        body.append_trailers(trailer_frame);
    }
    Ok(!body.peek().await?.is_some_and(|byte| framing.starts_message(byte)))
}

fn lost_body(error: &axum::Error) -> ExchangeEvent {
    tracing::warn!(%error, "upstream connection lost during the response body");
    ExchangeEvent::Broken
}
