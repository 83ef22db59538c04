//! Every format that is decoded from untrusted input, exposed for tests and fuzzing.

use bytes::Bytes;
use protocol::compact::{CompactCommand, CompactRecord};
use protocol::untagged::{Batch, Record};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backup::untagged;
use crate::capacity::StorageReport;
use crate::health::queue::QueueReport;
use crate::health::services::Passes;
use crate::health::traffic::{Level, Offers};
pub(crate) use crate::untagged::metadata as untagged_metadata;
use crate::{backup, codec, control, raft, router, storage, transport};

/// A storage or wire format.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// The format's name.
    pub name: &'static str,
    /// The leading version byte; `None` for formats that do not use the codec.
    pub version: Option<u8>,
    /// Decodes and re-encodes the input; `None` if it is invalid.
    pub rewrite: fn(&[u8]) -> Option<Vec<u8>>,
    /// Derives a valid encoding from arbitrary seed bytes; `None` if the seed yields no value.
    pub sample: fn(&[u8]) -> Option<Vec<u8>>,
}

impl Format {
    /// The codec's format for `T`.
    pub(crate) const fn of<T: Serialize + DeserializeOwned, const VERSION: u8>(
        name: &'static str,
    ) -> Self {
        let rewrite = |bytes: &[u8]| {
            let value: T = codec::decode(VERSION, bytes).ok()?;
            Some(codec::encode(VERSION, &value))
        };
        let sample = |seed: &[u8]| {
            // Zeros decode as the smallest value of any type, so the padding completes the value.
            let mut bytes = Bytes::from([&[VERSION][..], seed, &[0; 4096]].concat());
            let value: T = codec::decode_prefix(VERSION, &mut bytes).ok()?;
            Some(codec::encode(VERSION, &value))
        };
        Self { name, version: Some(VERSION), rewrite, sample }
    }

    /// Overrides the round-trip function, for a format with its own encoder and decoder.
    pub(crate) const fn rewritten(self, rewrite: fn(&[u8]) -> Option<Vec<u8>>) -> Self {
        Self { rewrite, ..self }
    }
}

/// All formats.
pub fn formats() -> Vec<Format> {
    let mut all = vec![
        Format::of::<Record, { codec::RECORD }>("record"),
        Format::of::<Batch, { codec::BATCH }>("batch"),
    ];
    all.extend(raft::formats());
    all.extend(raft::meta_formats());
    all.extend(router::formats());
    all.extend(control::formats());
    all.push(Format::of::<(crate::health::Report, bool), { codec::HEALTH_WITH_PAUSES }>(
        "health report with pauses",
    ));
    all.push(Format::of::<Level, { codec::TRAFFIC_LEVEL }>("traffic level"));
    all.push(Format::of::<Offers, { codec::TRAFFIC_OFFERS }>("traffic offers"));
    all.push(Format::of::<crate::control::stats::Report, { codec::STATS_REPORT }>("stats report"));
    all.push(Format::of::<crate::control::stats::History, { codec::STATS_HISTORY }>(
        "stats history",
    ));
    all.push(Format::of::<crate::clock::TimeReport, { codec::TIME_REPORT }>("time report"));
    all.push(Format::of::<Result<i64, crate::AcceptError>, { codec::ACCEPT_RESPONSE }>(
        "clock step acceptance",
    ));
    all.push(Format::of::<crate::node::SavedTime, { codec::SAVED_TIME }>("saved time"));
    all.push(Format::of::<crate::Addresses, { codec::KNOWN_PEERS }>("known peers"));
    all.push(storage::format());
    all.push(Format::of::<QueueReport, { codec::QUEUE_REPORT }>("indeterminate queue report"));
    all.push(transport::format());
    all.push(Format::of::<untagged::Plain, { codec::BACKUP }>("what a backup holds"));
    all.push(Format::of::<untagged::WithConstants, { codec::BACKUP_WITH_CONSTANTS }>(
        "backup with constants",
    ));
    all.push(Format::of::<untagged::Extended, { codec::EXTENDED_BACKUP }>("extended backup"));
    all.push(Format::of::<untagged::WithSets, { codec::BACKUP_WITH_SETS }>("backup with sets"));
    all.push(Format::of::<storage::identity::ClusterId, { codec::CLUSTER_ID }>("cluster ID"));
    all.push(Format::of::<untagged::WithAnnex, { codec::BACKUP_WITH_ANNEX }>("backup with annex"));
    all.push(Format::of::<backup::UntaggedIndex, { codec::BACKUP_INDEX }>("backup index"));
    all.push(Format::of::<raft::Entries, { codec::BACKUP_PART }>("backup part"));
    all.push(Format::of::<backup::JournalObject, { codec::BACKUP_JOURNAL }>("backup journal"));
    all.push(Format::of::<StorageReport, { codec::STORAGE_REPORT }>("storage report"));
    all.push(
        Format::of::<(Vec<transport::Duplicate>, Vec<u8>), { codec::HEALTH_WITH_DUPLICATES }>(
            "health report with duplicates",
        ),
    );
    all.push(Format::of::<Passes, { codec::SERVICE_PASSES }>("service passes"));
    all.push(Format::of::<Option<u32>, { codec::SERVICE_PASS }>("service pass"));
    all.extend(envelopes());
    all
}

/// A later release adds tags to these, so tests pin their values instead of seeds.
fn envelopes() -> [Format; 8] {
    [
        Format::of::<protocol::Record, { codec::ENVELOPE }>("record envelope"),
        Format::of::<protocol::Command, { codec::ENVELOPE }>("command envelope"),
        Format::of::<protocol::Outcome, { codec::ENVELOPE }>("outcome envelope"),
        Format::of::<CompactRecord, { codec::COMPACT }>("compact record"),
        Format::of::<CompactCommand<'_>, { codec::COMPACT }>("compact command"),
        Format::of::<crate::meta::Summary, { codec::ENVELOPE }>("summary envelope"),
        Format::of::<crate::meta::Proposal, { codec::ENVELOPE }>("proposal envelope"),
        Format::of::<backup::Manifest, { codec::ENVELOPE }>("manifest envelope"),
    ]
}

#[cfg(test)]
pub(crate) mod tests;
