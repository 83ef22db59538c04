//! Chooses between envelopes, their compact forms and the untagged formats.

use serde::{Serialize, de::DeserializeOwned};

use super::{COMPACT, CodecError, ENVELOPE};

/// A family of formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// The [untagged](crate::untagged) formats.
    Untagged,
    /// [Envelopes](mod@protocol::envelope).
    Envelope,
    /// Envelopes, or the [`CompactForm`] of a value that has one.
    Compact,
}

impl Encoding {
    /// The encoding in which `bytes` were written.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        match super::version_of(bytes) {
            Some(COMPACT) => Self::Compact,
            Some(ENVELOPE) => Self::Envelope,
            _ => Self::Untagged,
        }
    }
}

/// The shorter format of a common type.
pub(crate) struct CompactForm<T> {
    /// Appends a value, or appends nothing and returns `None` if the format cannot hold it.
    pub(crate) encode: fn(&T, &mut Vec<u8>) -> Option<()>,
    pub(crate) decode: fn(&[u8]) -> Result<T, CodecError>,
}

/// A value that consists of envelopes. The implementations are in [`untagged`](crate::untagged) for
/// stored values, and in [`messages`](crate::messages) for the others.
pub(crate) trait Enveloped: Serialize + DeserializeOwned {
    const COMPACT: Option<CompactForm<Self>> = None;

    /// Writes the untagged format, or returns `None` if there is none that holds the whole value.
    fn encode_untagged(&self) -> Option<Vec<u8>> {
        None
    }

    /// Reads any untagged format.
    fn decode_untagged(bytes: &[u8]) -> Result<Self, CodecError> {
        let found = super::version_of(bytes).ok_or(CodecError::Truncated)?;
        Err(CodecError::Version { expected: ENVELOPE, found })
    }

    /// Encodes the value in its shortest form.
    fn encode(&self) -> Vec<u8> {
        self.encode_as(Encoding::Compact)
    }

    /// Appends the result of [`Enveloped::encode`] to `bytes`.
    fn encode_into(&self, bytes: &mut Vec<u8>) {
        self.encode_as_into(Encoding::Compact, bytes);
    }

    /// Encodes the value in `encoding`, or as an envelope if that cannot hold it.
    fn encode_as(&self, encoding: Encoding) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(super::TYPICAL_BYTES);
        self.encode_as_into(encoding, &mut bytes);
        bytes
    }

    /// Appends the result of [`Enveloped::encode_as`] to `bytes`.
    fn encode_as_into(&self, encoding: Encoding, bytes: &mut Vec<u8>) {
        let written = match encoding {
            Encoding::Untagged => self.encode_untagged().map(|untagged| bytes.extend(untagged)),
            Encoding::Envelope => None,
            Encoding::Compact => Self::COMPACT.and_then(|form| (form.encode)(self, bytes)),
        };
        if written.is_none() {
            super::encode_into(bytes, ENVELOPE, self);
        }
    }

    /// Decodes any of the value's formats.
    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match Encoding::of(bytes) {
            Encoding::Compact if let Some(form) = Self::COMPACT => (form.decode)(bytes),
            Encoding::Compact | Encoding::Envelope => super::decode(ENVELOPE, bytes),
            Encoding::Untagged => Self::decode_untagged(bytes),
        }
    }
}
