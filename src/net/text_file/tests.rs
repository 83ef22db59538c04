use super::*;

/// `text` in UTF-8, and with a mark in UTF-8 and in both byte orders of UTF-16.
pub(crate) fn accepted_forms(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{text}");
    let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    [text.into(), marked.into(), little, big]
}

#[test]
fn every_marked_encoding_gives_the_same_text() {
    // The leading character puts a surrogate pair across each chunk boundary.
    let long = format!("éa{}\r\nb\n", "💳".repeat(9000));
    for text in ["", "a", &long, &long[2..]] {
        for bytes in accepted_forms(text) {
            assert_eq!(decode(bytes.as_slice(), text.len()).unwrap(), text);
        }
    }
}

#[test]
fn other_encodings_and_workbooks_are_refused_with_the_remedy() {
    let cases: [(&str, &[u8], u8); 7] = [
        ("Windows-1252", b"secret\nsecret caf\xe9", 2),
        ("UTF-16LE without a mark", b"a\0b\0", 1),
        ("UTF-16BE without a mark", b"\0a\0b", 1),
        ("UTF-32LE", b"\xff\xfe\0\0a\0\0\0", 1),
        ("UTF-32BE", b"\0\0\xfe\xff\0\0\0a", 1),
        ("xlsx", b"PK\x03\x04\x14\0\x06\0", 1),
        ("xls", b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", 1),
    ];
    for (kind, bytes, line) in cases {
        let error = decode(bytes, 100).unwrap_err().to_string();
        assert_eq!(error, format!("line {line} {NOT_TEXT}"), "{kind}");
    }
}

#[test]
fn endless_input_is_refused_at_the_limit() {
    assert_eq!(decode(io::repeat(b'a'), 10).unwrap_err().kind(), ErrorKind::FileTooLarge);
}

#[test]
fn replacement_character_that_was_written_is_kept() {
    for bytes in accepted_forms("a\u{fffd}") {
        assert_eq!(decode(bytes.as_slice(), 100).unwrap(), "a\u{fffd}");
    }
}

#[test]
fn damaged_utf16_is_refused() {
    let cases: [(&str, &[u8]); 5] = [
        ("half a unit", b"\xff\xfea"),
        ("half a pair at the end", b"\xff\xfea\0\x3d\xd8"),
        ("a lone high surrogate", b"\xff\xfe\x3d\xd8a\0"),
        ("a lone low surrogate", b"\xfe\xff\xdc\xb3\0a"),
        ("a lost byte", b"\xfe\xff\0ab\0\n\0c"),
    ];
    for (kind, bytes) in cases {
        assert_eq!(decode_bytes(bytes, 100).unwrap_err().to_string(), DAMAGED, "{kind}");
    }
}
