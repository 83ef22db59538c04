//! What a shard knows of a *packed* response, which the edge has compressed and perhaps encrypted.
//!
//! Such a response has no body, and one header with a name that HTTP does not allow. A release
//! before feature version 12 therefore cannot serve it as a body. The header's value is opaque
//! content, followed by the original size in three little-endian bytes.

use super::record::{Record, Revision, State};
use crate::response::{StoredBody, StoredHeader, StoredResponse};

const HEADER: &str = ":p";

/// The largest original size. It exceeds what a policy can store, and bounds decompression.
pub const ORIGINAL_BYTES_MAX: usize = 2 << 20;

/// The parts of a packed response.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    /// The headers and the body.
    pub content: &'a [u8],
    /// [`StoredResponse::bytes`] before it was packed.
    pub original_bytes: usize,
}

impl<'a> Packed<'a> {
    /// Returns `None` for a response that is not packed.
    pub fn of(response: &'a StoredResponse) -> Option<Self> {
        let (content, &[low, middle, high]) = value_of(response)?.split_last_chunk()?;
        Some(Self { content, original_bytes: u32::from_le_bytes([low, middle, high, 0]) as usize })
    }
}

/// The packed form of `original`, which has at most [`ORIGINAL_BYTES_MAX`] bytes.
pub fn response(original: &StoredResponse, mut content: Vec<u8>) -> StoredResponse {
    content.extend_from_slice(&original.bytes().to_le_bytes()[..3]);
    with_value(original.status, content)
}

pub(super) fn value_of(response: &StoredResponse) -> Option<&[u8]> {
    match (&response.headers[..], &response.body) {
        ([only], StoredBody::Omitted) if only.name == HEADER => Some(&only.value),
        _ => None,
    }
}

pub(super) fn with_value(status: u16, value: Vec<u8>) -> StoredResponse {
    let headers = vec![StoredHeader { name: HEADER.to_owned(), value }];
    StoredResponse { status, headers, body: StoredBody::Omitted }
}

impl Record {
    /// Whether a response is packed, which proves that every replica has feature version 12.
    pub fn is_packed(&self) -> bool {
        self.revisions().iter().any(|revision| Packed::of(&revision.response).is_some())
    }

    /// [`Record::content_bytes`] with every response at its original size. Quotas count this, so
    /// that a caller learns nothing from how well a response compresses.
    pub fn original_bytes(&self) -> usize {
        let mut bytes = self.content_bytes();
        for Revision { response, .. } in self.revisions() {
            if let Some(packed) = Packed::of(response) {
                bytes = bytes - response.bytes() + packed.original_bytes;
            }
        }
        bytes
    }

    fn revisions(&self) -> &[Revision] {
        match self {
            Self::Live(generation) if let State::Done { revisions, .. } = &generation.state => {
                revisions
            }
            _ => &[],
        }
    }
}
