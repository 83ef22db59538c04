//! What a follower reads of a shard's log entry before it is committed.

use bytes::Bytes;
use protocol::Timestamp;
use protocol::machine::{Directive, LogEntry};

use crate::codec::{self, CodecError, Enveloped};

/// Decodes only the timestamp, which every format starts with.
pub(super) fn timestamp(bytes: &Bytes) -> Result<Timestamp, CodecError> {
    codec::decode_prefix(format(bytes), &mut bytes.clone())
}

pub(super) fn has_directives(bytes: &[u8]) -> bool {
    LogEntry::decode(bytes).is_ok_and(|entry| !entry.directives.is_empty())
}

/// The era of the clock that stamped an entry.
pub(super) fn era(bytes: &[u8]) -> Option<u64> {
    LogEntry::decode(bytes).ok()?.directives.iter().find_map(|directive| match directive {
        Directive::Clock(reading) => Some(reading.era),
        _ => None,
    })
}

fn format(bytes: &[u8]) -> u8 {
    codec::version_of(bytes)
        .filter(|it| matches!(*it, codec::EXTENDED_BATCH | codec::ENVELOPE | codec::COMPACT))
        .unwrap_or(codec::BATCH)
}

#[cfg(test)]
mod tests {
    use protocol::Batch;
    use protocol::machine::{ClockReading, Directive};

    use super::*;
    use crate::codec::Encoding;

    #[test]
    fn every_format_shows_its_timestamp_and_its_directives() {
        let at = Timestamp::from_millis(1_800_000_000_000);
        let batch = Batch { at, order: None, commands: Vec::new() };
        let clock = Directive::Clock(ClockReading::new(7, false, at, None));
        let untagged = protocol::untagged::Batch { at, order: None, commands: Vec::new() };
        let plain = codec::encode(codec::BATCH, &untagged);
        let extended = codec::encode(codec::EXTENDED_BATCH, &(&untagged, vec![&clock]));
        for (directives, untagged) in [(vec![], plain), (vec![clock], extended)] {
            let entry = LogEntry::new(batch.clone(), directives);
            for bytes in [untagged, entry.encode_as(Encoding::Envelope), entry.encode()] {
                let bytes = Bytes::from(bytes);
                assert_eq!(timestamp(&bytes).unwrap(), at);
                assert_eq!(LogEntry::decode(&bytes).unwrap(), entry);
                assert_eq!(has_directives(&bytes), !entry.directives.is_empty());
            }
        }
    }
}
