//! Packs responses where they enter the cluster, and unpacks them where they leave it.
//!
//! No shard runs this code, so replicas need not agree on a version of zstd. Each body is
//! compressed alone, without its headers and without a dictionary.
//!
//! The content of a [packed](protocol::packed) response is its headers, a tag for the
//! body's coding, and the body. It starts with a byte below `0x80`, unless it is encrypted.

mod headers;
mod repeats;
#[cfg(test)]
mod tests;

use std::cell::RefCell;

use protocol::Record;
use protocol::packed::{ORIGINAL_BYTES_MAX, Packed};
use protocol::record::State;
use protocol::response::{StoredBody, StoredResponse};
use zstd::zstd_safe::{CCtx, DCtx};

pub use self::repeats::{is_compared, submit_unless_repeated};

const PLAIN_BODY: u8 = 0;
const ZSTD_BODY: u8 = 1;

/// Higher levels gain a few percent on bodies of this size, and take longer.
const LEVEL: i32 = 1;

/// For a short body, the table of an entropy code takes most of the time, and saves about 60 bytes.
/// This level builds none.
const SHORT_LEVEL: i32 = -1;
const SHORT_BELOW: usize = 768;

/// A smaller body would save too few bytes to be worth the time.
const COMPRESSED_FROM: usize = 256;

thread_local! {
    // A context keeps its memory, but no body affects the output for the next one.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::default();
}

/// The content of the packed form of `response`, or `None` if it must stay as it is.
pub fn pack(response: &StoredResponse) -> Option<Vec<u8>> {
    // A shard has to recognise the summary of an omitted body, which arrives later.
    let StoredBody::Whole(body) = &response.body else { return None };
    if response.bytes() > ORIGINAL_BYTES_MAX {
        return None;
    }

    let compressed = compress(body);
    let (coding, body) =
        compressed.as_deref().map_or((PLAIN_BODY, &body[..]), |body| (ZSTD_BODY, body));

    // The usual headers and the original size fit too.
    let mut content = Vec::with_capacity(body.len() + 64);
    for header in &response.headers {
        headers::put(header, &mut content)?;
    }
    content.push(coding);
    content.extend_from_slice(body);
    Some(content)
}

/// Reverses [`pack`]. Returns `None` unless the content is valid and has exactly its stated size.
pub fn unpack(status: u16, packed: Packed<'_>) -> Option<StoredResponse> {
    let mut content = packed.content;
    let mut missing = Some(packed.original_bytes).filter(|bytes| *bytes <= ORIGINAL_BYTES_MAX)?;
    let mut headers = Vec::new();

    let body = loop {
        match *content.split_off_first()? {
            PLAIN_BODY => break content.to_vec(),
            ZSTD_BODY => break decompress(content, missing)?,
            tag => {
                let header = headers::take(tag, &mut content)?;
                missing = missing.checked_sub(header.name.len() + header.value.len())?;
                headers.push(header);
            }
        }
    };
    (body.len() == missing).then_some(StoredResponse {
        status,
        headers,
        body: StoredBody::Whole(body.into()),
    })
}

fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() < COMPRESSED_FROM {
        return None;
    }
    // zstd fails when the output does not fit.
    let mut compressed = Vec::with_capacity(body.len() - 1);
    let level = if body.len() < SHORT_BELOW { SHORT_LEVEL } else { LEVEL };
    COMPRESSOR.with_borrow_mut(|zstd| zstd.compress(&mut compressed, body, level)).ok()?;
    Some(compressed)
}

/// Decompresses in one pass, which allocates no window and writes at most `bytes`.
fn decompress(compressed: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let mut body = Vec::with_capacity(bytes);
    DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(&mut body, compressed)).ok()?;
    Some(body)
}

/// Unpacks a record for a caller without keys. An encrypted response stays without a body.
pub(crate) fn unpacked_record(mut record: Record) -> Record {
    if let Record::Live(generation) = &mut record
        && let State::Done { revisions, .. } = &mut generation.state
    {
        revisions.iter_mut().map(|revision| &mut revision.response).for_each(unpack_in_place);
    }
    record
}

fn unpack_in_place(response: &mut StoredResponse) {
    if let Some(original) = Packed::of(response).and_then(|packed| unpack(response.status, packed))
    {
        *response = original;
    }
}
