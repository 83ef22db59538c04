//! The responses of a router to a spelling of a path that it does not serve.
//!
//! They are usually stored, and `service::misrouted` removes them when another spelling arrives.

use http::HeaderMap;
use http::header::LOCATION;
use percent_encoding::percent_decode_str;
use protocol::policy::Effect;
use protocol::response::StoredHeader;

use super::journal::JOURNAL;
use super::{OUTCOME, ResponseParts};

/// Whether a stored status may be a router's. Its 307 and 308 release the key, and its 302 looks
/// like that of a handler which has added to `/orders/` and then shows `/orders`.
pub(crate) fn may_send(status: u16) -> bool {
    matches!(status, 301 | 404 | 405)
}

/// An FNV-1a hash that all spellings of a path have in common.
pub(crate) fn path_hash(path: &str) -> u32 {
    let bytes = percent_decode_str(path).filter(|it| *it != b'/').map(|it| it.to_ascii_lowercase());
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// The [`path_hash`] of a `Location`.
pub(crate) fn redirected_path(location: &[u8]) -> Option<u32> {
    Some(path_hash(http::Uri::try_from(location).ok()?.path()))
}

fn is_from_handler(headers: &HeaderMap) -> bool {
    headers.contains_key(OUTCOME) || headers.contains_key(JOURNAL)
}

/// The header to store with a response that a router could have sent, but a handler did.
pub(crate) fn handler_mark(status: u16, headers: &HeaderMap) -> Option<StoredHeader> {
    (may_send(status) && is_from_handler(headers))
        .then(|| StoredHeader { name: OUTCOME.to_string(), value: b"final".to_vec() })
}

/// Corrects the `usual` effect where it could not be undone later. `respelled` is the hash of a
/// path that is not spelled as its route is.
pub(super) fn effect(response: &ResponseParts<'_>, respelled: u32, usual: Effect) -> Effect {
    let ResponseParts { status, headers, body, attempt_no } = *response;
    let location = || redirected_path(headers.get(LOCATION)?.as_bytes());
    // A release after a takeover does not free the key, but lets the next attempt take over.
    let is_takeover = usual == Effect::Store && attempt_no > 1;
    let releases = match status {
        301 => (is_takeover || usual == Effect::Unknown) && location() == Some(respelled),
        _ => is_takeover && may_send(status),
    };
    if releases && body.is_some() && !is_from_handler(headers) { Effect::Release } else { usual }
}
