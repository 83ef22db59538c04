//! The formats of feature versions 5 to 7.
//!
//! They are read for as long as old data directories and backups exist, and written until feature
//! version 8 is active. Each one is the serde encoding of frozen types. The old formats of the
//! backup manifest are beside its private fields, in `backup::manifest::legacy`.

pub(crate) mod metadata;
#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;

use protocol::internal::machine::LogEntry;
use protocol::internal::{Batch, Claim, Command, CommandOutput, Record, to_legacy};
use protocol::naming::Qualifier;
use serde::Serialize;

use crate::codec::{self, CodecError, CompactForm, Enveloped, decode, encode};
use crate::compact;
use crate::compat::records::all;
use crate::control::queries::Answer;
use crate::error::SubmitError;
use crate::raft::{IndeterminateRecord, RecordLookup};
use crate::router::{FollowerReplay, Forward};

pub(crate) type Response<T> = Result<T, SubmitError>;
/// A command and its timeout.
pub(crate) type PlainForward = (protocol::Command, u64);
pub(crate) type QualifiedForward = (protocol::Command, Qualifier, u64);
/// A replay and its age.
pub(crate) type AgedReplay = Option<(protocol::CommandOutput, u64)>;

impl Enveloped for Record {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::RECORD);

    fn encode_legacy(&self) -> Option<Vec<u8>> {
        Some(encode::<protocol::Record>(codec::RECORD, &to_legacy(self)?))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        decode::<protocol::Record>(codec::RECORD, bytes).map(Into::into)
    }
}

impl Enveloped for Claim {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        Some(encode::<protocol::Claim>(codec::FOLLOWER_READ, &to_legacy(self)?))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        decode::<protocol::Claim>(codec::FOLLOWER_READ, bytes).map(Into::into)
    }
}

impl Enveloped for LogEntry {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::LOG_ENTRY);

    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let Batch { at, order, ref commands } = self.batch;
        let commands = commands.iter().map(Command::to_legacy).collect::<Option<_>>()?;
        let batch = protocol::Batch { at, order, commands };
        Some(match &self.directives[..] {
            [] => encode(codec::BATCH, &batch),
            directives => encode(codec::EXTENDED_BATCH, &(batch, directives)),
        })
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        let entry: protocol::machine::LogEntry = match bytes {
            [codec::EXTENDED_BATCH, ..] => decode(codec::EXTENDED_BATCH, bytes)?,
            _ => decode::<protocol::Batch>(codec::BATCH, bytes)?.into(),
        };
        Ok(entry.into())
    }
}

impl Enveloped for Forward<'_> {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::forward());

    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let command = self.command.to_legacy()?;
        Some(match self.qualifier {
            None => encode(codec::FORWARD, &(command, self.timeout_ms)),
            Some(it) => encode(codec::FORWARD_QUALIFIED, &(command, it, self.timeout_ms)),
        })
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        let (command, qualifier, timeout_ms) = if let [codec::FORWARD_QUALIFIED, ..] = bytes {
            let (command, qualifier, timeout_ms): QualifiedForward =
                decode(codec::FORWARD_QUALIFIED, bytes)?;
            (command, Some(qualifier), timeout_ms)
        } else {
            let (command, timeout_ms): PlainForward = decode(codec::FORWARD, bytes)?;
            (command, None, timeout_ms)
        };
        Ok(Self { command: Cow::Owned(command.into()), qualifier, timeout_ms })
    }
}

impl Enveloped for Response<CommandOutput> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, protocol::CommandOutput>(codec::RESPONSE, self, to_legacy)
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<protocol::CommandOutput>>(codec::RESPONSE, bytes)?.map(Into::into))
    }
}

impl Enveloped for Response<RecordLookup> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, crate::RecordLookup>(codec::READ_RESPONSE, self, to_legacy)
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<crate::RecordLookup>>(codec::READ_RESPONSE, bytes)?.map(Into::into))
    }
}

impl Enveloped for Response<Vec<IndeterminateRecord>> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, Vec<crate::IndeterminateRecord>>(codec::LIST_RESPONSE, self, |list| {
            list.iter().map(to_legacy).collect()
        })
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<Vec<crate::IndeterminateRecord>>>(codec::LIST_RESPONSE, bytes)?
            .map(all))
    }
}

impl Enveloped for Response<Answer> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, Answer<crate::SearchPage>>(
            codec::ANSWER,
            self,
            |answer| match answer {
                Answer::Search(page) => to_legacy(page).map(Answer::Search),
                other => Some(convert_answer(other.clone())),
            },
        )
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<Answer<crate::SearchPage>>>(codec::ANSWER, bytes)?.map(convert_answer))
    }
}

impl Enveloped for Option<FollowerReplay> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let replay: AgedReplay = match self {
            Some(it) => Some((to_legacy(&it.decided)?, it.age_ms)),
            None => None,
        };
        Some(encode(codec::FOLLOWER_READ_RESPONSE, &replay))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        let replay: AgedReplay = decode(codec::FOLLOWER_READ_RESPONSE, bytes)?;
        Ok(replay.map(|(output, age_ms)| FollowerReplay { decided: output.into(), age_ms }))
    }
}

fn encode_response<T, L: Serialize>(
    format: u8,
    response: &Response<T>,
    convert: impl FnOnce(&T) -> Option<L>,
) -> Option<Vec<u8>> {
    Some(encode(format, &response.as_ref().map(convert).transpose()?))
}

fn convert_answer<A, B: From<A>>(answer: Answer<A>) -> Answer<B> {
    match answer {
        Answer::Changes(page) => Answer::Changes(page),
        Answer::Records(page) => Answer::Records(page),
        Answer::Search(page) => Answer::Search(page.into()),
        Answer::BackupStatus(status) => Answer::BackupStatus(status),
        Answer::Backup(answer) => Answer::Backup(answer),
    }
}
