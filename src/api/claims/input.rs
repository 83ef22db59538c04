//! A claim's content: an HTTP request, a JSON payload or a caller-supplied fingerprint.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use protocol::Fingerprint;

use super::body::{ClaimBody, RequestBody, base64_bytes};
use crate::admission::Reservation;
use crate::config::is_target;
use crate::net::body::decompress::Content;
use crate::problem::Problem;
use crate::request::input::{ClaimContent, HttpRequest};
use crate::request::naming::Call;

/// The maximum decoded request body size, equal to the gateway's default.
const DECODED_MAX: u64 = 1 << 20;

/// The maximum number of entries in `request.headers`.
const HEADERS_MAX: usize = 64;

/// The maximum length of `request.target`, whose parameters are sorted in memory.
const TARGET_BYTES_MAX: usize = 64 << 10;

/// Extracts the claim's content. Decompressed bytes are charged to `reservation`.
pub(in crate::api) fn of(
    body: &ClaimBody<'_>,
    reservation: Reservation,
) -> Result<ClaimContent, Problem> {
    Ok(match (&body.request, body.payload, &body.fingerprint) {
        (Some(request), None, None) => {
            ClaimContent::Request(http_request(request, reservation)?.into())
        }
        (None, Some(payload), None) => {
            ClaimContent::Payload(Bytes::copy_from_slice(payload.get().as_bytes()))
        }
        (None, None, Some(text)) => {
            let fingerprint = Fingerprint::opaque(text);
            ClaimContent::Opaque(fingerprint.map_err(|error| Problem::invalid(error.to_string()))?)
        }
        _ => {
            let detail = "set one of \"request\", \"payload\" and \"fingerprint\"";
            return Err(Problem::invalid(detail));
        }
    })
}

/// The parts of a claim that determine its record.
pub(in crate::api) fn call(body: &ClaimBody<'_>, content: ClaimContent) -> Call {
    Call {
        operation: body.operation.as_ref().to_owned(),
        key: body.key.as_deref().map(str::to_owned),
        key_max: None,
        sub_account: body.sub_account.clone(),
        content: Some(content),
        omits_headers: body.request.as_ref().is_some_and(|request| request.headers.is_none()),
    }
}

fn http_request(
    request: &RequestBody<'_>,
    reservation: Reservation,
) -> Result<HttpRequest, Problem> {
    let method = request.method.parse::<Method>();
    let method = method.map_err(|_| Problem::invalid("\"request.method\" is not a method"))?;
    let target = Some(&request.target).filter(|target| is_target(target));
    let target = target.ok_or_else(|| {
        Problem::invalid("\"request.target\" must be a path, with its query if any and no spaces")
    })?;
    if target.len() > TARGET_BYTES_MAX {
        let detail = format!("\"request.target\" must have at most {TARGET_BYTES_MAX} bytes");
        return Err(Problem::invalid(detail));
    }
    let headers = headers(request)?;
    let content = Content::held(&headers, &bytes(request)?, DECODED_MAX, reservation)?;
    Ok(HttpRequest::new(method, target.clone().into_owned(), headers, content))
}

/// The request body before decompression.
fn bytes(request: &RequestBody<'_>) -> Result<Bytes, Problem> {
    match (&request.body, &request.body_base64) {
        (text, None) => Ok(text.as_deref().unwrap_or_default().to_owned().into()),
        (None, Some(text)) => base64_bytes("request.body_base64", text).map(Bytes::from),
        (Some(_), Some(_)) => {
            Err(Problem::invalid("set one of \"request.body\" and \"request.body_base64\""))
        }
    }
}

fn headers(request: &RequestBody<'_>) -> Result<HeaderMap, Problem> {
    let lines = request.headers.as_deref().unwrap_or_default();
    if lines.len() > HEADERS_MAX {
        let detail = format!("\"request.headers\" must have at most {HEADERS_MAX} lines");
        return Err(Problem::invalid(detail));
    }
    let mut headers = HeaderMap::with_capacity(lines.len());
    for (name, value) in lines {
        let name: HeaderName = name
            .parse()
            .map_err(|_| Problem::invalid(format!("{name:?} is not a valid header name")))?;
        if name == CONTENT_TYPE {
            let detail = "set the media type in \"request.content_type\"";
            return Err(Problem::invalid(detail));
        }
        let value = HeaderValue::from_str(value).map_err(|_| {
            Problem::invalid(format!("the value of the header {name} is malformed"))
        })?;
        headers.append(name, value);
    }
    if let Some(text) = &request.content_type {
        let value = HeaderValue::from_str(text)
            .map_err(|_| Problem::invalid("\"request.content_type\" is malformed"))?;
        headers.insert(CONTENT_TYPE, value);
    }
    Ok(headers)
}
