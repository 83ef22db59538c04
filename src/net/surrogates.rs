//! Finds the fields of JSON that has half of a surrogate pair in some other string.
//!
//! JavaScript that shortens a text can cut an emoji in two, and `JSON.stringify` then writes an
//! escape such as `"\ud83d"`. Parsers disagree about that string, so the body has no canonical
//! form, and its fingerprint covers its bytes. They still agree about every other value, such as
//! the ID of a webhook's event.

use protocol::fields::{JsonDocument, JsonPointer};

const REPLACEMENT: &[u8] = br"\ufffd";

/// `text` with U+FFFD in place of each unpaired surrogate, if that makes it a valid document.
///
/// Returns `None` if the value at one of `pointers` may have had such a surrogate, because two
/// different values would then name one record.
pub(crate) fn repaired(text: &[u8], pointers: &[&JsonPointer]) -> Option<Vec<u8>> {
    let repaired = replace_unpaired(text)?;
    let document = JsonDocument::read(&repaired)?;
    let is_damaged = |pointer: &&JsonPointer| {
        let value = document.scalar(pointer).ok().flatten().unwrap_or_default();
        serde_json::from_str::<String>(value).is_ok_and(|it| it.contains('\u{fffd}'))
    };
    (!pointers.iter().any(is_damaged)).then_some(repaired)
}

/// Returns `None` if every surrogate has its partner.
fn replace_unpaired(text: &[u8]) -> Option<Vec<u8>> {
    let mut repaired = None;
    let mut at = 0;
    while let Some(distance) = text.get(at..).and_then(|rest| memchr::memchr(b'\\', rest)) {
        at += distance;
        let next = at + REPLACEMENT.len();
        at = match (code_unit(text, at), code_unit(text, next)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => next + REPLACEMENT.len(),
            (Some(0xd800..=0xdfff), _) => {
                repaired.get_or_insert_with(|| text.to_vec())[at..next]
                    .copy_from_slice(REPLACEMENT);
                next
            }
            // The escaped character may itself be a backslash.
            _ => at + 2,
        };
    }
    repaired
}

/// The value of the escape, such as `\ud83d`, that starts at `at`.
fn code_unit(text: &[u8], at: usize) -> Option<u32> {
    let digits = text.get(at..at + REPLACEMENT.len())?.strip_prefix(br"\u")?;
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
            let replaced = replace_unpaired(text.as_bytes());
            assert_eq!(replaced.as_deref(), expected.map(str::as_bytes), "{text}");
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
