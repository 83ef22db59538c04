//! The formats of feature versions 5 to 7.
//!
//! They are read for as long as old data directories and backups exist, and written until feature
//! version 8 is active. Each one is the serde encoding of frozen types. The old formats of the
//! backup manifest are beside its private fields, in `backup::manifest::legacy`.

pub(crate) mod metadata;
pub(crate) mod replies;
#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;

use protocol::machine::LogEntry;
use protocol::naming::Qualifier;
use protocol::untagged::to_untagged;
use protocol::{Batch, Claim, Command, CommandOutput, Record};
use serde::Serialize;

use self::replies::all;
use crate::codec::{self, CodecError, CompactForm, Enveloped, decode, encode};
use crate::compact;
use crate::control::queries::Answer;
use crate::error::SubmitError;
use crate::raft::{IndeterminateRecord, RecordLookup};
use crate::router::{FollowerReplay, Forward};

pub(crate) type Response<T> = Result<T, SubmitError>;
/// A command and its timeout.
pub(crate) type PlainForward = (protocol::untagged::Command, u64);
pub(crate) type QualifiedForward = (protocol::untagged::Command, Qualifier, u64);
/// A replay and its age.
pub(crate) type AgedReplay = Option<(protocol::untagged::CommandOutput, u64)>;

impl Enveloped for Record {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::RECORD);

    fn encode_legacy(&self) -> Option<Vec<u8>> {
        Some(encode::<protocol::untagged::Record>(codec::RECORD, &to_untagged(self)?))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        decode::<protocol::untagged::Record>(codec::RECORD, bytes).map(Into::into)
    }
}

impl Enveloped for Claim {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        Some(encode::<protocol::untagged::Claim>(codec::FOLLOWER_READ, &to_untagged(self)?))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        decode::<protocol::untagged::Claim>(codec::FOLLOWER_READ, bytes).map(Into::into)
    }
}

impl Enveloped for LogEntry {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::LOG_ENTRY);

    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let Batch { at, order, ref commands } = self.batch;
        let commands = commands.iter().map(Command::to_untagged).collect::<Option<_>>()?;
        let batch = protocol::untagged::Batch { at, order, commands };
        Some(match &self.directives[..] {
            [] => encode(codec::BATCH, &batch),
            directives => encode(codec::EXTENDED_BATCH, &(batch, directives)),
        })
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        let entry: protocol::untagged::LogEntry = match bytes {
            [codec::EXTENDED_BATCH, ..] => decode(codec::EXTENDED_BATCH, bytes)?,
            _ => decode::<protocol::untagged::Batch>(codec::BATCH, bytes)?.into(),
        };
        Ok(entry.into())
    }
}

impl Enveloped for Forward<'_> {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::forward());

    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let command = self.command.to_untagged()?;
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
        encode_response::<_, protocol::untagged::CommandOutput>(codec::RESPONSE, self, to_untagged)
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<protocol::untagged::CommandOutput>>(codec::RESPONSE, bytes)?
            .map(Into::into))
    }
}

impl Enveloped for Response<RecordLookup> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, replies::RecordLookup>(codec::READ_RESPONSE, self, to_untagged)
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<replies::RecordLookup>>(codec::READ_RESPONSE, bytes)?.map(Into::into))
    }
}

impl Enveloped for Response<Vec<IndeterminateRecord>> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, Vec<replies::IndeterminateRecord>>(
            codec::LIST_RESPONSE,
            self,
            |list| list.iter().map(to_untagged).collect(),
        )
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<Vec<replies::IndeterminateRecord>>>(codec::LIST_RESPONSE, bytes)?
            .map(all))
    }
}

impl Enveloped for Response<Answer> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        encode_response::<_, Answer<replies::SearchPage>>(
            codec::ANSWER,
            self,
            |answer| match answer {
                Answer::Search(page) => to_untagged(page).map(Answer::Search),
                other => Some(convert_answer(other.clone())),
            },
        )
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(decode::<Response<Answer<replies::SearchPage>>>(codec::ANSWER, bytes)?
            .map(convert_answer))
    }
}

impl Enveloped for Option<FollowerReplay> {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let replay: AgedReplay = match self {
            Some(it) => Some((to_untagged(&it.decided)?, it.age_ms)),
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
