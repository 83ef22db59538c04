//! Chooses between the envelope of feature version 8 and the formats that preceded it.

use serde::{Serialize, de::DeserializeOwned};

use super::{CodecError, ENVELOPE};
use crate::features::ENVELOPES;

/// The formats that the readers of a value are known to support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Those of feature versions 5 to 7.
    Legacy,
    /// [Envelopes](protocol::internal::envelope).
    Envelope,
}

impl Encoding {
    /// The encoding for a cluster with this feature version.
    pub(crate) fn at(version: u16) -> Self {
        if version >= ENVELOPES { Self::Envelope } else { Self::Legacy }
    }

    /// The encoding in which `bytes` were written.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        if super::version_of(bytes) == Some(ENVELOPE) { Self::Envelope } else { Self::Legacy }
    }
}

/// A value that consists of envelopes, and had another format before feature version 8. The module
/// `legacy` has all implementations.
pub(crate) trait Enveloped: Serialize + DeserializeOwned {
    /// Writes the old format, or returns `None` if that cannot hold the whole value.
    fn encode_legacy(&self) -> Option<Vec<u8>>;

    /// Reads any old format.
    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError>;

    /// Encodes the value. If the old format cannot hold it, its sender has seen feature version 8
    /// become active, so every member reads envelopes even if this process does not know that yet.
    fn encode(&self, encoding: Encoding) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(super::TYPICAL_BYTES);
        self.encode_into(&mut bytes, encoding);
        bytes
    }

    /// Appends the result of [`Enveloped::encode`] to `bytes`.
    fn encode_into(&self, bytes: &mut Vec<u8>, encoding: Encoding) {
        match (encoding == Encoding::Legacy).then(|| self.encode_legacy()).flatten() {
            Some(legacy) => bytes.extend(legacy),
            None => super::encode_into(bytes, ENVELOPE, self),
        }
    }

    /// Decodes the format of any release.
    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match Encoding::of(bytes) {
            Encoding::Envelope => super::decode(ENVELOPE, bytes),
            Encoding::Legacy => Self::decode_legacy(bytes),
        }
    }
}
