//! Converts HTTP messages to and from the JSON of the claims API.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use serde_json::{Value, json};

use crate::BoxError;

/// No operation stores a larger body. Buffering stops just beyond it.
const BODY_MAX: usize = 1 << 20;

/// The body of requests and responses that pass through the middleware.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

pub(crate) fn boxed<B>(body: B) -> Body
where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    body.map_err(Into::into).boxed_unsync()
}

/// Describes a message, and returns an unread equivalent of its body.
pub(crate) async fn describe(
    headers: &HeaderMap,
    mut body: Body,
) -> Result<(Value, Body), BoxError> {
    let (mut bytes, mut trailers) = (Vec::new(), None);
    while bytes.len() <= BODY_MAX {
        let Some(frame) = body.frame().await else { break };
        match frame?.into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }
    let headers = Vec::from_iter(
        headers.iter().map(|(name, value)| (name.as_str(), latin1(value.as_bytes()))),
    );
    let mut description = json!({ "headers": headers });
    let bytes = Bytes::from(bytes);
    if bytes.len() > BODY_MAX {
        let frames = stream::iter([Ok(Frame::data(bytes))]).chain(BodyStream::new(body));
        return Ok((description, Body::new(StreamBody::new(frames))));
    }
    description["body_base64"] = BASE64_STANDARD.encode(&bytes).into();
    Ok((description, boxed(Full::new(bytes).with_trailers(std::future::ready(trailers.map(Ok))))))
}

/// The `headers` of a server response, which has validated them.
pub(crate) fn headers(message: &Value) -> HeaderMap {
    let parse = |line: &Value| {
        let value = Vec::from_iter(line[1].as_str()?.chars().map(|it| it as u8));
        Some((HeaderName::try_from(line[0].as_str()?).ok()?, HeaderValue::try_from(value).ok()?))
    };
    message["headers"].as_array().into_iter().flatten().filter_map(parse).collect()
}

/// Builds the response that the server described, if it described one.
pub(crate) fn response(message: &Value) -> Option<Response<Body>> {
    let body = BASE64_STANDARD.decode(message["body_base64"].as_str()?).ok()?;
    let mut response = Response::new(boxed(Full::from(body)));
    *response.status_mut() =
        StatusCode::from_u16(message["status"].as_u64()?.try_into().ok()?).ok()?;
    *response.headers_mut() = headers(message);
    Some(response)
}

/// An error response for when the server provided none.
pub(crate) fn problem(status: StatusCode) -> Response<Body> {
    let unavailable = "the idempotency service is unavailable; retry with the same key";
    let (code, retryable, executed, detail) = match status {
        StatusCode::BAD_REQUEST => ("invalid-request", false, "no", "the body is incomplete"),
        StatusCode::SERVICE_UNAVAILABLE => ("shard-unavailable", true, "no", unavailable),
        StatusCode::GATEWAY_TIMEOUT => ("outcome-unknown", true, "unknown", unavailable),
        _ => ("internal", false, "unknown", "the idempotency middleware failed; see its log"),
    };
    let body = json!({
        "status": status.as_u16(), "code": code, "detail": detail,
        "retryable": retryable, "executed": executed,
    });
    let item = format!("{code}; retryable=?{}; executed={executed}", u8::from(retryable));
    let mut response = Response::builder()
        .status(status)
        .header("content-type", "application/problem+json")
        .header("idempotency-problem", item);
    if retryable {
        response = response.header("retry-after", 1);
    }
    response.body(boxed(Full::from(body.to_string()))).expect("the headers are valid")
}

/// Writes each byte as one character, because JSON cannot hold arbitrary bytes.
pub(crate) fn latin1(bytes: &[u8]) -> String {
    bytes.iter().map(|&it| char::from(it)).collect()
}
