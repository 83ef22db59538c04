//! Protects gRPC, gRPC-Web and Connect calls.
//!
//! gRPC sends a call's status in HTTP trailers; gRPC-Web is the same protocol with the trailers at
//! the end of the body. The gateway converts a protected gRPC response to gRPC-Web as it arrives,
//! and back for the client. Everything in between, including storage, sees an ordinary response.

mod delivery;
mod request;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, response};
use protocol::policy::check_stored_header;

pub(super) use self::delivery::deliver;
pub(super) use self::request::{adapt_headers, buffer_unless_open};
use super::upstream::Reply;
use crate::net::rpc::{RpcProtocol, STATUS, trailer_frame};

const GRPC: &str = "application/grpc";
const GRPC_WEB: &str = "application/grpc-web";

/// Converts an upstream response for storage, and waits until its body begins: servers may send
/// their headers before they start work. Returns whether the body holds nothing but a status.
pub(super) async fn receive(
    head: &mut response::Parts,
    body: &mut Reply,
) -> Result<bool, axum::Error> {
    let Some(protocol) = RpcProtocol::of_body(&head.headers) else { return Ok(false) };
    if protocol == RpcProtocol::Grpc && !head.headers.contains_key(STATUS) {
        replace_media_type(&mut head.headers, GRPC_WEB);
        head.headers.remove(CONTENT_LENGTH);
        body.append_trailers(trailer_frame);
    }
    Ok(!body.peek().await?.is_some_and(|byte| protocol.starts_message(byte)))
}

/// Whether a header of a response is one of the call's trailers, which are stored. gRPC sends them
/// as headers if there is no message, and unary Connect always does.
pub(super) fn is_stored_trailer(name: &HeaderName, headers: &HeaderMap, is_connect: bool) -> bool {
    let trailer = match name.as_str().strip_prefix("trailer-") {
        Some(trailer) if is_connect => trailer,
        _ if headers.contains_key(STATUS) && RpcProtocol::of_body(headers).is_some() => {
            name.as_str()
        }
        _ => return false,
    };
    check_stored_header(trailer).is_ok()
}

/// Keeps the suffix that names the message format, such as `+proto`.
fn replace_media_type(headers: &mut HeaderMap, media_type: &str) {
    let old = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let suffix = old.iter().position(|byte| matches!(byte, b'+' | b';')).unwrap_or(old.len());
    let new = HeaderValue::from_bytes(&[media_type.as_bytes(), &old[suffix..]].concat());
    headers.insert(CONTENT_TYPE, new.expect("both parts are valid in a header"));
}
