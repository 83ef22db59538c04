//! Reads text as editors, shells and databases save it: UTF-8 with or without a byte order mark,
//! or UTF-16 with one. Other encodings are refused, never guessed.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

const SECRET_BYTES_MAX: usize = 64 << 10;

/// Follows the place at which a file stops being text.
pub(crate) const NOT_TEXT: &str = "is not UTF-8 text, so the file has another encoding or is a \
    workbook; save it as UTF-8, or a workbook as CSV";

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
    let bytes = decode_bytes(source, max)?;
    let lines = (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n'));
    let invalid =
        |number| io::Error::new(ErrorKind::InvalidData, format!("line {number} {NOT_TEXT}"));
    lines.map(|(number, line)| as_text(line).ok_or_else(|| invalid(number))).collect()
}

/// Like [`decode`], without checking that the result is text.
pub(crate) fn decode_bytes(source: impl Read, max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream(source).take((max as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > max {
        let message = format!("the input exceeds the limit of {max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Removes a byte order mark and converts UTF-16. Other input passes through unchecked.
pub(crate) fn stream(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// UTF-32, and UTF-16 without a mark, can be valid UTF-8. Their NUL bytes give them away.
pub(crate) fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

#[cfg(test)]
pub(crate) mod tests;
