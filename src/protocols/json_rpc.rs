//! JSON-RPC requests under `profile = "json-rpc"`.

mod delivery;
mod response;

use protocol::fingerprint::{Place, Rules};

pub(super) use self::delivery::deliver;
use crate::net::event_stream::events;
use crate::net::json::{member, members};
use crate::net::json_rpc::{CallKind, Message, Reply, with_members};
use crate::net::raw_json;

/// The version of fingerprints that cover a [`normalized`] call. Feature version 8 writes them.
pub(super) const FINGERPRINT_VERSION: u8 = 0x82;

/// Returns `None` if `body` is not JSON-RPC.
pub(super) fn message(body: &[u8]) -> Option<Message> {
    Message::of(raw_json::parse(body)?)
}

/// The event that is stored of a [stream of progress](super::RequestShape::has_progress).
pub(crate) fn result_event(stream: &[u8]) -> Option<Vec<u8>> {
    events(stream).find(|event| Reply::parse(&event.data).is_some()).map(|event| event.encode())
}

/// A call without what differs between its attempts, or `None` if `body` is not a call.
pub(super) fn normalized(body: &[u8], rules: &Rules) -> Option<Vec<u8>> {
    let document = raw_json::parse_strictly(body)?;
    let mut removed = match Message::of(document)?.call()?.kind {
        // The last round of a call has the user's input, and a retry begins without it.
        CallKind::Tool => vec![("inputResponses", None), ("requestState", None)],
        _ => Vec::new(),
    };
    let is_metadata = |it: &Place| it.to_string().starts_with("/params/_meta");
    if !rules.only_places().is_some_and(|places| places.iter().any(is_metadata)) {
        removed.push(("_meta", None));
    }
    let parameters = member(document, "params").map(|it| match members(it).next() {
        Some(_) => with_members(it, &removed),
        None => it.get().to_owned(),
    });
    // The constant ID keeps a call distinct from a notification.
    Some(with_members(document, &[("id", Some("0")), ("params", parameters.as_deref())]).into())
}
