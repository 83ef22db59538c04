//! The old formats of the meta group. Each value is written in the oldest one that holds it.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, Enveloped, decode, encode};
use crate::control::metadata::ForwardChange;
use crate::features::BASELINE;
use crate::meta::chunks::ChunkId;
use crate::meta::{
    Annex, Change, Constants, Extension, History, Layout, MemberAddress, Meta, MetaCommand,
    Proposal, Summary,
};
use crate::raft::{Head, SummaryHead};

#[cfg(feature = "testing")]
pub(crate) type OldProposal = (protocol::Timestamp, u64, OldCommand);
#[cfg(feature = "testing")]
pub(crate) type OldForward<C> = (u64, C, u64);

/// The feature version, the metadata, the chunks of its two policies, and the extension.
pub(crate) type OldSummary = (u16, Meta, Vec<ChunkId>, Vec<ChunkId>, Extension);

/// A head, in which `P` holds the parts that feature version 7 added to the summary.
type OldHead<P> = Head<(OldSummary, Vec<ChunkId>, P)>;
pub(crate) type PlainHead = OldHead<()>;
pub(crate) type HistoryHead = OldHead<History>;
pub(crate) type LayoutHead = OldHead<(History, Layout)>;
pub(crate) type AnnexHead = OldHead<(History, Layout, Annex)>;

/// The commands of feature version 6.
#[derive(Serialize, Deserialize)]
pub(crate) enum OldCommand {
    Change(Change),
    Activate(u16),
    Stage(Bytes),
    ChunkedChange(Change, Vec<ChunkId>),
    AddressChange(Change, MemberAddress),
    SetConstants { constants: Constants, replace: bool },
}

impl OldCommand {
    fn of(command: &MetaCommand) -> Option<Self> {
        Some(match command.clone() {
            MetaCommand::Change(change) => Self::Change(change),
            MetaCommand::Activate(version) => Self::Activate(version),
            MetaCommand::Stage(chunk) => Self::Stage(chunk),
            MetaCommand::ChunkedChange(change, ids) => Self::ChunkedChange(change, ids),
            MetaCommand::AddressChange(change, address) => Self::AddressChange(change, address),
            MetaCommand::SetConstants { constants, replace } => {
                Self::SetConstants { constants, replace }
            }
            _ => return None,
        })
    }
}

impl From<OldCommand> for MetaCommand {
    fn from(command: OldCommand) -> Self {
        match command {
            OldCommand::Change(change) => Self::Change(change),
            OldCommand::Activate(version) => Self::Activate(version),
            OldCommand::Stage(chunk) => Self::Stage(chunk),
            OldCommand::ChunkedChange(change, ids) => Self::ChunkedChange(change, ids),
            OldCommand::AddressChange(change, address) => Self::AddressChange(change, address),
            OldCommand::SetConstants { constants, replace } => {
                Self::SetConstants { constants, replace }
            }
        }
    }
}

impl Enveloped for Proposal {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let Self { at, base, ref command } = *self;
        Some(match command {
            MetaCommand::Change(it) => encode(codec::META_ENTRY, &(at, base, it)),
            MetaCommand::Namings(it) => encode(codec::NAMINGS_PROPOSAL, &(at, base, it)),
            MetaCommand::Layout(it) => encode(codec::LAYOUT_PROPOSAL, &(at, base, it)),
            MetaCommand::Annex(it) => encode(codec::ANNEX_PROPOSAL, &(at, base, it)),
            other => encode(codec::META_PROPOSAL, &(at, base, OldCommand::of(other)?)),
        })
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        fn read<C: DeserializeOwned>(
            format: u8,
            bytes: &[u8],
            wrap: fn(C) -> MetaCommand,
        ) -> Result<Proposal, CodecError> {
            let (at, base, command) = decode(format, bytes)?;
            Ok(Proposal { at, base, command: wrap(command) })
        }
        match bytes {
            [codec::META_ENTRY, ..] => read(codec::META_ENTRY, bytes, MetaCommand::Change),
            [codec::NAMINGS_PROPOSAL, ..] => {
                read(codec::NAMINGS_PROPOSAL, bytes, MetaCommand::Namings)
            }
            [codec::LAYOUT_PROPOSAL, ..] => {
                read(codec::LAYOUT_PROPOSAL, bytes, MetaCommand::Layout)
            }
            [codec::ANNEX_PROPOSAL, ..] => read(codec::ANNEX_PROPOSAL, bytes, MetaCommand::Annex),
            _ => read(codec::META_PROPOSAL, bytes, OldCommand::into),
        }
    }
}

impl Enveloped for ForwardChange {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let Self { base, ref change, timeout_ms } = *self;
        Some(match change {
            MetaCommand::Change(it) => encode(codec::FORWARD_CHANGE, &(base, it, timeout_ms)),
            MetaCommand::Namings(it) => encode(codec::FORWARD_NAMINGS, &(base, it, timeout_ms)),
            MetaCommand::Layout(it) => encode(codec::FORWARD_LAYOUT, &(base, it, timeout_ms)),
            MetaCommand::Annex(it) => encode(codec::FORWARD_ANNEX, &(base, it, timeout_ms)),
            other => {
                encode(codec::FORWARD_META_COMMAND, &(base, OldCommand::of(other)?, timeout_ms))
            }
        })
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        fn read<C: DeserializeOwned>(
            format: u8,
            bytes: &[u8],
            wrap: fn(C) -> MetaCommand,
        ) -> Result<ForwardChange, CodecError> {
            let (base, change, timeout_ms) = decode(format, bytes)?;
            Ok(ForwardChange { base, change: wrap(change), timeout_ms })
        }
        match bytes {
            [codec::FORWARD_CHANGE, ..] => read(codec::FORWARD_CHANGE, bytes, MetaCommand::Change),
            [codec::FORWARD_NAMINGS, ..] => {
                read(codec::FORWARD_NAMINGS, bytes, MetaCommand::Namings)
            }
            [codec::FORWARD_LAYOUT, ..] => read(codec::FORWARD_LAYOUT, bytes, MetaCommand::Layout),
            [codec::FORWARD_ANNEX, ..] => read(codec::FORWARD_ANNEX, bytes, MetaCommand::Annex),
            _ => read(codec::FORWARD_META_COMMAND, bytes, OldCommand::into),
        }
    }
}

/// The parts of feature version 7, up to the last one that is not empty.
#[derive(Serialize)]
#[serde(untagged)]
enum Parts {
    None,
    History(History),
    Layout(History, Layout),
    Annex(History, Layout, Annex),
}

/// Returns the old fields, the parts, and the number of parts. A later field is dropped, because
/// the summary's own feature version chooses its encoding.
fn split(summary: &Summary) -> (OldSummary, Parts, usize) {
    let it = summary.clone();
    let old = (it.feature_version, it.meta, it.active, it.renaming, it.extension);
    if it.annex != Annex::default() {
        (old, Parts::Annex(it.history, it.layout, it.annex), 3)
    } else if it.layout != Layout::default() {
        (old, Parts::Layout(it.history, it.layout), 2)
    } else if it.history != History::default() {
        (old, Parts::History(it.history), 1)
    } else {
        (old, Parts::None, 0)
    }
}

fn summary(old: OldSummary) -> Summary {
    let (feature_version, meta, active, renaming, extension) = old;
    Summary { feature_version, active, renaming, extension, ..meta.into() }
}

impl Enveloped for Summary {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        let formats = [
            codec::META_SUMMARY,
            codec::META_SUMMARY_WITH_HISTORY,
            codec::META_SUMMARY_WITH_LAYOUT,
            codec::META_SUMMARY_WITH_ANNEX,
        ];
        let (old, parts, count) = split(self);
        Some(encode(formats[count], &(old, parts)))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        match *bytes {
            [format @ codec::META_SUMMARY_WITH_ANNEX, ..] => {
                let (old, history, layout, annex) = decode(format, bytes)?;
                Ok(Self { history, layout, annex, ..summary(old) })
            }
            [format @ codec::META_SUMMARY_WITH_LAYOUT, ..] => {
                let (old, history, layout) = decode(format, bytes)?;
                Ok(Self { history, layout, ..summary(old) })
            }
            [format @ codec::META_SUMMARY_WITH_HISTORY, ..] => {
                let (old, history) = decode(format, bytes)?;
                Ok(Self { history, ..summary(old) })
            }
            _ => decode(codec::META_SUMMARY, bytes).map(summary),
        }
    }
}

impl Enveloped for SummaryHead {
    fn encode_legacy(&self) -> Option<Vec<u8>> {
        if self.machine.0.feature_version == BASELINE {
            return Some(encode(codec::META, &self.clone().map(|(summary, _)| summary.meta)));
        }
        let formats = [
            codec::META_SUMMARY_HEAD,
            codec::META_HISTORY_HEAD,
            codec::META_LAYOUT_HEAD,
            codec::META_ANNEX_HEAD,
        ];
        let (old, parts, count) = split(&self.machine.0);
        Some(encode(formats[count], &self.clone().map(|(_, ids)| (old, ids, parts))))
    }

    fn decode_legacy(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(match *bytes {
            [format @ codec::META_ANNEX_HEAD, ..] => {
                decode::<AnnexHead>(format, bytes)?.map(|(old, ids, (history, layout, annex))| {
                    (Summary { history, layout, annex, ..summary(old) }, ids)
                })
            }
            [format @ codec::META_LAYOUT_HEAD, ..] => {
                decode::<LayoutHead>(format, bytes)?.map(|(old, ids, (history, layout))| {
                    (Summary { history, layout, ..summary(old) }, ids)
                })
            }
            [format @ codec::META_HISTORY_HEAD, ..] => decode::<HistoryHead>(format, bytes)?
                .map(|(old, ids, history)| (Summary { history, ..summary(old) }, ids)),
            [format @ codec::META, ..] => {
                decode::<Head<Meta>>(format, bytes)?.map(|meta| (meta.into(), Vec::new()))
            }
            _ => decode::<PlainHead>(codec::META_SUMMARY_HEAD, bytes)?
                .map(|(old, ids, ())| (summary(old), ids)),
        })
    }
}
