//! Tracks HTTP/1 message boundaries to prevent request smuggling.
//!
//! hyper silently resolves conflicting length headers. Another server in the chain might resolve
//! them differently and read part of a body as a new request, so this module detects such requests
//! for the listener to reject.

use http::HeaderValue;

use super::target_escape::TargetEscaper;

/// Bytes retained per line: enough for an `Origin` with the longest host name.
const LINE_KEPT: usize = 320;

/// The key header, whose malformed values have their own problem code.
const KEY: &[u8] = b"idempotency-key:";

const LENGTH: &[u8] = b"content-length:";

/// The header needed to add CORS headers to parse errors.
const ORIGIN: &[u8] = b"origin:";

/// Framing state of one connection. Must be fed every byte exactly once, in order.
#[derive(Debug)]
pub(super) struct Framing {
    state: State,
    /// The retained prefix of the current line.
    line: Vec<u8>,
    /// The last byte of the current line from earlier input.
    last: u8,
    /// Whether a key header contained a byte that is illegal in headers.
    invalid_key: bool,
    /// The `Origin` of the latest request head, if seen so far.
    origin: Option<HeaderValue>,
    /// Number of complete request heads.
    heads: u64,
    /// Index of the first head that is ambiguous or cannot be located.
    ambiguous: Option<u64>,
    /// Whether a body had invalid framing.
    invalid_body: bool,
    /// Whether any head offered an upgrade, so that what follows may not be HTTP.
    may_upgrade: bool,
    pub(super) target: TargetEscaper,
}

#[derive(Debug)]
enum State {
    /// Within a head.
    Head(Head),
    /// Within a body or chunk, with `left` bytes remaining.
    Bytes { left: u64, chunk: bool },
    /// At the line end after a chunk.
    ChunkEnd,
    /// At a chunk's size.
    ChunkSize,
    /// Within the trailer fields after the last chunk.
    Trailers,
    /// Framing is lost. Either hyper rejects the input or the listener closes the connection.
    Lost,
}

/// Parser state for a request head.
#[derive(Debug, Default)]
struct Head {
    /// Lines seen, excluding blank lines before the request line.
    lines: u32,
    /// Number of `Content-Length` and `Transfer-Encoding` headers.
    lengths: u32,
    length: u64,
    chunked: bool,
    /// Whether the head has an invalid length, a bare LF, or a fragment in its target.
    unclear: bool,
}

impl Default for Framing {
    fn default() -> Self {
        Self {
            state: State::Head(Head::default()),
            line: Vec::with_capacity(LINE_KEPT),
            last: 0,
            invalid_key: false,
            origin: None,
            heads: 0,
            ambiguous: None,
            invalid_body: false,
            may_upgrade: false,
            target: TargetEscaper::default(),
        }
    }
}

impl Framing {
    /// Consumes input and returns how many bytes may be passed to hyper. Everything from an invalid
    /// chunk or body terminator onward is withheld: hyper would parse it as trailers and accept the
    /// body as complete.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while !rest.is_empty() && !self.invalid_body {
            let before = rest.len();
            rest = self.take(rest);
            if self.invalid_body {
                return bytes.len() - before;
            }
        }
        bytes.len() - rest.len()
    }

    /// Whether a body had invalid framing.
    pub(super) fn has_invalid_body(&self) -> bool {
        self.invalid_body
    }

    /// Consumes a prefix of `bytes` and returns the remainder.
    fn take<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        match &mut self.state {
            State::Lost => &[],
            State::Bytes { left, chunk } => {
                let skipped = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                *left -= skipped as u64;
                if *left == 0 {
                    self.state =
                        if *chunk { State::ChunkEnd } else { State::Head(Head::default()) };
                }
                &bytes[skipped..]
            }
            State::Head(_) | State::ChunkEnd | State::ChunkSize | State::Trailers => {
                self.take_line(bytes)
            }
        }
    }

    /// Whether a request head is partly received.
    pub(super) fn within_head(&self) -> bool {
        matches!(self.state, State::Head(_)) && !self.between_requests()
    }

    /// Whether all requests so far are completely received.
    pub(super) fn between_requests(&self) -> bool {
        matches!(&self.state, State::Head(head) if head.lines == 0 && self.line.is_empty())
    }

    /// Zero-based index of the first head that is ambiguous or cannot be located.
    pub(super) fn ambiguous(&self) -> Option<u64> {
        self.ambiguous
    }

    /// Whether a key was not a legal header value. hyper rejects such a request and closes the
    /// connection.
    pub(super) fn has_invalid_key(&self) -> bool {
        self.invalid_key
    }

    /// The `Origin` of the latest request head. hyper does not expose heads that it rejects.
    pub(super) fn origin(&self) -> Option<HeaderValue> {
        self.origin.clone()
    }

    /// Adds bytes to the current line up to its end; returns what follows.
    fn take_line<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let end = memchr::memchr(b'\n', bytes);
        let part = &bytes[..end.unwrap_or(bytes.len())];
        if let State::Head(head) = &mut self.state {
            // hyper strips a fragment from the target; other servers may not.
            head.unclear |= head.lines == 0 && part.contains(&b'#');
            if head.lines == 0 && !self.may_upgrade {
                self.target.scan(bytes);
            }
        }
        let kept = part.len().min(LINE_KEPT - self.line.len());
        self.line.extend_from_slice(&part[..kept]);
        if matches!(self.state, State::Head(_)) && begins_with(&self.line, KEY) {
            let part = part.strip_suffix(b"\r").unwrap_or(part);
            self.invalid_key |= part.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t');
        }
        let last = part.last().copied().unwrap_or(self.last);
        let Some(end) = end else {
            self.last = last;
            return &[];
        };
        if self.line.last() == Some(&b'\r') {
            self.line.pop();
        }
        self.end_line(last == b'\r');
        self.line.clear();
        self.last = 0;
        &bytes[end + 1..]
    }

    /// Handles the end of a line. `whole` is true for CRLF. Parsers disagree on a bare LF, and
    /// would see different headers or chunks.
    fn end_line(&mut self, whole: bool) {
        let empty = self.line.is_empty();
        if let State::Head(head) = &mut self.state {
            head.unclear |= !whole;
        }
        let next = match &mut self.state {
            State::Head(head) if empty && head.lines > 0 => {
                let (lengths, length, chunked) = (head.lengths, head.length, head.chunked);
                let ambiguous = lengths > 1 || head.unclear;
                if ambiguous && self.ambiguous.is_none() {
                    self.ambiguous = Some(self.heads);
                }
                self.heads += 1;
                match (ambiguous, chunked) {
                    (true, _) => State::Lost,
                    (false, true) => State::ChunkSize,
                    (false, false) => State::after_sized(length),
                }
            }
            State::Head(head) => {
                if !empty {
                    if head.lines == 0 {
                        self.origin = None;
                    }
                    head.lines = head.lines.saturating_add(1);
                    head.field(&self.line);
                    self.may_upgrade |= begins_with(&self.line, b"upgrade:");
                    if begins_with(&self.line, ORIGIN) && self.line.len() < LINE_KEPT {
                        let origin = self.line[ORIGIN.len()..].trim_ascii();
                        self.origin = HeaderValue::from_bytes(origin).ok();
                    }
                }
                return;
            }
            _ if !whole => State::Lost,
            State::ChunkEnd if empty => State::ChunkSize,
            State::ChunkSize => State::after_chunk_size(&self.line),
            State::Trailers if empty => State::Head(Head::default()),
            State::Trailers => return,
            State::ChunkEnd | State::Bytes { .. } | State::Lost => State::Lost,
        };
        if matches!(next, State::Lost) {
            self.invalid_body = !matches!(self.state, State::Head(_));
            // Any later request that hyper parses would be unchecked.
            self.ambiguous.get_or_insert(self.heads);
        }
        self.state = next;
    }
}

/// Case-insensitive prefix match.
fn begins_with(line: &[u8], text: &[u8]) -> bool {
    line.get(..text.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(text))
}

impl State {
    fn after_sized(length: u64) -> Self {
        match length {
            0 => Self::Head(Head::default()),
            left => Self::Bytes { left, chunk: false },
        }
    }

    fn after_chunk_size(line: &[u8]) -> Self {
        let digits = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        // A truncated size cannot be trusted.
        let whole = digits < LINE_KEPT;
        let size = str::from_utf8(&line[..digits]).ok().filter(|_| whole);
        let size = size.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        match size {
            None => Self::Lost,
            Some(0) => Self::Trailers,
            Some(left) => Self::Bytes { left, chunk: true },
        }
    }
}

impl Head {
    /// Records the header if it determines the body length.
    fn field(&mut self, line: &[u8]) {
        if begins_with(line, b"transfer-encoding:") {
            self.lengths += 1;
            self.chunked = true;
        } else if begins_with(line, LENGTH) {
            self.lengths += 1;
            let value = line[LENGTH.len()..].trim_ascii();
            // Truncation may have removed digits.
            let number = str::from_utf8(value).ok().filter(|_| line.len() < LINE_KEPT);
            match number.and_then(|number| number.parse().ok()) {
                Some(length) => self.length = length,
                None => self.unclear = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    const SIZED: &[u8] = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n\r\n:\r\n";
    const CHUNKED: &[u8] = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
        a;x=y\r\n\r\n\r\n\r\n\r\n\r\n\r\n0\r\nTrailer: x\r\n\r\n";
    const BOTH: &[u8] = b"POST / HTTP/1.1\r\ncontent-LENGTH: 5\r\nHost: a\r\n\
        transfer-encoding:chunked\r\n\r\n";

    /// Feeds the parts in pieces of `size` bytes.
    fn fed(parts: &[&[u8]], size: usize) -> Framing {
        let mut framing = Framing::default();
        for piece in parts.concat().chunks(size) {
            framing.feed(piece);
        }
        framing
    }

    #[test]
    fn heads_are_separated_from_bodies_however_the_input_is_split() {
        let parts = [PLAIN, SIZED, b"\r\n", CHUNKED, PLAIN, CHUNKED, SIZED, BOTH];
        for size in 1..=parts.concat().len() {
            assert_eq!(fed(&parts, size).ambiguous(), Some(6), "pieces of {size}");
            let whole = fed(&parts[..7], size);
            assert_eq!((whole.heads, whole.ambiguous()), (6, None), "pieces of {size}");
            assert!(!whole.within_head());
        }
    }

    #[test]
    fn two_lengths_of_any_kind_are_ambiguous() {
        for fields in [
            "Content-Length: 1\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: chunked\r\nContent-Length: 1",
            "Content-Length: 1\r\nContent-Length: 1",
            "Transfer-Encoding: identity\r\nTransfer-Encoding: chunked",
        ] {
            let head = format!("POST / HTTP/1.1\r\n{fields}\r\n\r\n");
            assert_eq!(fed(&[head.as_bytes()], 7).ambiguous(), Some(0), "{fields}");
        }
    }

    #[test]
    fn a_line_that_ends_in_lf_alone_is_ambiguous() {
        for head in [
            "POST / HTTP/1.1\nHost: a\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\n\n",
            "\nPOST / HTTP/1.1\r\nHost: a\r\n\r\n",
            &format!("POST / HTTP/1.1\r\nX: {}\nHost: a\r\n\r\n", "x".repeat(LINE_KEPT)),
        ] {
            for size in [1, 5, 1000] {
                assert_eq!(fed(&[head.as_bytes()], size).ambiguous(), Some(0), "{head:?}");
            }
        }
        let chunked = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\nx\r\n0\r\n\r\n";
        assert_eq!(fed(&[chunked, PLAIN], 1).ambiguous(), Some(1));
    }

    #[test]
    fn a_target_with_a_fragment_is_ambiguous_and_a_field_with_its_sign_is_not() {
        let long = "x".repeat(100);
        for head in ["GET /a#b HTTP/1.1\r\n\r\n", &format!("GET /{long}# HTTP/1.1\r\n\r\n")] {
            for size in [1, 9, 1000] {
                assert_eq!(fed(&[head.as_bytes()], size).ambiguous(), Some(0), "{head:?}");
            }
        }
        let field = b"GET / HTTP/1.1\r\nX: #1\r\n\r\n";
        assert_eq!(fed(&[PLAIN, field], 5).ambiguous(), None);
    }

    #[test]
    fn a_byte_that_no_line_may_have_is_noticed_in_a_key() {
        let line = |value: &str| format!("POST / HTTP/1.1\r\nIdempotency-KEY: {value}\r\n\r\n");
        for size in [1, 7, 1000] {
            for value in ["a\u{1}b", "\u{7f}", "\"\0\"", &format!("{}\u{1f}", "x".repeat(99))] {
                assert!(fed(&[line(value).as_bytes()], size).has_invalid_key(), "{value:?}");
            }
            assert!(!fed(&[line("a\tb").as_bytes(), PLAIN], size).has_invalid_key());
            let other = b"POST / HTTP/1.1\r\nX: \x01\r\n\r\n";
            assert!(!fed(&[other], size).has_invalid_key());
        }
    }

    #[test]
    fn the_origin_is_known_of_a_head_that_is_not_whole() {
        let host = "x".repeat(253);
        let sent = format!("GET / HTTP/1.1\r\nORIGIN:  https://{host}:65535 \r\nCookie: ");
        for size in [1, 7, 1000] {
            let origin = fed(&[PLAIN, sent.as_bytes()], size).origin().unwrap();
            assert_eq!(origin, format!("https://{host}:65535"));
            assert_eq!(fed(&[PLAIN], size).origin(), None);
            let whole = b"GET / HTTP/1.1\r\nOrigin: https://a\r\n\r\n";
            assert_eq!(
                fed(&[whole, b"GET / HTTP/1.1\r\nX"], size).origin(),
                None,
                "another page's"
            );
        }
        let cut = sent.replace("x:", &"x".repeat(LINE_KEPT));
        assert_eq!(fed(&[cut.as_bytes()], 9).origin(), None);
    }

    #[test]
    fn a_length_that_is_not_seen_whole_is_ambiguous() {
        let head = format!("POST / HTTP/1.1\r\nContent-Length:{}5\r\n\r\n", " ".repeat(LINE_KEPT));
        assert_eq!(fed(&[head.as_bytes()], 9).ambiguous(), Some(0));
    }

    /// hyper accepts any number of leading zeros; the next request must not go unchecked.
    #[test]
    fn after_a_chunk_that_is_not_followed_the_next_head_is_refused() {
        let head = "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
        let zeros =
            format!("{head}{}f\r\n\r\nX: 1\r\n\r\nyy:zz\r\n0\r\n\r\n", "0".repeat(LINE_KEPT));
        for size in [1, 7, 1000] {
            assert_eq!(fed(&[zeros.as_bytes(), BOTH], size).ambiguous(), Some(1));
            assert_eq!(fed(&[head.as_bytes(), b"1\r\nxx\r\n", BOTH], size).ambiguous(), Some(1));
        }
    }

    #[test]
    fn a_head_has_begun_with_its_first_byte() {
        assert!(!fed(&[PLAIN], 3).within_head());
        assert!(fed(&[PLAIN, b"G"], 1).within_head());
        assert!(fed(&[PLAIN], 3).between_requests());
        let body = fed(&[b"POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\nabc"], 1);
        assert!(!body.within_head() && !body.between_requests());
    }
}
