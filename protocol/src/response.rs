//! Stored responses, which are replayed to retries.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A response's status, replayable headers and exact body.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The headers in order, including repeated names.
    pub headers: Vec<StoredHeader>,
    /// The body, or a placeholder if it was too large to store.
    pub body: StoredBody,
}

impl StoredResponse {
    /// Whether the responses are equal, treating an omitted body as equal to any body summary.
    pub fn is_same_answer(&self, other: &Self) -> bool {
        use StoredBody::{Measured, Omitted};
        let bodies = match (&self.body, &other.body) {
            (Omitted, Measured(_)) | (Measured(_), Omitted) => true,
            (one, another) => one == another,
        };
        bodies && self.status == other.status && self.headers == other.headers
    }

    /// Returns the size of the headers and body in bytes.
    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|header| header.name.len() + header.value.len());
        let body = match &self.body {
            StoredBody::Whole(body) => body.len(),
            StoredBody::Omitted | StoredBody::Measured(_) => 0,
        };
        headers.sum::<usize>() + body
    }
}

/// One header line of a stored response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredHeader {
    /// The field name in lower case.
    pub name: String,
    /// The raw field value.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
}

/// The body of a stored response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoredBody {
    /// The whole body, which all clones of the response share.
    Whole(Bytes),
    /// A body larger than `max_snapshot`. Retries get `response-not-replayable` and do not execute.
    Omitted,
    /// The summary of an omitted body, available once it has been fully streamed.
    Measured(BodySummary),
}

/// The length and digest of a body that was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BodySummary {
    /// Its length in bytes.
    pub bytes: u64,
    /// Its SHA-256.
    pub sha256: [u8; 32],
}
