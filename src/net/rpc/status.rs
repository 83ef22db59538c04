//! Reads the status of a call from its response.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode;
use serde::Deserialize;

use super::frames::{COMPRESSED, FINAL_BYTES_MAX, Splitter};
use super::{ENCODINGS, MESSAGE, RpcCode, RpcProtocol, STATUS};
use crate::net::body::decompress::decode;
use crate::net::surrogates;

/// Maximum size of a body after its `Content-Encoding` is removed: the largest `max_snapshot`.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Maximum number of trailers, as for the headers of an upstream response.
const TRAILERS_MAX: usize = 1024;

/// How a call ended.
#[derive(Debug)]
pub(crate) struct RpcStatus {
    pub(crate) code: RpcCode,
    pub(crate) message: String,
    /// The response's headers and trailers together.
    pub(crate) metadata: HeaderMap,
    /// Whether the server sent a response message before the status.
    pub(crate) follows_message: bool,
}

#[derive(Deserialize)]
struct ConnectError {
    code: String,
    message: Option<String>,
}

#[derive(Deserialize)]
struct EndOfStream {
    error: Option<ConnectError>,
    metadata: Option<BTreeMap<String, Vec<String>>>,
}

impl RpcStatus {
    /// Returns `None` if the response has no readable status, as for a unary Connect success. The
    /// trailers of gRPC must be appended to `body` as a [frame](super::trailer_frame).
    pub(crate) fn read(protocol: RpcProtocol, headers: &HeaderMap, body: &[u8]) -> Option<Self> {
        let body = decode(headers.get(CONTENT_ENCODING), body, BODY_BYTES_MAX)?;
        if protocol == RpcProtocol::ConnectUnary {
            let error = serde_json::from_slice(&surrogates::lossy(&body)).ok()?;
            let lines = headers.iter().map(|(name, value)| {
                (name.as_str().trim_start_matches("trailer-").as_bytes(), value.as_bytes())
            });
            return Some(Self::of_connect(Some(error), header_map(lines), false));
        }
        let mut splitter = Splitter::new(protocol);
        let follows_message = !splitter.push(Bytes::from(body.into_owned()))?.is_empty();
        let payload = match splitter.final_frame() {
            Some((flags, payload)) if flags & COMPRESSED != 0 => {
                let encoding = ENCODINGS.iter().find_map(|name| headers.get(name))?;
                decode(Some(encoding), payload, FINAL_BYTES_MAX)?
            }
            Some((_, payload)) => Cow::Borrowed(payload),
            None if splitter.is_between_messages() => Cow::default(),
            None => return None,
        };
        if protocol != RpcProtocol::ConnectStream {
            return Self::of_grpc(joined(headers, &parse_trailers(&payload)), follows_message);
        }
        let EndOfStream { error, metadata } =
            serde_json::from_slice(&surrogates::lossy(&payload)).ok()?;
        let lines = metadata.iter().flatten().flat_map(|(name, values)| {
            values.iter().map(|value| (name.as_bytes(), value.as_bytes()))
        });
        Some(Self::of_connect(error, joined(headers, &header_map(lines)), follows_message))
    }

    fn of_grpc(metadata: HeaderMap, follows_message: bool) -> Option<Self> {
        let mut codes = metadata.get_all(STATUS).iter().map(|it| RpcCode::from_number(it.as_ref()));
        let first = codes.next()?;
        let code = if codes.all(|code| code == first) { first } else { RpcCode::Unknown };
        let message = metadata.get(MESSAGE).map_or(&[][..], HeaderValue::as_bytes);
        let message = percent_decode(message).decode_utf8_lossy().into_owned();
        Some(Self { code, message, metadata, follows_message })
    }

    fn of_connect(error: Option<ConnectError>, metadata: HeaderMap, follows_message: bool) -> Self {
        let code = error.as_ref().map_or(RpcCode::Ok, |error| RpcCode::from_name(&error.code));
        let message = error.and_then(|error| error.message).unwrap_or_default();
        Self { code, message, metadata, follows_message }
    }
}

/// Parses the payload of gRPC-Web's final frame, skipping invalid lines.
pub(crate) fn parse_trailers(payload: &[u8]) -> HeaderMap {
    header_map(payload.split(|byte| *byte == b'\n').filter_map(|line| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        Some((&line[..colon], line[colon + 1..].trim_ascii()))
    }))
}

fn header_map<'a>(lines: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> HeaderMap {
    let parse = |(name, value)| {
        Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(value).ok()?))
    };
    lines.filter_map(parse).take(TRAILERS_MAX).collect()
}

fn joined(headers: &HeaderMap, trailers: &HeaderMap) -> HeaderMap {
    headers.iter().chain(trailers).map(|(name, value)| (name.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_error_with_half_an_emoji_keeps_its_code() {
        let body = br#"{"code":"not_found","message":"cut \ud83d"}"#;
        let status = RpcStatus::read(RpcProtocol::ConnectUnary, &HeaderMap::new(), body).unwrap();
        assert!(status.code == RpcCode::from_name("not_found"));
        assert_eq!(status.message, "cut \u{fffd}");
    }
}
