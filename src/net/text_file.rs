//! Reads text as editors, shells and databases save it: UTF-8 with or without a byte order mark,
//! or UTF-16 with one. Other encodings and damaged text are refused, never guessed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

const SECRET_BYTES_MAX: usize = 64 << 10;

/// The length of the longest byte order mark.
const MARK_BYTES_MAX: u64 = 3;

/// Follows the place at which a file stops being text.
pub(crate) const NOT_TEXT: &str = "is not UTF-8 text, so the file has another encoding or is a \
    workbook; save it as UTF-8, or a workbook as CSV";

const DAMAGED: &str = "the UTF-16 text is damaged or cut off; save or export the file again";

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
    stream(source)?.take((max as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > max {
        let message = format!("the input exceeds the limit of {max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Removes a byte order mark and converts UTF-16. Other input passes through unchecked.
pub(crate) fn stream<'a>(mut source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    source.by_ref().take(MARK_BYTES_MAX).read_to_end(&mut start)?;
    let (encoding, mark_bytes) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
    let source = Cursor::new(start.split_off(mark_bytes)).chain(source);
    if encoding == UTF_8 {
        return Ok(Box::new(source));
    }
    Ok(Box::new(Utf16 {
        source: BufReader::new(source),
        decoder: Some(encoding.new_decoder_with_bom_removal()),
        text: Cursor::default(),
    }))
}

/// Reads UTF-16 as UTF-8, and fails where a lenient decoder would insert U+FFFD. One lost byte
/// garbles every later line break, so the rest of a table would vanish into a single cell.
struct Utf16<R> {
    source: R,
    /// `None` after the end of the source.
    decoder: Option<Decoder>,
    text: Cursor<String>,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.source.fill_buf()?;
            let is_last = bytes.is_empty();
            let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
            let mut text = String::with_capacity(capacity.ok_or(ErrorKind::OutOfMemory)?);
            let (result, read) =
                decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            self.source.consume(read);
            if is_last {
                self.decoder = None;
            }
            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::new(ErrorKind::InvalidData, DAMAGED));
            }
            self.text = Cursor::new(text);
        }
        self.text.read(buffer)
    }
}

/// UTF-32, and UTF-16 without a mark, can be valid UTF-8. Their NUL bytes give them away.
pub(crate) fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

#[cfg(test)]
pub(crate) mod tests;
