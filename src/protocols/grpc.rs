//! Protects gRPC, gRPC-Web and Connect calls.
//!
//! gRPC sends a call's status in HTTP trailers; gRPC-Web is the same protocol with the trailers at
//! the end of the body. The gateway converts a protected gRPC response to gRPC-Web as it arrives,
//! and back for the client. Everything in between, including storage, sees an ordinary response.

mod delivery;
mod request;
mod response;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::policy::check_stored_header;

pub(super) use self::delivery::deliver;
pub(crate) use self::request::{RequestStream, adapt_headers, buffer_unless_open, watch_stream};
use crate::net::rpc::{RpcProtocol, STATUS};

const GRPC: &str = "application/grpc";
const GRPC_WEB: &str = "application/grpc-web";

/// Removes the trailers that must not reach a client.
pub(crate) type TrailerFilter = fn(HeaderMap) -> HeaderMap;

/// Converts the headers of a response for storage. Returns whether its trailers then have to be
/// appended to its body, as a [frame](crate::net::rpc::trailer_frame).
pub(crate) fn convert_for_storage(headers: &mut HeaderMap) -> bool {
    let has_trailers =
        RpcProtocol::of_body(headers) == Some(RpcProtocol::Grpc) && !headers.contains_key(STATUS);
    if has_trailers {
        replace_media_type(headers, GRPC_WEB);
        headers.remove(CONTENT_LENGTH);
    }
    has_trailers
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
