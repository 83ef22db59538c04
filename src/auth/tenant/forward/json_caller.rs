//! Reads the caller's ID from the JSON body of an auth endpoint.
//!
//! Only the values on the way to the ID are decoded. An integer thus keeps its exact digits, and
//! odd text elsewhere in a user's profile cannot lock that user out.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum JsonCaller {
    /// The text of a string, or the digits of an integer.
    Named(String),
    /// A boolean, which can only be a part of a name.
    Flag(bool),
    Missing,
    /// `null`, or a blank string.
    Empty,
    Invalid(&'static str),
}

const NOT_JSON: &str = "the body is not JSON";

/// `pointer` must be a valid JSON pointer.
pub(super) fn read(body: &[u8], pointer: &str) -> JsonCaller {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if body.trim_ascii().is_empty() {
        return JsonCaller::Missing;
    }
    match find(body, pointer) {
        Ok(Some(value)) => caller_of(value.get()),
        Ok(None) => JsonCaller::Missing,
        Err(why) => JsonCaller::Invalid(why),
    }
}

fn find<'a>(body: &'a [u8], pointer: &str) -> Result<Option<&'a RawValue>, &'static str> {
    let mut value: &RawValue = serde_json::from_slice(body).map_err(|_| NOT_JSON)?;
    for token in pointer.split('/').skip(1) {
        match child(value, &token.replace("~1", "/").replace("~0", "~"))? {
            Some(child) => value = child,
            None => return Ok(None),
        }
    }
    Ok(Some(value))
}

fn child<'a>(parent: &'a RawValue, name: &str) -> Result<Option<&'a RawValue>, &'static str> {
    let text = parent.get();
    if text.starts_with('[') {
        let elements: Vec<&RawValue> = serde_json::from_str(text).map_err(|_| NOT_JSON)?;
        return Ok(name.parse().ok().and_then(|index: usize| elements.get(index).copied()));
    }
    if !text.starts_with('{') {
        return Ok(None);
    }

    let Members(members) = serde_json::from_str(text).map_err(|_| NOT_JSON)?;
    let mut found = members.into_iter().filter(|(own, _)| own == name);
    match (found.next(), found.next()) {
        (first, None) => Ok(first.map(|(_, value)| value)),
        _ => Err("the body has that member twice"),
    }
}

fn caller_of(value: &str) -> JsonCaller {
    if let Ok(flag) = value.parse() {
        return JsonCaller::Flag(flag);
    }
    let digits = value.strip_prefix('-').unwrap_or(value);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return JsonCaller::Named(value.to_owned());
    }
    match serde_json::from_str::<Option<String>>(value) {
        Ok(Some(text)) if !text.trim().is_empty() => JsonCaller::Named(text),
        Ok(_) => JsonCaller::Empty,
        // A number with a fraction or an exponent may have been rounded to another user's.
        Err(_) => JsonCaller::Invalid("it is neither a string nor an integer"),
    }
}

/// An object's members in order. A map would hide a repeated name.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_or_integer_names_the_caller_exactly() {
        for (body, pointer, expected) in [
            (r#"{"id":7}"#, "/id", "7"),
            ("\u{feff} { \"id\" : \"7\" }\n", "/id", "7"),
            (r#"{"id":9007199254740993}"#, "/id", "9007199254740993"),
            (r#"{"id":-123456789012345678901234567890}"#, "/id", "-123456789012345678901234567890"),
            (r#"{"bio":"\ud83d","id":"\u00e9 "}"#, "/id", "é "),
            (r#"{"data":[{"id":1},{"a/b~":"x"}],"id":3}"#, "/data/1/a~1b~0", "x"),
        ] {
            assert_eq!(read(body.as_bytes(), pointer), JsonCaller::Named(expected.into()));
        }
    }

    #[test]
    fn anything_else_names_nobody() {
        for body in ["", "null", "{}", "[]", r#"{"user":null}"#, r#"{"user":{"ID":1}}"#] {
            assert_eq!(read(body.as_bytes(), "/user/id"), JsonCaller::Missing, "{body}");
        }
        let id = |value: &str| read(format!(r#"{{"id":{value}}}"#).as_bytes(), "/id");
        for value in ["null", r#""""#, r#"" ""#] {
            assert_eq!(id(value), JsonCaller::Empty, "{value}");
        }
        for value in ["7.0", "1e21", "[7]", "{}", "07", r#"7,"id":8"#, "7}<html>"] {
            assert!(matches!(id(value), JsonCaller::Invalid(_)), "{value}");
        }
    }
}
