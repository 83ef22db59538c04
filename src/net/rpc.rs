//! The wire formats of gRPC, gRPC-Web and Connect.
//!
//! All three report a call's result as one of the same status codes, usually after the body and
//! under HTTP status 200.

mod code;
mod failure;
mod frames;
pub(crate) mod protobuf;
mod status;
#[cfg(test)]
mod tests;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName};
use serde::{Deserialize, Serialize};

pub(crate) use code::RpcCode;
pub(crate) use failure::{ErrorFormat, Failure};
pub(crate) use frames::{Splitter, trailer_frame};
pub(crate) use status::{RpcStatus, parse_trailers};

pub(crate) const STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(crate) const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
pub(crate) const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// Milliseconds to wait before a retry. A negative value forbids retries.
pub(crate) const PUSHBACK: HeaderName = HeaderName::from_static("grpc-retry-pushback-ms");

const CONNECT_VERSION: HeaderName = HeaderName::from_static("connect-protocol-version");

/// The headers that name the compression of frames.
pub(crate) const ENCODINGS: [HeaderName; 2] =
    [HeaderName::from_static("grpc-encoding"), HeaderName::from_static("connect-content-encoding")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum RpcProtocol {
    /// Frames, with the status in HTTP trailers.
    Grpc,
    /// Frames, the last of which holds the trailers.
    GrpcWeb,
    /// gRPC-Web in base64.
    GrpcWebText,
    /// Frames, the last of which holds the status as JSON.
    ConnectStream,
    /// Plain HTTP, with a JSON body for errors.
    ConnectUnary,
}

impl RpcProtocol {
    pub(crate) fn of_request(headers: &HeaderMap) -> Option<Self> {
        let is_connect = || headers.contains_key(CONNECT_VERSION);
        Self::of_body(headers).or_else(|| is_connect().then_some(Self::ConnectUnary))
    }

    /// The protocol of a request or response body that consists of frames.
    pub(crate) fn of_body(headers: &HeaderMap) -> Option<Self> {
        const TYPE: &[u8] = b"application/";
        const SUBTYPES: [(&str, RpcProtocol); 4] = [
            ("grpc", RpcProtocol::Grpc),
            ("grpc-web", RpcProtocol::GrpcWeb),
            ("grpc-web-text", RpcProtocol::GrpcWebText),
            ("connect", RpcProtocol::ConnectStream),
        ];
        let value = headers.get(CONTENT_TYPE)?.as_bytes().trim_ascii_start();
        // Each request asks several times, and nearly always about this type.
        if value.starts_with(b"application/json") {
            return None;
        }
        let (kind, rest) = value.split_at_checked(TYPE.len())?;
        let name = rest.split(|byte| matches!(byte, b'+' | b';')).next()?.trim_ascii_end();
        let known = SUBTYPES.iter().find(|(it, _)| name.eq_ignore_ascii_case(it.as_bytes()));
        known.filter(|_| kind.eq_ignore_ascii_case(TYPE)).map(|(_, protocol)| *protocol)
    }

    /// Whether a client may keep its request open while it reads the response.
    pub(crate) fn allows_request_streams(self) -> bool {
        matches!(self, Self::Grpc | Self::ConnectStream)
    }
}
