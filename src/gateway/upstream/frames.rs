//! Reads just enough of HTTP/2's framing (RFC 9113, 4.1) for the send guard and the pool.

use http::Version;

const HEADER_BYTES: usize = 9;

/// The length of the text with which a client opens a connection.
const PREFACE_BYTES: usize = 24;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;

const END_STREAM: u8 = 1;

/// Finds the frame headers in a stream of bytes.
#[derive(Default)]
struct Headers {
    header: [u8; HEADER_BYTES],
    filled: usize,
    /// Bytes until the next frame header.
    skip: usize,
}

impl Headers {
    /// Consumes bytes, and passes each header that they complete to `visit`.
    fn read(&mut self, mut bytes: &[u8], mut visit: impl FnMut([u8; HEADER_BYTES])) {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            let Some((&byte, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.header[self.filled] = byte;
            self.filled = (self.filled + 1) % HEADER_BYTES;
            if self.filled == 0 {
                let [high, middle, low, ..] = self.header;
                self.skip = u32::from_be_bytes([0, high, middle, low]) as usize;
                visit(self.header);
            }
        }
    }
}

/// Follows the frames that a client writes, to tell requests from pings and acknowledgements.
pub(super) struct OutgoingFrames {
    headers: Headers,
    last_stream: u32,
    has_written_data: bool,
}

impl OutgoingFrames {
    pub(super) fn new() -> Self {
        let headers = Headers { skip: PREFACE_BYTES, ..Headers::default() };
        Self { headers, last_stream: 0, has_written_data: false }
    }

    /// Consumes written bytes, and returns whether they open a stream.
    pub(super) fn opens_stream(&mut self, bytes: &[u8]) -> bool {
        let before = self.last_stream;
        self.has_written_data = false;
        self.headers.read(bytes, |[_, _, _, kind, _flags, stream @ ..]| {
            self.has_written_data |= kind == DATA;
            if kind == HEADERS {
                self.last_stream = self.last_stream.max(u32::from_be_bytes(stream));
            }
        });
        self.last_stream > before
    }

    /// Whether the bytes that were consumed last began a part of a request's body.
    pub(super) fn has_written_data(&self) -> bool {
        self.has_written_data
    }
}

/// Follows the frames that a server sends.
#[derive(Default)]
pub(super) struct IncomingFrames(Headers);

impl IncomingFrames {
    /// Consumes read bytes, and counts the `DATA` frames that neither carry data nor end a stream.
    pub(super) fn count_empty(&mut self, bytes: &[u8]) -> usize {
        let mut count = 0;
        self.0.read(bytes, |header| {
            let is_empty = matches!(header, [0, 0, 0, DATA, flags, ..] if flags & END_STREAM == 0);
            count += usize::from(is_empty);
        });
        count
    }
}

/// The version that a server's first bytes prove: a `SETTINGS` frame, or a status line.
pub(super) fn server_version(bytes: &[u8]) -> Option<Version> {
    match bytes {
        [0, _, _, SETTINGS, 0, 0, 0, 0, 0, ..] => Some(Version::HTTP_2),
        _ => bytes.starts_with(b"HTTP/").then_some(Version::HTTP_11),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_header_of_a_new_stream_counts_however_writes_are_split() {
        let frame = |kind, stream, payload: &[u8]| {
            [&[0, 0, payload.len() as u8, kind, 0, 0, 0, 0, stream], payload].concat()
        };
        let before = [
            vec![b'P'; PREFACE_BYTES],
            frame(SETTINGS, 0, b""),
            frame(HEADERS, 1, b"first"),
            frame(0, 1, &frame(HEADERS, 9, b"data")),
            frame(HEADERS, 1, b"trailers"),
            frame(6, 0, b"pingpong"),
        ]
        .concat();
        let all = [&before[..], &frame(HEADERS, 3, b"second")].concat();
        let ends = [PREFACE_BYTES + 2 * HEADER_BYTES - 1, before.len() + HEADER_BYTES - 1];
        for size in 1..=all.len() {
            let mut frames = OutgoingFrames::new();
            for (index, chunk) in all.chunks(size).enumerate() {
                let expected = ends.iter().any(|end| end / size == index);
                assert_eq!(frames.opens_stream(chunk), expected, "chunk {index} of {size} bytes");
            }
        }
    }
}
