//! Percent-encodes the characters of a request target that common servers accept but hyper rejects,
//! such as the quotes in `?filter={"a":1}`.

use bytes::Bytes;

/// Encodes a target that another server has received, as this listener would have.
pub(crate) fn escape_target(target: &[u8]) -> Vec<u8> {
    let mut escaper = TargetEscaper::default();
    escaper.scan(target);
    escaper.escape(target, target.len()).map_or_else(|| target.to_vec(), Vec::from)
}

/// Finds the bytes to encode in each read from a connection.
#[derive(Debug, Default)]
pub(super) struct TargetEscaper {
    in_query: bool,
    /// Positions in the current read, counted from its end.
    found: Vec<usize>,
}

impl TargetEscaper {
    /// Scans `rest`, the remainder of the current read, up to the end of the request line.
    pub(super) fn scan(&mut self, rest: &[u8]) {
        for (index, byte) in rest.iter().enumerate() {
            match (byte, self.in_query) {
                (b'\n', _) => {
                    self.in_query = false;
                    return;
                }
                (b'?', _) => self.in_query = true,
                (b'<' | b'>', _) | (b'"', true) | (b'`', false) => {
                    self.found.push(rest.len() - index)
                }
                _ => {}
            }
        }
    }

    /// Encodes the first `length` bytes of `read`. Returns `None` if they need no change.
    pub(super) fn escape(&mut self, read: &[u8], length: usize) -> Option<Bytes> {
        if self.found.is_empty() {
            return None;
        }
        let (mut escaped, mut copied) = (Vec::new(), 0);
        for from_end in std::mem::take(&mut self.found) {
            let at = read.len() - from_end;
            escaped.extend_from_slice(&read[copied..at]);
            escaped.extend_from_slice(percent_encoding::percent_encode_byte(read[at]).as_bytes());
            copied = at + 1;
        }
        escaped.extend_from_slice(&read[copied..length]);
        Some(escaped.into())
    }
}
