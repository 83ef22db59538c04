//! Converts stored responses to and from JSON.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::policy::{check_stored_header, is_never_stored};
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::body::{ResponseBody, base64_bytes};
use crate::claim::replay::digest_text;
use crate::config::{OperationSettings, RouteMatch};
use crate::net::body::decompress::is_malformed;
use crate::net::rpc::RpcProtocol;
use crate::problem::{Code, Executed, Problem};

/// The default media type of a `json` body.
const JSON: &str = "application/json";

/// The maximum number of response headers.
const HEADERS_MAX: usize = 64;

/// The maximum total header size, as for upstream responses.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// How much of an encoded body is checked.
const DECODED_BYTES_MAX: u64 = 4 << 20;

/// Validates a response against the operation's storage settings.
///
/// # Errors
///
/// Fails if it is invalid, too large or has a header that is not stored. Nothing is dropped
/// silently, because the caller can correct it.
pub(in crate::api) fn stored(
    route: &RouteMatch<'_>,
    body: &ResponseBody<'_>,
) -> Result<StoredResponse, Problem> {
    let operation = route.settings;
    if !route.can_store(body.status) {
        return Err(not_storable(body.status));
    }
    if body.headers.len() > HEADERS_MAX {
        let detail = format!("a response may have at most {HEADERS_MAX} header lines");
        return Err(Problem::invalid(detail));
    }
    let mut headers = Vec::with_capacity(body.headers.len() + 1);
    for (name, value) in &body.headers {
        headers.push(stored_header(operation, name, value)?);
    }
    let whole = match (&body.body_base64, body.json) {
        (Some(_), Some(_)) => {
            return Err(Problem::invalid("set one of \"body_base64\" and \"json\""));
        }
        (Some(text), None) => base64_bytes("body_base64", text)?,
        (None, Some(json)) => {
            if !headers.iter().any(|header| header.name == CONTENT_TYPE.as_str()) {
                let name = CONTENT_TYPE.as_str().to_owned();
                headers.push(StoredHeader { name, value: JSON.into() });
            }
            json.get().as_bytes().to_vec()
        }
        (None, None) => Vec::new(),
    };
    if matches!(body.status, 204 | 205 | 304) && !whole.is_empty() {
        return Err(Problem::invalid(format!("a response of status {} has no body", body.status)));
    }
    let most = operation.max_snapshot;
    if whole.len() as u64 > most.as_u64() {
        let detail = format!(
            "the body is larger than the operation's max_snapshot, {most}; nothing was changed: \
             set \"body_omitted\" instead"
        );
        return Err(Problem::new(Code::BodyTooLarge, detail).with_executed(Executed::Unknown));
    }
    if body.body_omitted && (body.body_base64.is_some() || body.json.is_some()) {
        return Err(Problem::invalid("\"body_omitted\" cannot be combined with a body"));
    }
    let of_headers = headers.iter().map(|header| header.name.len() + header.value.len());
    if of_headers.sum::<usize>() > HEADER_BYTES_MAX {
        let detail = format!("the response's headers have more than {HEADER_BYTES_MAX} bytes");
        return Err(Problem::invalid(detail));
    }
    check_rpc_status(route, body, &whole)?;
    let kept =
        if body.body_omitted { StoredBody::Omitted } else { StoredBody::Whole(whole.into()) };
    Ok(StoredResponse { status: body.status, headers, body: kept })
}

/// Refuses a response that a client could not decode.
///
/// # Errors
///
/// If its body is not in the encoding that it names.
pub(in crate::api) fn check_encoding(response: &StoredResponse) -> Result<(), Problem> {
    let StoredBody::Whole(body) = &response.body else { return Ok(()) };
    let lines = response.headers.iter().filter(|it| it.name == CONTENT_ENCODING.as_str());
    let lines = lines.filter_map(|it| Some((CONTENT_ENCODING, it.value[..].try_into().ok()?)));
    if is_malformed(&lines.collect(), body, DECODED_BYTES_MAX) {
        return Err(Problem::invalid(
            "the body is not in the encoding that Content-Encoding names, so no client could read \
             it; remove that header, or encode the body",
        ));
    }
    Ok(())
}

fn check_rpc_status(
    route: &RouteMatch<'_>,
    body: &ResponseBody<'_>,
    whole: &[u8],
) -> Result<(), Problem> {
    let headers = body.headers.iter();
    let headers =
        headers.filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)));
    let headers: HeaderMap = headers.collect();
    let protocol =
        RpcProtocol::of_body(&headers).filter(|_| !headers.contains_key(CONTENT_ENCODING));
    if protocol.is_some_and(|it| !it.is_framed(whole)) {
        return Err(Problem::invalid(
            "the body of an RPC response must consist of frames: put a zero byte and the length, \
             as four big-endian bytes, before each message",
        ));
    }
    let whole = (!body.body_omitted).then_some(whole);
    if route.can_store_response(body.status, headers, whole) {
        return Ok(());
    }
    Err(Problem::invalid(
        "the response's RPC status is missing or is not stored for this operation: release the \
         grant or report the outcome as unknown",
    ))
}

/// Explains why a status cannot be stored.
fn not_storable(status: u16) -> Problem {
    if !(200..=599).contains(&status) {
        return Problem::invalid("\"status\" must be 200 to 599");
    }
    if is_never_stored(status) {
        return Problem::invalid(format!(
            "status {status} is not a final outcome and is never stored: release the grant or \
             report the outcome as unknown"
        ));
    }
    Problem::invalid(
        "only 2xx is stored for a webhook or an operation with a natural key: release the grant so \
         that the request can be corrected",
    )
}

fn stored_header(
    operation: &OperationSettings,
    name: &str,
    value: &str,
) -> Result<StoredHeader, Problem> {
    let parsed: HeaderName = name
        .parse()
        .map_err(|_| Problem::invalid(format!("{name:?} is not a valid header name")))?;
    if !operation.stores_header(&parsed) {
        return Err(Problem::invalid(match check_stored_header(parsed.as_str()) {
            Ok(()) => format!(
                "the header {parsed} is not stored; add it to the operation's \"store_headers\""
            ),
            Err(never) => format!("the header {parsed} can never be stored: {never}"),
        }));
    }
    let value = HeaderValue::from_str(value)
        .map_err(|_| Problem::invalid(format!("the value of the header {parsed} is malformed")))?;
    Ok(StoredHeader { name: parsed.as_str().to_owned(), value: value.as_bytes().to_vec() })
}

/// The JSON representation of a stored response.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ResponseView<'a> {
    pub(crate) status: u16,
    #[serde(borrow)]
    #[schema(value_type = Vec<(String, String)>)]
    headers: Vec<(&'a str, Cow<'a, str>)>,
    #[serde(default, deserialize_with = "discard", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    body_base64: Option<Box<RawValue>>,
    /// The parsed body, if it is JSON.
    #[serde(default, deserialize_with = "discard", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    json: Option<&'a RawValue>,
    /// Whether the body was too large to store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    body_omitted: bool,
    /// The length of an omitted body, if known. `body_digest` is its RFC 9530 digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_digest: Option<String>,
}

impl<'a> ResponseView<'a> {
    pub(in crate::api) fn new(response: &'a StoredResponse) -> Self {
        let is_json = response.headers.iter().any(|header| {
            header.name == CONTENT_TYPE.as_str() && header.value.starts_with(JSON.as_bytes())
        });
        let body = match &response.body {
            StoredBody::Whole(body) => Some(body),
            StoredBody::Omitted | StoredBody::Measured(_) => None,
        };
        let measure = match &response.body {
            StoredBody::Measured(measure) => Some(measure),
            StoredBody::Whole(_) | StoredBody::Omitted => None,
        };
        let document = body.filter(|_| is_json).and_then(|body| serde_json::from_slice(body).ok());
        Self {
            status: response.status,
            headers: headers(response),
            body_base64: body.map(|body| base64_json(body)),
            json: document,
            body_omitted: body.is_none(),
            body_bytes: measure.map(|measure| measure.bytes),
            body_digest: measure.map(digest_text),
        }
    }
}

/// Skips a body when the CLI reads a record. `skip_deserializing` would remove it from the schema.
fn discard<'de, D: serde::Deserializer<'de>, T>(body: D) -> Result<Option<T>, D::Error> {
    serde::de::IgnoredAny::deserialize(body).map(|_| None)
}

/// Base64 as a JSON string. The serializer would examine each character for escaping.
fn base64_json(bytes: &[u8]) -> Box<RawValue> {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4 + 2);
    text.push('"');
    BASE64.encode_string(bytes, &mut text);
    text.push('"');
    RawValue::from_string(text).expect("quoted Base64 is JSON")
}

/// The header lines as text; a byte that is not UTF-8 is shown as a replacement character.
fn headers(response: &StoredResponse) -> Vec<(&str, Cow<'_, str>)> {
    let lines = response.headers.iter();
    lines.map(|header| (header.name.as_str(), String::from_utf8_lossy(&header.value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Policy;

    #[test]
    fn grpc_message_must_be_framed() {
        let (policy, _) = Policy::parse("policy.toml".as_ref(), "").unwrap();
        let route = policy.matching(&http::Method::POST, "/a.B/C");
        let headers = [["content-type", "application/grpc"], ["grpc-status", "0"]];
        for (body, is_accepted) in [
            (&b"\0\0\0\0\x03\n\x01a"[..], true),
            (b"\n\x01a", false),
            (b"\x82\x01\x01a", false),
            (b"\r\0\0\0\0", false),
            (b"\0\0\0\0\x04\n\x01a", false),
        ] {
            let body = BASE64.encode(body);
            let json = serde_json::json!({"status": 200, "headers": headers, "body_base64": body});
            let stored = stored(&route, &serde_json::from_str(&json.to_string()).unwrap());
            assert_eq!(stored.is_ok(), is_accepted, "{body}");
        }
    }
}
