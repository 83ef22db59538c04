//! The stored formats without tagged sections, which feature versions 5 to 7 wrote.
//!
//! Data directories and backups still hold them. Each one is the serde encoding of types that never
//! change. Those of the backup manifest are beside its private fields, in
//! `backup::manifest::untagged`.

pub(crate) mod metadata;
#[cfg(test)]
pub(crate) mod tests;

use protocol::Record;
use protocol::machine::LogEntry;
use protocol::untagged::{self, to_untagged};

use crate::codec::{self, CodecError, CompactForm, Enveloped, decode, encode};
use crate::compact;

impl Enveloped for Record {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::RECORD);

    /// A replica that applies an untagged log entry must store the bytes that its peers have.
    fn encode_untagged(&self) -> Option<Vec<u8>> {
        Some(encode::<untagged::Record>(codec::RECORD, &to_untagged(self)?))
    }

    fn decode_untagged(bytes: &[u8]) -> Result<Self, CodecError> {
        decode::<untagged::Record>(codec::RECORD, bytes).map(Into::into)
    }
}

impl Enveloped for LogEntry {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::LOG_ENTRY);

    fn decode_untagged(bytes: &[u8]) -> Result<Self, CodecError> {
        let entry: untagged::LogEntry = match bytes {
            [codec::EXTENDED_BATCH, ..] => decode(codec::EXTENDED_BATCH, bytes)?,
            _ => decode::<untagged::Batch>(codec::BATCH, bytes)?.into(),
        };
        Ok(entry.into())
    }
}
