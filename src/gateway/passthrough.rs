//! Proxies unprotected requests, which are streamed in both directions.
//!
//! Only a read that was lost on a reused connection is ever sent twice, and only to one server.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, future, stream};
use http::header::{AUTHORIZATION, TRAILER, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderValue, Method, Request};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::ext::ReasonPhrase;
use protocol::policy::Effect;

use super::headers::{self, Caller, STATUS, response_headers};
use super::shadow::OutcomeReporter;
use super::upstream::{
    ClosingServer, ConnectError, Protection, Reply, SendError, Source, Upstream, is_repeatable,
};
use super::websocket::Handshake;
use super::{loops, metrics, request};
use crate::net::header_case::HeaderCase;
use crate::net::idle::IdleTimer;
use crate::net::listener::{BodyFault, StreamTimeout};
use crate::problem::{Code, Executed, Problem, Style};

const CHUNKED: HeaderValue = HeaderValue::from_static("chunked");

/// Why there is no usable upstream response.
enum Failure {
    Unreachable(ConnectError),
    Unsent(axum::Error),
    Lost(axum::Error),
    Unusable(&'static str),
    TimedOut,
}

/// Proxies a request, rendering failures in `style`. If `key_ignored`, the response reports that
/// the key had no effect. `watch` receives the outcome for shadow mode.
pub(crate) async fn pass(
    upstream: &Upstream,
    head: &mut Parts,
    body: Body,
    caller: &Caller<'_>,
    style: Style,
    key_ignored: bool,
    mut watch: Option<OutcomeReporter>,
) -> Response {
    metrics::passed();
    StreamTimeout::enable(head);
    let body = match head.method {
        Method::GET | Method::HEAD => peek_empty_body(body).await,
        _ => body,
    };
    let is_sized = body.size_hint().exact().is_some();
    let mut outgoing = Request::new(body);
    *outgoing.headers_mut() = headers::request_headers(&head.headers, caller);
    HeaderCase::take(head).apply(&mut outgoing);
    loops::mark(outgoing.headers_mut(), head);
    if !is_sized {
        // Without this header, hyper omits a GET body of unknown length.
        outgoing.headers_mut().insert(TRANSFER_ENCODING, CHUNKED);
    }
    *outgoing.uri_mut() = request::target(head);
    *outgoing.method_mut() = head.method.clone();
    let handshake = match Handshake::begin(head, &mut outgoing, upstream) {
        Ok(handshake) => handshake,
        Err(problem) => return style.render(problem),
    };
    let source = Source::new((caller.address, head.headers.get(AUTHORIZATION)), &head.method)
        .at(head.uri.path());
    let response = respond(upstream, source, outgoing).await.and_then(|reply| {
        let (mut reply, body) = reply.into_parts();
        if let Some(switched) = handshake.and_then(|handshake| handshake.finish(&mut reply)) {
            return Ok(switched);
        }
        if let Some(why) = headers::unusable(&reply) {
            return Err(Failure::Unusable(why));
        }
        let mut body = match head.method {
            Method::HEAD => of_unknown_length(),
            _ => Body::new(body.with_trailers()),
        };
        if let Some(watch) = watch.take() {
            body = watch.on_response(&reply, body);
        }
        Ok(client_response(reply, body))
    });
    let mut response = response.unwrap_or_else(|failure| {
        if let Some(watch) = watch {
            watch.on_failure(matches!(failure, Failure::Unreachable(_) | Failure::Unsent(_)));
        }
        style.render(problem(&failure, &head.method))
    });
    if key_ignored {
        response.headers_mut().insert(STATUS, headers::IGNORED);
    }
    response
}

fn client_response(mut head: http::response::Parts, body: Body) -> Response {
    let mut response = Response::new(body);
    let trailers: Vec<_> =
        head.headers.get_all(TRAILER).iter().map(|it| (TRAILER, it.clone())).collect();
    *response.status_mut() = head.status;
    *response.headers_mut() = response_headers(head.headers);
    response.headers_mut().extend(trailers);
    if let Some(reason) = head.extensions.remove::<ReasonPhrase>() {
        response.extensions_mut().insert(reason);
    }
    response
}

/// Detects an empty body of unknown length. HTTP/2 clients may end the stream after the headers,
/// and upstreams may reject a GET or HEAD that declares a body.
async fn peek_empty_body(mut body: Body) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    let is_empty = |frame: &Frame<Bytes>| frame.data_ref().is_some_and(Bytes::is_empty);
    while let Some(first) = body.frame().await {
        if !first.as_ref().is_ok_and(is_empty) {
            let frames = stream::once(future::ready(first)).chain(BodyStream::new(body));
            return Body::new(StreamBody::new(frames));
        }
    }
    Body::empty()
}

/// Sends the request and waits for the response head. Upload progress restarts the timeout. The
/// response body has none, because a stream may be idle for hours and the client can disconnect.
async fn respond(
    upstream: &Upstream,
    source: Source,
    request: Request<Body>,
) -> Result<http::Response<Reply>, Failure> {
    let upstream =
        &upstream.for_request(request.headers()).with_source(source, Protection::Unprotected);
    let timer = IdleTimer::new(upstream.response_timeout());
    let progress = timer.clone();
    let mut request =
        request.map(|body| Body::new(body.inspect_frame(move |_| progress.restart())));
    let mut fresh = false;
    // Once an attempt may have arrived, a later failure must not report that nothing ran.
    let mut lost = None;
    let mut lost_by: Option<ClosingServer> = None;
    loop {
        let connection = match &lost_by {
            Some(server) => Box::pin(server.reconnect()).await,
            None if fresh => upstream.fresh_connection().await,
            None => upstream.connection().await,
        };
        let connection = match connection {
            Ok(connection) => connection,
            Err(error) => return Err(lost.unwrap_or(Failure::Unreachable(error))),
        };
        let copy = (connection.is_reused() && is_repeatable(&request)).then(|| copy_of(&request));
        timer.restart();
        let report = upstream.report(&connection);
        let sent = tokio::select! {
            sent = connection.send(upstream, request, None) => sent,
            () = timer.expired() => return Err(Failure::TimedOut),
        };

        // A request gets one more attempt, on a new connection.
        request = match (sent, copy) {
            (Ok(response), _) => {
                report.responded(response.status().as_u16(), Effect::Release);
                return Ok(response);
            }
            (Err(SendError::Unsent { request: Some(unsent), pooled: true, .. }), _) if !fresh => {
                *unsent
            }
            (Err(SendError::Unsent { .. }), Some(copy)) => copy,
            (Err(SendError::LostOnReuse(error, server)), Some(copy)) => {
                lost = Some(Failure::Lost(error));
                lost_by = Some(server);
                copy
            }
            (Err(SendError::Unsent { source, .. }), None) => {
                return Err(lost.unwrap_or(Failure::Unsent(source)));
            }
            (Err(SendError::Lost(error) | SendError::LostOnReuse(error, _)), _) => {
                return Err(Failure::Lost(error));
            }
        };
        fresh = true;
    }
}

/// Copies a request that has no body.
fn copy_of(request: &Request<Body>) -> Request<Body> {
    let mut copy = Request::new(Body::empty());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    *copy.extensions_mut() = request.extensions().clone();
    copy
}

/// An empty body of unknown length. It stops the server from adding `Content-Length: 0` to a HEAD
/// response, where the length describes the corresponding GET.
fn of_unknown_length() -> Body {
    Body::from_stream(stream::empty::<Result<Bytes, Infallible>>())
}

/// Maps a failure to a problem. Without a key, a request that may have executed is retryable only
/// if its method is idempotent (RFC 9110, 9.2.2).
fn problem(failure: &Failure, method: &Method) -> Problem {
    if let Some(problem) = client_fault(failure, method) {
        return problem;
    }
    let again = method.is_idempotent();
    match failure {
        Failure::Unreachable(error) => unreachable(error),
        Failure::Unsent(error) => unreachable(error),
        Failure::Lost(error) => {
            tracing::warn!(%error, "upstream connection lost");
            let detail = "the upstream connection was lost; the request may have been executed";
            Problem::new(Code::OutcomeUnknownReset, detail).with_retryable(again)
        }
        Failure::Unusable(why) => {
            tracing::warn!("{why}");
            let detail = format!("{why}; the request may have been executed");
            Problem::new(Code::OutcomeUnknownReset, detail).with_retryable(again)
        }
        Failure::TimedOut => {
            let detail = "the upstream timed out; the request may have been executed";
            Problem::new(Code::OutcomeUnknown, detail).with_retryable(again)
        }
    }
}

/// Returns a client error if an incomplete request body caused the failure. The upstream may have
/// acted on the part it received.
fn client_fault(failure: &Failure, method: &Method) -> Option<Problem> {
    let (error, executed) = match failure {
        Failure::Unsent(error) => (error, Executed::No),
        Failure::Lost(error) => (error, Executed::Unknown),
        Failure::Unreachable(_) | Failure::Unusable(_) | Failure::TimedOut => return None,
    };
    let problem = match BodyFault::behind(error)? {
        BodyFault::Broken => Problem::invalid("the body is truncated or malformed"),
        BodyFault::Late => Problem::new(Code::BodyTimeout, "the request body timed out")
            .with_retryable(executed == Executed::No || method.is_idempotent()),
    };
    Some(problem.with_executed(executed))
}

fn unreachable(error: &dyn std::error::Error) -> Problem {
    tracing::warn!(%error, "the upstream could not be reached");
    let detail = "the upstream could not be reached; the request was not executed";
    Problem::new(Code::UpstreamUnreachable, detail)
}
