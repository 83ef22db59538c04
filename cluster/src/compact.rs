//! The values that have a [compact form](protocol::compact) from feature version 12.

#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;

use protocol::command::ShardCommand;
use protocol::compact::{CompactCommand, CompactRecord};
use protocol::machine::{Directive, LogEntry};
use protocol::naming::Qualifier;
use protocol::{Batch, Record, Timestamp};

use crate::codec::CodecError;
use crate::codec::{COMPACT, CompactForm, decode, encode_into};
use crate::router::Forward;

pub(crate) const RECORD: CompactForm<Record> = CompactForm {
    encode: |record, bytes| {
        encode_into(bytes, COMPACT, &CompactRecord::of(record)?);
        Some(())
    },
    decode: |bytes| {
        decode::<CompactRecord>(COMPACT, bytes)?.expand().ok_or(CodecError::Invalid("record"))
    },
};

/// Like every format of an entry, it starts with the timestamp.
type Entry<'a> = (Timestamp, Option<ShardCommand>, Vec<CompactCommand<'a>>, Cow<'a, [Directive]>);

pub(crate) const LOG_ENTRY: CompactForm<LogEntry> = CompactForm {
    encode: |entry, bytes| {
        let Batch { at, order, ref commands } = entry.batch;
        let commands = commands.iter().map(Cow::Borrowed).map(CompactCommand).collect();
        encode_into::<Entry<'_>>(
            bytes,
            COMPACT,
            &(at, order, commands, Cow::from(&entry.directives)),
        );
        Some(())
    },
    decode: |bytes| {
        let (at, order, commands, directives): Entry<'_> = decode(COMPACT, bytes)?;
        let commands = commands.into_iter().map(|command| command.0.into_owned()).collect();
        Ok(LogEntry::new(Batch { at, order, commands }, directives.into_owned()))
    },
};

pub(crate) const fn forward<'a>() -> CompactForm<Forward<'a>> {
    CompactForm {
        encode: |Forward { command, qualifier, timeout_ms }, bytes| {
            let command = CompactCommand(Cow::Borrowed(command));
            encode_into(bytes, COMPACT, &(command, qualifier, timeout_ms));
            Some(())
        },
        decode: |bytes| {
            let (CompactCommand(command), qualifier, timeout_ms): (_, Option<Qualifier>, u64) =
                decode(COMPACT, bytes)?;
            Ok(Forward { command, qualifier, timeout_ms })
        },
    }
}
