//! Single-value files: a magic number, the encoded value, and a little-endian CRC-32 of both.

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

use super::{CodecError, decode_large, encode_large};

const CHECKSUM_BYTES: usize = 4;

/// Why a sealed file could not be decoded.
#[derive(Debug, Error)]
pub(crate) enum SealedError {
    /// The magic number is wrong.
    #[error("unrecognized file type")]
    Magic,
    /// The file is truncated or corrupt.
    #[error("checksum does not match")]
    Checksum,
    /// Of another release, or malformed though the checksum matches.
    #[error(transparent)]
    Value(CodecError),
}

/// Encodes a value as a sealed file.
pub(crate) fn seal<T: Serialize>(magic: &[u8; 8], version: u8, value: &T) -> Vec<u8> {
    let encoded = encode_large(version, value);
    // The checksum would otherwise make a buffer of megabytes double.
    let mut bytes = Vec::with_capacity(magic.len() + encoded.len() + CHECKSUM_BYTES);
    bytes.extend_from_slice(magic);
    bytes.extend(encoded);
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Verifies and decodes a sealed file.
pub(crate) fn unseal<T: DeserializeOwned>(
    magic: &[u8; 8],
    version: u8,
    bytes: &[u8],
) -> Result<T, SealedError> {
    let rest = bytes.strip_prefix(magic).ok_or(SealedError::Magic)?;
    let (value, checksum) = rest.split_last_chunk().ok_or(SealedError::Checksum)?;
    let sealed = &bytes[..bytes.len() - CHECKSUM_BYTES];
    if crc32fast::hash(sealed) != u32::from_le_bytes(*checksum) {
        return Err(SealedError::Checksum);
    }
    decode_large(version, value).map_err(SealedError::Value)
}
