//! Addresses replays and oncegate's own errors to the JSON-RPC call that is being served.
//!
//! Clients match responses to calls by ID alone. A response with the ID of an earlier attempt would
//! go to whichever call has that ID now.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::response::Parts;
use http::{HeaderValue, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::net::body::decompress::decode;
use crate::net::event_stream::{self, Event, events, is_event_stream};
use crate::net::json::{elements, member};
use crate::net::json_rpc::{Call, CallKind, Reply, with_members};
use crate::net::offload;
use crate::problem::{Code, Problem, Summary};
use crate::protocols::REPLAYED;

const JSON: &str = "application/json";

/// The largest stored body that is decompressed.
const DECODED_BYTES_MAX: usize = 1 << 20;

/// Headers that a rewritten body invalidates.
const DIGESTS: [&str; 5] = ["content-digest", "content-md5", "digest", "etag", "repr-digest"];

/// Adapts a response to `call`, which is `None` if the request is not one or was not read.
pub(crate) async fn deliver(call: Option<&Call>, response: Response) -> Response {
    let (headers, is_buffered) =
        (response.headers(), response.body().size_hint().exact().is_some());
    match call {
        _ if response.extensions().get::<Code>().is_some() => error(call, response).await,
        Some(call) if is_buffered && headers.contains_key(REPLAYED) => replay(call, response).await,
        Some(call)
            if !is_buffered
                && is_event_stream(headers)
                && !headers.contains_key(CONTENT_ENCODING) =>
        {
            response.map(|body| reporting_failure(call.clone(), body))
        }
        _ => response,
    }
}

/// Converts a problem. Version 1 of MCP's clients reads an error only under status 200, but clients
/// need 401 and 403 to sign in.
async fn error(call: Option<&Call>, problem: Response) -> Response {
    let (mut head, body) = problem.into_parts();
    // Without its summary, a problem is not converted again.
    let Some(Summary { detail, .. }) = head.extensions.remove() else {
        return Response::from_parts(head, body);
    };
    let name = head.extensions.get::<Code>().map_or("", |code| code.name());
    let data: Value = serde_json::from_slice(&bytes(body).await).unwrap_or_default();
    let message = format!("{name}: {detail}");
    let error = json!({ "code": head.status.as_u16(), "message": message, "data": data });
    if call.is_some() && !matches!(head.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        head.status = StatusCode::OK;
    }
    let id = call.map_or("null", |call| &call.id);
    rewritten(head, JSON, format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{error}}}"#).into())
}

/// Ends a broken stream with an error. Its client would otherwise wait for its own timeout.
fn reporting_failure(call: Call, body: Body) -> Body {
    Body::from_stream(stream::unfold(Some((call, body)), |state| async {
        let (call, mut body) = state?;
        if let Ok(frame) = body.frame().await? {
            return Some((Ok(frame.into_data().unwrap_or_default()), Some((call, body))));
        }
        let detail = "the stream ended without a stored result; retry with the same key";
        let problem = Problem::new(Code::OutcomeUnknownReset, detail).into_response();
        let event =
            Event::message(bytes(error(Some(&call), problem).await.into_body()).await.into());
        // The stream may have broken within an event.
        Some((Ok::<_, Infallible>(Bytes::from([&b"\n\n"[..], &event.encode()].concat())), None))
    }))
}

async fn replay(call: &Call, stored: Response) -> Response {
    let (head, body) = stored.into_parts();
    let (body, retry) = (bytes(body).await, call.clone());
    if let Some(replay) = offload::run(body.len(), move || readdressed(&retry, head, body)).await {
        return replay;
    }
    let detail = "the call was executed, but its stored outcome has no JSON-RPC response";
    error(Some(call), Problem::new(Code::ResponseNotReplayable, detail).into_response()).await
}

/// Keeps only the responses of a stream: its progress and its requests concern the first attempt.
fn readdressed(call: &Call, mut head: Parts, stored: Bytes) -> Option<Response> {
    let body = decode(head.headers.get(CONTENT_ENCODING), &stored, DECODED_BYTES_MAX)?;
    if is_event_stream(&head.headers) {
        let mut stream = Vec::new();
        for mut event in events(&body) {
            let Some(reply) = Reply::parse(&event.data) else { continue };
            event.data = addressed(call, reply);
            stream.extend(event.encode());
        }
        return (!stream.is_empty()).then(|| rewritten(head, event_stream::MEDIA_TYPE, stream));
    }
    let message = match Reply::parse(&body) {
        Some(reply) => addressed(call, reply),
        None if head.status.is_success() => {
            let reply = format!(r#"{{"jsonrpc":"2.0","result":{}}}"#, as_result(call, &body)?);
            addressed(call, Reply::parse(reply.as_bytes())?)
        }
        None => {
            let failure = as_error(call, head.status, &body);
            head.status = StatusCode::OK;
            failure
        }
    };
    if head.status.is_success() {
        head.status = StatusCode::OK;
    }
    Some(match (call.kind, head.status) {
        (CallKind::AgentStream, StatusCode::OK) => {
            rewritten(head, event_stream::MEDIA_TYPE, Event::message(message).encode())
        }
        _ => rewritten(head, JSON, message),
    })
}

fn addressed(call: &Call, reply: Reply<'_>) -> Vec<u8> {
    let lacks_type =
        |result: &&RawValue| call.needs_result_type && member(result, "resultType").is_none();
    let untyped = reply.outcome.ok().filter(lacks_type);
    let typed = untyped.map(|it| with_members(it, &[("resultType", Some("\"complete\""))]));
    let mut changes = vec![("id", Some(&*call.id))];
    changes.extend(typed.as_deref().map(|result| ("result", Some(result))));
    with_members(reply.document, &changes).into()
}

/// Makes a result of the plain JSON that an operator or the reconciler has stored.
fn as_result(call: &Call, body: &[u8]) -> Option<String> {
    let document: &RawValue = serde_json::from_slice(body).ok()?;
    let first_block = member(document, "content").and_then(|it| elements(it).next());
    let text = document.get();
    if call.kind != CallKind::Tool || first_block.is_some_and(|it| member(it, "type").is_some()) {
        return Some(text.to_owned());
    }
    let content = json!([{ "type": "text", "text": text }]);
    Some(match text.starts_with('{') {
        true => format!(r#"{{"content":{content},"structuredContent":{text}}}"#),
        false => format!(r#"{{"content":{content}}}"#),
    })
}

/// Makes an error of a stored failure that is not JSON-RPC, such as a declined payment.
fn as_error(call: &Call, status: StatusCode, body: &[u8]) -> Vec<u8> {
    let data: Value =
        serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into());
    let message = format!("the call ended with status {status}");
    let error = json!({ "code": status.as_u16(), "message": message, "data": data });
    format!(r#"{{"jsonrpc":"2.0","id":{},"error":{error}}}"#, call.id).into()
}

fn rewritten(mut head: Parts, media_type: &'static str, body: Vec<u8>) -> Response {
    head.headers.remove(CONTENT_LENGTH);
    head.headers.remove(CONTENT_ENCODING);
    for name in DIGESTS {
        head.headers.remove(name);
    }
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    Response::from_parts(head, body.into())
}

/// The bytes of a body that is already in memory.
async fn bytes(body: Body) -> Bytes {
    body.collect().await.map(|it| it.to_bytes()).unwrap_or_default()
}
