//! Follows the frames from a client, to know while a header block is unfinished.
//!
//! `h2` keeps such a block for as long as its connection lasts, and tells nobody.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::HEAD_BYTES_READ;
use crate::net::listener::detect::PREFACE;
use crate::net::read_buffers;

const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// What a block of several frames may take, with its decoded copy. Its length so far says little,
/// because one byte can stand for a whole field.
const BLOCK_BYTES: u64 = 2 * HEAD_BYTES_READ as u64;

/// Such blocks may take this part of the memory limit.
const LIMIT_PARTS: u64 = 8;

/// The memory of all unfinished blocks of the process.
static RESERVED: AtomicU64 = AtomicU64::new(0);

/// The position in a connection's input.
pub(super) struct Heads {
    header: [u8; FRAME_HEADER_BYTES],
    filled: usize,
    /// What remains of the preface, or of the current frame's payload.
    rest: usize,
    block: Block,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Block {
    None,
    /// The block's first frame is arriving. It fits into the connection's own buffer.
    FirstFrame,
    /// At least one frame has been decoded, and more must follow.
    Continued,
}

/// Memory for one block of several frames, which is released on drop.
pub(super) struct BlockMemory(());

impl Heads {
    pub(super) fn new() -> Self {
        Self { header: [0; FRAME_HEADER_BYTES], filled: 0, rest: PREFACE.len(), block: Block::None }
    }

    pub(super) fn block(&self) -> Block {
        self.block
    }

    /// Advances over `input`. Returns whether a block has ended in it.
    pub(super) fn feed(&mut self, mut input: &[u8]) -> bool {
        let mut has_ended = false;
        while !input.is_empty() {
            let count =
                if self.rest > 0 { self.skip(input.len()) } else { self.read_header(input) };
            input = &input[count..];

            if self.rest == 0 && self.filled == FRAME_HEADER_BYTES {
                self.filled = 0;
                if self.is_in_block_frame() {
                    let is_last = self.header[4] & END_HEADERS != 0;
                    self.block = if is_last { Block::None } else { Block::Continued };
                    has_ended |= is_last;
                }
            }
        }
        has_ended
    }

    fn skip(&mut self, available: usize) -> usize {
        let count = self.rest.min(available);
        self.rest -= count;
        count
    }

    fn read_header(&mut self, input: &[u8]) -> usize {
        let count = input.len().min(FRAME_HEADER_BYTES - self.filled);
        self.header[self.filled..][..count].copy_from_slice(&input[..count]);
        self.filled += count;

        if self.filled == FRAME_HEADER_BYTES {
            let [high, middle, low, ..] = self.header;
            self.rest = u32::from_be_bytes([0, high, middle, low]) as usize;
            if self.is_in_block_frame() && self.block == Block::None {
                self.block = Block::FirstFrame;
            }
        }
        count
    }

    fn is_in_block_frame(&self) -> bool {
        matches!(self.header[3], HEADERS | CONTINUATION)
    }
}

impl BlockMemory {
    pub(super) fn reserve() -> Option<Self> {
        let available = read_buffers::planned_limit() / LIMIT_PARTS;
        let grow = |reserved| Some(reserved + BLOCK_BYTES).filter(|total| *total <= available);
        RESERVED.try_update(Relaxed, Relaxed, grow).ok().map(|_| Self(()))
    }
}

impl Drop for BlockMemory {
    fn drop(&mut self) {
        RESERVED.fetch_sub(BLOCK_BYTES, Relaxed);
    }
}
