//! Delivers the response of a protected call in the client's protocol.
//!
//! Clients act on the status, so it is withheld until the body ends. With `stream = true`, that is
//! when the outcome is durable.

use std::io;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, TRAILER};
use http::{HeaderMap, HeaderValue, StatusCode, Version};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use protocol::policy::check_stored_header;

use super::{GRPC, GRPC_WEB, TrailerFilter, replace_media_type};
use crate::net::rpc::{DETAILS, Failure, MESSAGE, RpcProtocol, STATUS, Splitter, parse_trailers};
use crate::problem::{Code, Executed, Problem};
use crate::protocols::REPLAYED;

/// HTTP/1.1 sends only the trailers that the headers announce.
const ANNOUNCED: HeaderValue =
    HeaderValue::from_static("grpc-status, grpc-message, grpc-status-details-bin");

/// A response body on its way to the client.
struct Delivery {
    protocol: RpcProtocol,
    body: Body,
    splitter: Splitter,
    filter: TrailerFilter,
    /// A status that came in the headers, as from a bridge to HTTP/1.1 or from an operator.
    early_status: HeaderMap,
    is_replay: bool,
}

/// Adapts `response` to a client that called with `protocol` over HTTP `version`.
pub(in crate::protocols) fn deliver(
    protocol: RpcProtocol,
    version: Version,
    filter: TrailerFilter,
    mut response: Response,
) -> Response {
    if !response.status().is_success() || response.headers().contains_key(CONTENT_ENCODING) {
        return response;
    }
    if protocol != RpcProtocol::ConnectStream {
        repair_error_page(&mut response);
    }
    let (length, headers) = (response.body().size_hint().exact(), response.headers_mut());
    let (is_replay, has_status) = (headers.contains_key(REPLAYED), headers.contains_key(STATUS));
    let Some(stored) = RpcProtocol::of_body(headers) else {
        // The reconciler or an operator stored a response that is not an RPC's.
        let detail = "the call was executed, but its stored outcome is not an RPC response";
        let problem = || Problem::new(Code::ResponseNotReplayable, detail).into_response();
        return if is_replay { problem() } else { response };
    };
    if length == Some(0) && !has_status {
        return missing_status(is_replay).into_response();
    }
    let is_grpc = protocol == RpcProtocol::Grpc;
    if is_grpc {
        replace_media_type(headers, GRPC);
    }
    if length == Some(0) || (!is_grpc && (length.is_some() || has_status)) {
        return response;
    }
    if is_grpc && version != Version::HTTP_2 {
        headers.insert(TRAILER, ANNOUNCED);
    }
    let status = [STATUS, MESSAGE, DETAILS].into_iter();
    let early_status = status.filter_map(|it| Some((it.clone(), headers.remove(it)?))).collect();
    response.map(|body| {
        let splitter = Splitter::new(stored);
        let delivery = Delivery { protocol, body, splitter, filter, early_status, is_replay };
        Body::new(StreamBody::new(stream::unfold(Some(delivery), |it| async { it?.next().await })))
    })
}

/// Turns a proxy's error page that has a gRPC status into a response that every client accepts.
fn repair_error_page(response: &mut Response) {
    let headers = response.headers_mut();
    if RpcProtocol::of_body(headers).is_none() && headers.get(STATUS).is_some_and(|it| it != "0") {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_WEB));
        headers.remove(CONTENT_LENGTH);
        *response.status_mut() = StatusCode::OK;
        *response.body_mut() = Body::empty();
    }
}

impl Delivery {
    /// The next frame, and what remains to be delivered after it.
    async fn next(mut self) -> Option<(io::Result<Frame<Bytes>>, Option<Self>)> {
        let is_complete = loop {
            let Some(frame) = self.body.frame().await else { break true };
            let data = frame.ok().map(|frame| frame.into_data().unwrap_or_default());
            let Some(messages) = data.and_then(|data| self.splitter.push(data)) else {
                break false;
            };
            if !messages.is_empty() {
                return Some((Ok(Frame::data(self.protocol.encode(messages))), Some(self)));
            }
        };
        let status = if is_complete { self.status() } else { None };
        let last = status.or_else(|| self.failure());
        Some((last.ok_or_else(|| io::Error::other("the response ends within a message")), None))
    }

    fn status(&self) -> Option<Frame<Bytes>> {
        if self.protocol != RpcProtocol::Grpc {
            let (flags, payload) = self.splitter.final_frame()?;
            return Some(Frame::data(self.protocol.frame(flags, payload)));
        }
        let trailers = match self.splitter.final_frame() {
            Some((_, payload)) => (self.filter)(parse_trailers(payload)),
            None if self.splitter.is_between_messages() => self.early_status.clone(),
            None => return None,
        };
        let lines = trailers.iter().map(|(name, value)| (name.clone(), value.clone()));
        let lines =
            lines.filter(|it| !self.is_replay || check_stored_header(it.0.as_str()).is_ok());
        trailers.contains_key(STATUS).then(|| Frame::trailers(lines.collect()))
    }

    fn failure(&self) -> Option<Frame<Bytes>> {
        if !self.splitter.is_between_messages() {
            return None;
        }
        let failure = Failure::of(&missing_status(self.is_replay).into_response())?;
        Some(match self.protocol {
            RpcProtocol::Grpc => Frame::trailers(failure.trailers()),
            protocol => Frame::data(failure.final_frame(protocol)),
        })
    }
}

/// Earlier releases stored calls without their trailers. A status is never guessed.
fn missing_status(is_replay: bool) -> Problem {
    if is_replay {
        let detail = "the call was answered, but its status was not stored";
        return Problem::new(Code::ResponseNotReplayable, detail).with_executed(Executed::Unknown);
    }
    let detail = "the stream ended without a stored status; retry with the same key";
    Problem::new(Code::OutcomeUnknownReset, detail)
}
