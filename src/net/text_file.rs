//! Reads text as editors, shells and databases save it: UTF-8 with or without a byte order mark,
//! or UTF-16 with one. Other encodings are refused by name, never guessed.

use std::char::DecodeUtf16Error;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

use thiserror::Error;

const SECRET_BYTES_MAX: usize = 64 << 10;

/// A ZIP archive, such as .xlsx, .ods and .numbers files are, or a compound file, such as .xls.
#[derive(Debug, Error)]
#[error("the file is a workbook or another archive, not text")]
struct Workbook;

/// Describes an error of this module. If the file is a workbook, `advice` follows.
pub(crate) fn explain(error: &io::Error, advice: &str) -> String {
    match error.get_ref().is_some_and(|cause| cause.is::<Workbook>()) {
        true => format!("{error}; {advice}"),
        false => error.to_string(),
    }
}

/// Reads a file of at most `max` bytes. Errors do not include the path.
pub(crate) fn read(path: &Path, max: usize) -> io::Result<String> {
    decode(File::open(path)?, max)
}

/// Reads a token or key, without surrounding whitespace.
pub(crate) fn read_secret(path: &Path) -> io::Result<String> {
    Ok(read(path, SECRET_BYTES_MAX)?.trim().to_owned())
}

/// Reads `source` to its end, or fails with [`ErrorKind::FileTooLarge`] after `max` bytes of UTF-8.
pub(crate) fn decode(source: impl Read, max: usize) -> io::Result<String> {
    String::from_utf8(decode_bytes(source, max)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        not_utf8(&format!("line {line} is not valid UTF-8"))
    })
}

/// Like [`decode`], without validating UTF-8.
pub(crate) fn decode_bytes(source: impl Read, max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream(source)?.take((max as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > max {
        let message = format!("the input exceeds the limit of {max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Removes a byte order mark and converts UTF-16. Other input passes through unvalidated.
pub(crate) fn stream<'a>(mut source: impl Read + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut head = Vec::new();
    source.by_ref().take(4).read_to_end(&mut head)?;
    let (mark, code_unit): (usize, Option<CodeUnit>) = match head.as_slice() {
        b"PK\x03\x04" | [0xd0, 0xcf, 0x11, 0xe0] => {
            return Err(io::Error::new(ErrorKind::InvalidData, Workbook));
        }
        [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => return Err(not_utf8("the text is UTF-32")),
        [1..=255, 0, 1..=255, 0] | [0, 1..=255, 0, 1..=255] => {
            return Err(not_utf8("the text looks like UTF-16 without a byte order mark"));
        }
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    let source = BufReader::new(Cursor::new(head.split_off(mark)).chain(source));
    Ok(match code_unit {
        None => Box::new(source),
        Some(code_unit) => {
            Box::new(BufReader::new(Utf16 { source, code_unit, pending: VecDeque::new() }))
        }
    })
}

fn not_utf8(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{cause}; save the file as UTF-8"))
}

type CodeUnit = fn([u8; 2]) -> u16;

/// Converts UTF-16 to UTF-8 in bounded memory.
struct Utf16<R> {
    source: R,
    code_unit: CodeUnit,
    pending: VecDeque<u8>,
}

impl<R: Read> Utf16<R> {
    const CHUNK_BYTES: u64 = 8 << 10;

    fn refill(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        self.source.by_ref().take(Self::CHUNK_BYTES).read_to_end(&mut bytes)?;
        // Keep a surrogate pair in one chunk.
        if let Some(0xd800..0xdc00) = bytes.last_chunk().copied().map(self.code_unit) {
            self.source.by_ref().take(2).read_to_end(&mut bytes)?;
        }
        let (units, odd_byte) = bytes.as_chunks();
        let text: Result<String, DecodeUtf16Error> =
            char::decode_utf16(units.iter().copied().map(self.code_unit)).collect();
        let text = text.ok().filter(|_| odd_byte.is_empty());
        self.pending =
            text.ok_or_else(|| not_utf8("the text is invalid UTF-16"))?.into_bytes().into();
        Ok(())
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pending.is_empty() {
            self.refill()?;
        }
        self.pending.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_marked_encoding_gives_the_same_text() {
        // The leading character puts a surrogate pair across each chunk boundary.
        for text in [String::new(), "a".to_owned(), format!("é{}\r\n", "💳".repeat(9000))] {
            let marked = format!("\u{feff}{text}");
            let (little, big) =
                (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
                assert_eq!(decode(bytes, text.len()).unwrap(), text);
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_by_name() {
        let cases: [(&[u8], &str); 5] = [
            (b"a\ncaf\xe9", "line 2 is not valid UTF-8"),
            (b"a\0b\0", "UTF-16 without a byte order mark"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\xff\xfea\0b", "invalid UTF-16"),
            (b"\xff\xfe\x3d\xd8", "invalid UTF-16"),
        ];
        for (bytes, cause) in cases {
            let error = decode(bytes, 100).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn only_workbooks_get_the_advice_for_them() {
        let explained = |bytes: &[u8]| explain(&decode(bytes, 100).unwrap_err(), "save it as CSV");
        for workbook in [b"PK\x03\x04\x14\0\xff\xff", b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1"] {
            assert!(explained(workbook).ends_with("not text; save it as CSV"));
        }
        assert!(explained(b"PK,caf\xe9").ends_with("save the file as UTF-8"));
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        assert_eq!(decode(io::repeat(b'a'), 10).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
