//! Reads parts of a JSON document as they were written, keeping member order and number spelling.

use protocol::fields::{JsonDocument, JsonPointer};
use serde_json::value::RawValue;

use crate::net::{json, surrogates};

/// Parses a document. Returns `None` if it is invalid or has duplicate members.
pub(crate) fn parse(body: &[u8]) -> Option<&RawValue> {
    parse_strictly(body).or_else(|| {
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        surrogates::repaired(body, &[])?;
        serde_json::from_slice(body).ok()
    })
}

/// Like [`parse`], but also refuses [unpaired surrogates](surrogates), as fingerprints do.
pub(crate) fn parse_strictly(body: &[u8]) -> Option<&RawValue> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    JsonDocument::read(body)?;
    serde_json::from_slice(body).ok()
}

/// The value at `pointer`.
pub(crate) fn select<'a>(document: &'a RawValue, pointer: &JsonPointer) -> Option<&'a RawValue> {
    follow(document, &tokens(pointer))
}

/// The value at a pointer that has these [`tokens`].
pub(crate) fn follow<'a>(document: &'a RawValue, path: &[String]) -> Option<&'a RawValue> {
    path.iter().try_fold(document, |value, token| match json::is_array(value) {
        true => json::elements(value).nth(token.parse().ok()?),
        false => json::member(value, token),
    })
}

/// The member names and array indices of `pointer`.
pub(crate) fn tokens(pointer: &JsonPointer) -> Vec<String> {
    let unescape = |token: &str| token.replace("~1", "/").replace("~0", "~");
    pointer.to_string().split('/').skip(1).map(unescape).collect()
}

/// The content of a string, or the text of a number or boolean.
pub(crate) fn scalar(value: &RawValue) -> Option<String> {
    match value.get().as_bytes().first()? {
        b'"' => serde_json::from_str(value.get()).ok(),
        b'{' | b'[' | b'n' => None,
        _ => Some(value.get().to_owned()),
    }
}

/// Whether the value is a number that is whole once a parser has rounded it to a double.
pub(crate) fn is_whole_number(value: &RawValue) -> bool {
    value.get().parse::<f64>().is_ok_and(|number| number == number.trunc())
}

/// Whether `body` contains every member name of `pointer`, in quotes.
pub(crate) fn mentions(body: &[u8], pointer: &JsonPointer) -> bool {
    let is_name = |token: &String| !token.bytes().all(|byte| byte.is_ascii_digit());
    tokens(pointer).into_iter().filter(is_name).all(|name| contains(body, &format!("\"{name}\"")))
}

/// Whether `bytes`, which need not be UTF-8, contain `text`.
fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.utf8_chunks().any(|chunk| chunk.valid().contains(text))
}
