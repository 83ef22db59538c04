//! Chooses between the envelope of feature version 8, the formats before it and the compact ones.

use serde::{Serialize, de::DeserializeOwned};

use super::{COMPACT, CodecError, ENVELOPE};
use crate::features::{ENVELOPES, RELEASE_0_8};

/// The formats that the readers of a value are known to support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Those of feature versions 5 to 7.
    Legacy,
    /// [Envelopes](protocol::envelope).
    Envelope,
    /// Envelopes, or the [`CompactForm`] of a value that has one.
    Compact,
}

impl Encoding {
    /// The encoding for a cluster with this feature version.
    pub(crate) fn at(version: u16) -> Self {
        match version {
            RELEASE_0_8.. => Self::Compact,
            ENVELOPES..RELEASE_0_8 => Self::Envelope,
            _ => Self::Legacy,
        }
    }

    /// The encoding in which `bytes` were written.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        match super::version_of(bytes) {
            Some(COMPACT) => Self::Compact,
            Some(ENVELOPE) => Self::Envelope,
            _ => Self::Legacy,
        }
    }
}

/// The shorter format of a type from feature version 12.
pub(crate) struct CompactForm<T> {
    /// Appends a value, or appends nothing and returns `None` if the format cannot hold it.
    pub(crate) encode: fn(&T, &mut Vec<u8>) -> Option<()>,
    pub(crate) decode: fn(&[u8]) -> Result<T, CodecError>,
}

/// A value that consists of envelopes, and had another format before feature version 8. The module
/// `legacy` has all implementations.
pub(crate) trait Enveloped: Serialize + DeserializeOwned {
    const COMPACT: Option<CompactForm<Self>> = None;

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
        let written = match encoding {
            Encoding::Legacy => self.encode_legacy().map(|legacy| bytes.extend(legacy)),
            Encoding::Envelope => None,
            Encoding::Compact => Self::COMPACT.and_then(|form| (form.encode)(self, bytes)),
        };
        if written.is_none() {
            super::encode_into(bytes, ENVELOPE, self);
        }
    }

    /// Decodes the format of any release.
    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match Encoding::of(bytes) {
            Encoding::Compact if let Some(form) = Self::COMPACT => (form.decode)(bytes),
            Encoding::Compact | Encoding::Envelope => super::decode(ENVELOPE, bytes),
            Encoding::Legacy => Self::decode_legacy(bytes),
        }
    }
}
