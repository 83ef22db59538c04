//! Compares bodies by their meaning. Findings name members and never values, which may be secret.

use serde_json::{Map, Value};

use crate::advice::headers::mentions;
use crate::net::event_stream::events;

/// Reads JSON or a form. Anything else becomes one string.
pub(super) fn parse(body: &[u8]) -> Value {
    if let Ok(json) = serde_json::from_slice(body) {
        return json;
    }
    let text = String::from_utf8_lossy(body);
    // A multipart body gets a random boundary each time that it is sent.
    if let Some(boundary) = text.lines().next().filter(|line| line.starts_with("--")) {
        return text.replace(boundary, "").into();
    }
    if !text.split('&').all(is_form_field) {
        return text.into();
    }
    let mut form = Map::new();
    for (name, value) in form_urlencoded::parse(body) {
        let value = match form.get(name.as_ref()).and_then(Value::as_str) {
            Some(earlier) => format!("{earlier}&{value}"),
            None => value.into_owned(),
        };
        form.insert(name.into_owned(), value.into());
    }
    form.into()
}

fn is_form_field(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.[]%".contains(&byte);
    text.split_once('=').is_some_and(|(name, _)| name.bytes().all(is_plain))
}

/// Where two bodies first differ, as in `/order/id`, or `the body` if they have no members.
pub(super) fn difference(one: &Value, other: &Value) -> Option<String> {
    let pointer = differing_member(one, other)?;
    Some(if pointer.is_empty() { "the body".to_owned() } else { pointer })
}

fn differing_member(one: &Value, other: &Value) -> Option<String> {
    let (Value::Object(left), Value::Object(right)) = (one, other) else {
        return (one != other).then(String::new);
    };
    let mut names = left.keys().chain(right.keys());
    names.find_map(|name| Some(format!("/{name}{}", differing_member(&one[name], &other[name])?)))
}

/// A member that only `expected` has. A name with digits may be an ID, and does not count.
pub(super) fn missing(expected: &Value, found: &Value) -> Option<String> {
    let mut members = expected.as_object()?.iter();
    members.find_map(|(name, value)| match &found[name] {
        _ if value.is_null() || name.contains(char::is_numeric) => None,
        Value::Null => Some(format!("/{name}")),
        found => Some(format!("/{name}{}", missing(value, found)?)),
    })
}

/// Whether a body reports a failure, as GraphQL, JSON-RPC and many others do with the status 200.
pub(super) fn reports_failure(body: &Value) -> bool {
    let mut members = body.as_object().into_iter().flatten();
    members.any(|(name, value)| match (name.as_str(), value) {
        ("error", Value::String(message)) => !message.is_empty(),
        ("error" | "errors", Value::Object(error)) => !error.is_empty(),
        ("error" | "isError", Value::Bool(is_error)) => *is_error,
        ("error" | "errors", Value::Array(errors)) => !errors.is_empty(),
        ("ok" | "success" | "paid", Value::Bool(is_success)) => !is_success,
        ("status" | "state" | "result", Value::String(state)) => {
            mentions(state, &["declin", "error", "fail", "refus", "reject"])
        }
        ("data" | "result", _) => reports_failure(value),
        // Any other member may describe a part, such as a receipt, of a request that succeeded.
        _ => false,
    })
}

/// Whether a body or one of its events reports a failure.
pub(super) fn holds_error(body: &[u8]) -> bool {
    reports_failure(&parse(body)) || events(body).any(|event| reports_failure(&parse(&event.data)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_part_is_no_failed_request() {
        assert!(reports_failure(&parse(br#"{"data":{"status":"Declined"}}"#)));
        assert!(!reports_failure(&parse(br#"{"errors":[],"receipt":{"status":"failed"}}"#)));
    }

    #[test]
    fn bodies_are_compared_by_meaning() {
        for (one, other, expected) in [
            (r#"{"a":1,"b":2}"#, r#"{ "b": 2, "a": 1 }"#, None),
            (r#"{"a":{"at":1}}"#, r#"{"a":{"at":2}}"#, Some("/a/at")),
            ("{}", r#"{"a":1}"#, Some("/a")),
            ("a=1&b=x+y", "b=x%20y&a=1", None),
            ("a=1&a=2", "a=3&a=2", Some("/a")),
            ("--x1\r\n\r\na\r\n--x1--", "--y2\r\n\r\na\r\n--y2--", None),
            ("<pay secret='1'/>", "<pay secret='2'/>", Some("the body")),
        ] {
            let found = difference(&parse(one.as_bytes()), &parse(other.as_bytes()));
            assert_eq!(found.as_deref(), expected, "{one}");
        }
    }
}
