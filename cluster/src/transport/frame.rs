//! Framing of requests and responses.
//!
//! A frame is a 4-byte length, which excludes itself, a fixed-size header and a body. Numbers are
//! little endian. Frames start directly after the [`handshake`](super::handshake). Changing this
//! format requires a new wire version.

use std::io;
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::codec;
use crate::types::ShardId;

/// The maximum body size: the codec's largest value plus an envelope.
pub(crate) const BODY_BYTES_MAX: usize = codec::BYTES_MAX + (1 << 20);

/// Requests the peer's wall clock. Its body is only padding.
pub(super) const PING: u8 = super::OWN_KINDS;
/// The response to a ping: milliseconds since the Unix epoch, in 8 bytes.
pub(super) const PONG: u8 = super::OWN_KINDS + 1;
/// A response with a body.
pub(super) const RESPONSE: u8 = super::OWN_KINDS + 2;
/// The request was rejected and had no effect.
pub(super) const REFUSED: u8 = super::OWN_KINDS + 3;
/// The response was lost, so the outcome is unknown.
pub(super) const LOST: u8 = super::OWN_KINDS + 4;

/// The call ID of a ping or a pong that nobody waits for.
pub(super) const NO_CALL: u64 = 0;

const LENGTH_BYTES: usize = 4;
const HEAD_BYTES: usize = 15;

/// The minimum buffer space per read, so that one read returns many small frames.
const READ_BYTES: usize = 16 << 10;

/// The read buffer size while frames are small.
const BUFFER_BYTES: usize = 64 << 10;

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The call ID, assigned by the caller, which matches a response to its request.
    pub(super) call: u64,
    /// The frame type.
    pub(super) kind: u8,
    /// The target shard of a request; 0 in other frames.
    pub(super) shard: ShardId,
    /// The caller's timeout in milliseconds; 0 in a response.
    pub(super) timeout_ms: u32,
}

/// A received frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) head: Head,
    pub(super) body: Bytes,
}

/// A read or framing error. The connection is unusable afterwards.
#[derive(Debug, Error)]
pub(super) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("invalid frame length: {0} bytes")]
    Length(usize),
    #[error("connection closed mid-frame")]
    Truncated,
    #[error("unexpected frame kind {0}")]
    Kind(u8),
}

impl Head {
    /// The header of a response or control frame, which has no shard or timeout.
    pub(super) fn of(kind: u8, call: u64) -> Self {
        Self { call, kind, shard: ShardId(0), timeout_ms: 0 }
    }

    /// Appends a frame with this header and `body` to `out`.
    pub(super) fn encode(&self, body: &[u8], out: &mut Vec<u8>) {
        let length = u32::try_from(HEAD_BYTES + body.len()).expect("bodies are within their bound");
        out.reserve(frame_bytes(body.len()));
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&self.call.to_le_bytes());
        out.push(self.kind);
        out.extend_from_slice(&self.shard.0.to_le_bytes());
        out.extend_from_slice(&self.timeout_ms.to_le_bytes());
        out.extend_from_slice(body);
    }
}

/// The size of a frame with a body of `body_bytes` bytes.
pub(super) const fn frame_bytes(body_bytes: usize) -> usize {
    LENGTH_BYTES + HEAD_BYTES + body_bytes
}

/// The position of the request `call` among whole, encoded `frames`.
pub(super) fn find_request(frames: &[u8], call: u64) -> Option<Range<usize>> {
    let mut start = 0;
    while start < frames.len() {
        let mut frame = &frames[start..];
        let end = start + LENGTH_BYTES + frame.get_u32_le() as usize;
        if frame.get_u64_le() == call && frame.get_u8() < super::OWN_KINDS {
            return Some(start..end);
        }
        start = end;
    }
    None
}

/// Reads frames.
pub(super) struct FrameReader<R> {
    source: R,
    buffer: BytesMut,
    /// The number of bytes needed to complete the first buffered frame.
    missing: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(source: R) -> Self {
        Self { source, buffer: BytesMut::with_capacity(BUFFER_BYTES), missing: 0 }
    }

    /// Reads at least one byte into the buffer. Returns `false` at the end of the stream.
    pub(super) async fn fill(&mut self) -> Result<bool, FrameError> {
        self.buffer.reserve(self.missing.max(READ_BYTES));
        match self.source.read_buf(&mut self.buffer).await? {
            0 if self.buffer.is_empty() => Ok(false),
            0 => Err(FrameError::Truncated),
            _ => Ok(true),
        }
    }

    /// The number of bytes that have been read and not taken.
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the next frame if it is complete. Validates its length before allocating.
    pub(super) fn take(&mut self) -> Result<Option<Frame>, FrameError> {
        self.missing = 0;
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if !(HEAD_BYTES..=HEAD_BYTES + BODY_BYTES_MAX).contains(&length) {
            return Err(FrameError::Length(length));
        }
        let whole = LENGTH_BYTES + length;
        if self.buffer.len() < whole {
            self.missing = whole - self.buffer.len();
            return Ok(None);
        }
        let mut bytes = self.buffer.split_to(whole).freeze();
        if whole > BUFFER_BYTES {
            // Leave the large allocation to the frame and return to a small buffer.
            let rest = std::mem::replace(&mut self.buffer, BytesMut::with_capacity(BUFFER_BYTES));
            self.buffer.extend_from_slice(&rest);
        }
        bytes.advance(LENGTH_BYTES);
        let head = Head {
            call: bytes.get_u64_le(),
            kind: bytes.get_u8(),
            shard: ShardId(bytes.get_u16_le()),
            timeout_ms: bytes.get_u32_le(),
        };
        Ok(Some(Frame { head, body: bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(call: u64) -> Head {
        Head { call, kind: 3, shard: ShardId(0x0102), timeout_ms: 7 }
    }

    fn encoded(call: u64, body: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        head(call).encode(body, &mut bytes);
        bytes
    }

    async fn read_all(mut reader: FrameReader<&[u8]>) -> Result<Vec<Frame>, FrameError> {
        let mut frames = Vec::new();
        while reader.fill().await? {
            while let Some(frame) = reader.take()? {
                frames.push(frame);
            }
        }
        Ok(frames)
    }

    #[test]
    fn the_layout_of_a_frame_is_pinned() {
        let expected =
            [&[18, 0, 0, 0][..], &[5, 0, 0, 0, 0, 0, 0, 0], &[3], &[2, 1], &[7, 0, 0, 0], b"abc"];
        assert_eq!(encoded(5, b"abc"), expected.concat());
        assert_eq!(frame_bytes(3), expected.concat().len());
    }

    #[tokio::test]
    async fn frames_round_trip_however_the_input_is_split() {
        let bytes: Vec<u8> =
            (0..3).flat_map(|call| encoded(call, &vec![call as u8; call as usize * 9])).collect();
        for cut in 0..bytes.len() {
            let source = AsyncReadExt::chain(&bytes[..cut], &bytes[cut..]);
            let mut reader = FrameReader::new(source);
            let mut calls = Vec::new();
            while reader.fill().await.unwrap() {
                while let Some(frame) = reader.take().unwrap() {
                    assert_eq!(frame.head, head(frame.head.call));
                    assert_eq!(
                        frame.body,
                        vec![frame.head.call as u8; frame.head.call as usize * 9]
                    );
                    calls.push(frame.head.call);
                }
            }
            assert_eq!(calls, [0, 1, 2], "cut at {cut}");
        }
    }

    #[tokio::test]
    async fn the_end_within_a_frame_is_an_error() {
        let bytes = encoded(1, b"body");
        for cut in 1..bytes.len() {
            let result = read_all(FrameReader::new(&bytes[..cut])).await;
            assert!(matches!(result, Err(FrameError::Truncated)), "cut at {cut}: {result:?}");
        }
        assert!(read_all(FrameReader::new(&[][..])).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_length_out_of_bounds_is_refused_before_memory_is_set_aside() {
        for length in [0, 14, HEAD_BYTES + BODY_BYTES_MAX + 1, u32::MAX as usize] {
            let bytes = (length as u32).to_le_bytes();
            let mut reader = FrameReader::new(&bytes[..]);
            assert!(reader.fill().await.unwrap());
            assert!(matches!(reader.take(), Err(FrameError::Length(found)) if found == length));
            assert!(reader.buffer.capacity() <= BUFFER_BYTES);
        }
    }

    #[tokio::test]
    async fn the_longest_frame_passes_and_leaves_no_large_buffer_behind() {
        let mut bytes = encoded(1, &vec![9; BODY_BYTES_MAX]);
        bytes.extend(encoded(2, b"after"));
        let mut reader = FrameReader::new(&bytes[..]);
        let mut bodies = Vec::new();
        while reader.fill().await.unwrap() {
            while let Some(frame) = reader.take().unwrap() {
                bodies.push(frame.body.len());
            }
        }
        assert_eq!(bodies, [BODY_BYTES_MAX, 5]);
        assert!(reader.buffer.capacity() <= BUFFER_BYTES);
    }
}
