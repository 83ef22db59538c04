//! Reads parts of a JSON document as they were written, keeping member order and number spelling.

use std::collections::HashMap;

use protocol::fields::{JsonDocument, JsonPointer};
use serde_json::value::RawValue;

/// Parses a document. Returns `None` if it is invalid or has duplicate members.
pub(crate) fn parse(body: &[u8]) -> Option<&RawValue> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    JsonDocument::read(body)?;
    serde_json::from_slice(body).ok()
}

/// The value at `pointer`.
pub(crate) fn select<'a>(document: &'a RawValue, pointer: &JsonPointer) -> Option<&'a RawValue> {
    pointer.to_string().split('/').skip(1).try_fold(document, |value, token| {
        if value.get().starts_with('[') {
            let items: Vec<&RawValue> = serde_json::from_str(value.get()).ok()?;
            return items.get(token.parse::<usize>().ok()?).copied();
        }
        let members: HashMap<String, &RawValue> = serde_json::from_str(value.get()).ok()?;
        members.get(&token.replace("~1", "/").replace("~0", "~")).copied()
    })
}

/// The content of a string, or the text of a number or boolean.
pub(crate) fn scalar(value: &RawValue) -> Option<String> {
    match value.get().as_bytes().first()? {
        b'"' => serde_json::from_str(value.get()).ok(),
        b'{' | b'[' | b'n' => None,
        _ => Some(value.get().to_owned()),
    }
}

/// Whether `body` contains every member name of `pointer`, in quotes.
pub(crate) fn mentions(body: &[u8], pointer: &JsonPointer) -> bool {
    let (body, pointer) = (String::from_utf8_lossy(body), pointer.to_string());
    let mut names = pointer.split('/').filter(|it| !it.bytes().all(|byte| byte.is_ascii_digit()));
    names.all(|name| body.contains(&format!("\"{}\"", name.replace("~1", "/").replace("~0", "~"))))
}
