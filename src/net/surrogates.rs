//! Reads JSON that has half of a surrogate pair in a string.
//!
//! JavaScript that shortens a text can cut an emoji in two, and `JSON.stringify` then writes an
//! escape such as `"\ud83d"`. Parsers disagree about that string, so the body has no canonical
//! form, and its fingerprint covers its bytes. They still agree about every other value, such as
//! the ID of a webhook's event.

use std::borrow::Cow;
use std::iter;

use protocol::fields::{JsonDocument, JsonPointer};

const ESCAPE_BYTES: usize = br"\ud83d".len();

/// `text` with U+FFFD in place of each unpaired surrogate, if that makes it a valid document.
///
/// Returns `None` if the value at one of `pointers` may have had such a surrogate, because two
/// different values would then name one record.
pub(crate) fn repaired(text: &[u8], pointers: &[&JsonPointer]) -> Option<Vec<u8>> {
    let Cow::Owned(repaired) = lossy(text) else { return None };
    let document = JsonDocument::read(&repaired)?;
    let is_damaged = |pointer: &&JsonPointer| {
        let value = document.scalar(pointer).ok().flatten().unwrap_or_default();
        serde_json::from_str::<String>(value).is_ok_and(|it| it.contains('\u{fffd}'))
    };
    (!pointers.iter().any(is_damaged)).then_some(repaired)
}

/// `text` with U+FFFD in place of each unpaired surrogate.
pub(crate) fn lossy(text: &[u8]) -> Cow<'_, [u8]> {
    replace_unpaired(text, |_| r"\ufffd".to_owned()).map_or(Cow::Borrowed(text), Cow::Owned)
}

/// `text` with a name in place of each unpaired surrogate, if that makes it a valid document.
///
/// The result has a canonical form, in which different surrogates stay apart. A name is the number
/// between two characters that no text has. Records keep its digest, so it must never change.
pub(crate) fn named(text: &[u8]) -> Option<Vec<u8>> {
    let named = replace_unpaired(text, |unit| format!(r"\u0000{unit:04x}\uffff"))?;
    JsonDocument::read(named.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&named))?;
    Some(named)
}

/// Returns `None` if every surrogate has its partner.
fn replace_unpaired(text: &[u8], replacement: impl Fn(u32) -> String) -> Option<Vec<u8>> {
    let mut replaced = Vec::new();
    let mut copied = 0;
    for (at, unit) in unpaired(text) {
        replaced.extend_from_slice(&text[copied..at]);
        replaced.extend_from_slice(replacement(unit).as_bytes());
        copied = at + ESCAPE_BYTES;
    }
    if copied == 0 {
        return None;
    }
    replaced.extend_from_slice(&text[copied..]);
    Some(replaced)
}

/// The position and the value of each escape of an unpaired surrogate.
fn unpaired(text: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let mut from = 0;
    iter::from_fn(move || {
        loop {
            let at = from + memchr::memchr(b'\\', text.get(from..)?)?;
            let next = at + ESCAPE_BYTES;
            match (code_unit(text, at), code_unit(text, next)) {
                (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => from = next + ESCAPE_BYTES,
                (Some(unit @ 0xd800..=0xdfff), _) => {
                    from = next;
                    return Some((at, unit));
                }
                // The escaped character may itself be a backslash.
                _ => from = at + 2,
            }
        }
    })
}

/// The value of the escape, such as `\ud83d`, that starts at `at`.
fn code_unit(text: &[u8], at: usize) -> Option<u32> {
    let digits = text.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
    digits.iter().try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unpaired_surrogates_are_replaced() {
        for (text, expected) in [
            (r#""\ud83d""#, Some(r#""\ufffd""#)),
            (r#""\uDE00\uD83D""#, Some(r#""\ufffd\ufffd""#)),
            (r#""\ud83d\ud83d\ude00\n""#, Some(r#""\ufffd\ud83d\ude00\n""#)),
            (r#""\\\ud83d""#, Some(r#""\\\ufffd""#)),
            (r#""\ud83d\ude00""#, None),
            (r#""\\ud83d""#, None),
            (r#""\ud83"#, None),
            ("\\", None),
        ] {
            assert_eq!(&*lossy(text.as_bytes()), expected.unwrap_or(text).as_bytes(), "{text}");
        }
    }

    #[test]
    fn names_are_pinned_and_need_a_valid_document() {
        let expected = br#"["a\u0000d83d\uffff","\u0000de00\uffff\ud83d\ude00"]"#;
        assert_eq!(named(br#"["a\uD83D","\ude00\ud83d\ude00"]"#).unwrap(), expected);
        for text in [r#""\ud83d\ude00""#, r"\ud83d", r#"{"a":"\ud83d","a":1}"#] {
            assert_eq!(named(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn field_is_readable_unless_it_is_damaged_or_the_document_is_ambiguous() {
        let id = JsonPointer::parse("/id").unwrap();
        for (text, is_readable) in [
            (r#"{"id":"a\ud83d\ude00","text":"\ud83d"}"#, true),
            (r#"{"id":7,"\ud83d":1}"#, true),
            (r#"{"id":"a\ud83d"}"#, false),
            (r#"{"id":"a","id":"b","text":"\ud83d"}"#, false),
            (r#"{"id":"a","text":"\ud83d""#, false),
        ] {
            assert_eq!(repaired(text.as_bytes(), &[&id]).is_some(), is_readable, "{text}");
        }
    }
}
