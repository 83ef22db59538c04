//! The responses of a router to a spelling of a path that it does not serve.
//!
//! They are usually stored, and `service::misrouted` removes them when another spelling arrives.

use http::HeaderMap;
use http::header::LOCATION;
use percent_encoding::percent_decode_str;
use protocol::policy::Effect;
use protocol::response::StoredHeader;
use serde_json::Value;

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

/// Words with which a router, or an application's catch-all handler, names what it lacks.
const ABOUT_ROUTING: &str =
    "endpoint handler page path route router routes routing slash static uri url";

/// Words that do not say what is missing.
const GENERIC: &str = "a about an api be blank can cannot could delete does err error exist fail \
    failed find for found here http is no not notfound nothing on patch post put request requested \
    resource server sorry such t that the this unknown was";

/// Whether a `404` says that something other than its route is missing, as "No such customer"
/// does. Only a handler knows that, and it may have had effects. A page can say anything.
pub(crate) fn names_a_cause(status: u16, body: &[u8]) -> bool {
    let text = str::from_utf8(body).unwrap_or_default().trim_start();
    if status != 404 || text.starts_with('<') {
        return false;
    }
    let text = serde_json::from_str(text).map_or_else(|_| text.to_owned(), |it| strings_in(&it));
    // Paths, timestamps and IDs are not words.
    let is_prose = |token: &&str| !token.contains(|it: char| it == '/' || it.is_ascii_digit());
    let tokens = text.split_whitespace().filter(is_prose);
    let words = tokens.flat_map(|it| it.split(|it: char| !it.is_alphabetic()));
    let mut words = words.filter(|it| !it.is_empty());
    let is_in = |list: &str, word| list.split(' ').any(|it| it.eq_ignore_ascii_case(word));
    !words.clone().any(|it| is_in(ABOUT_ROUTING, it)) && words.any(|it| !is_in(GENERIC, it))
}

fn strings_in(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{text} "),
        Value::Array(items) => items.iter().map(strings_in).collect(),
        Value::Object(members) => members.values().map(strings_in).collect(),
        _ => String::new(),
    }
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
    let is_routers = |body| !names_a_cause(status, body) && !is_from_handler(headers);
    if releases && body.is_some_and(is_routers) { Effect::Release } else { usual }
}

#[cfg(test)]
mod tests {
    use super::names_a_cause;

    #[test]
    fn only_a_handlers_404_names_a_cause() {
        for body in [
            "",
            "404 page not found\n",
            "<!DOCTYPE html><pre>Cannot POST /pay/</pre>",
            "Sorry can't find that!",
            r#"{"detail":"Not Found"}"#,
            r#"{"message":"Cannot POST /pay/","error":"Not Found","statusCode":404}"#,
            r#"{"message":"The route Pay could not be found."}"#,
            r#"{"timestamp":"2026-01-01T00:00:00Z","error":"Not Found","path":"/pay/"}"#,
            r#"{"type":"about:blank","detail":"No static resource pay."}"#,
        ] {
            assert!(!names_a_cause(404, body.as_bytes()), "{body}");
        }
        for body in [
            "No such customer: cus_1",
            r#"{"error":{"code":"order_not_found"}}"#,
            r#"{"errors":["Bestellung fehlt"],"instance":"/pay/"}"#,
        ] {
            assert!(names_a_cause(404, body.as_bytes()), "{body}");
        }
    }
}
