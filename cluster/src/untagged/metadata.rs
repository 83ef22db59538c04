//! The untagged formats of the meta group: its log entries and its head.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, Enveloped, decode, encode};
use crate::features::BASELINE;
use crate::meta::chunks::ChunkId;
use crate::meta::{
    Annex, Change, Constants, Extension, History, Layout, MemberAddress, Meta, MetaCommand,
    Proposal, Summary,
};
use crate::raft::{Head, SummaryHead};

#[cfg(feature = "testing")]
pub(crate) type OldProposal = (protocol::Timestamp, u64, OldCommand);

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
    fn decode_untagged(bytes: &[u8]) -> Result<Self, CodecError> {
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

impl Enveloped for SummaryHead {
    /// The head keeps the format of its own feature version, which every replica has in common.
    fn encode_untagged(&self) -> Option<Vec<u8>> {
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

    fn decode_untagged(bytes: &[u8]) -> Result<Self, CodecError> {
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
