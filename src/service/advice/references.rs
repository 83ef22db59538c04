//! Guesses which field of a payment an operator would search for.

use crate::net::json::members;
use crate::net::raw_json;
use crate::service::claim_input::HttpRequest;

/// The likeliest come first. Only these are reported, so no text of a body reaches the advice.
const NOUNS: [&str; 10] = [
    "order",
    "reference",
    "merchant",
    "invoice",
    "booking",
    "cart",
    "checkout",
    "payment",
    "charge",
    "customer",
];
const SUFFIXES: [&str; 7] = ["", "id", "no", "number", "code", "ref", "reference"];
const NAME_BYTES_MAX: usize = 24;

/// A larger body is not worth parsing for a guess.
const BODY_BYTES_MAX: usize = 16 << 10;

/// The field as `references` would name it.
pub(super) fn guess(request: &HttpRequest) -> Option<String> {
    let body = &request.content.body[..];
    let body = if body.len() <= BODY_BYTES_MAX { body } else { &[] };
    let query = request.target.split_once('?').map_or("", |(_, query)| query);

    let in_query = form_urlencoded::parse(query.as_bytes());
    let mut fields = Vec::from_iter(in_query.map(|(name, _)| ("query:", name)));
    if let Some(document) = raw_json::parse(body) {
        let scalars = members(document).filter(|(_, value)| !value.get().starts_with(['{', '[']));
        fields.extend(scalars.map(|(name, _)| ("/", name)));
    } else {
        fields.extend(form_urlencoded::parse(body).map(|(name, _)| ("form:", name)));
    }

    let ranked = fields.iter().filter_map(|(place, name)| Some((rank(name)?, place, name)));
    ranked.min().map(|(_, place, name)| format!("{place}{name}"))
}

fn rank(name: &str) -> Option<usize> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let name = name.to_ascii_lowercase().replace(['_', '-'], "");
    let is_named =
        |noun: &str| name.strip_prefix(noun).is_some_and(|rest| SUFFIXES.contains(&rest));
    NOUNS.into_iter().position(is_named)
}
