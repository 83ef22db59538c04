//! The bincode configuration and the version of every format.
//!
//! Values are little endian, with variable-length integers and a size limit. A leading version byte
//! distinguishes an unknown format from corruption. A format is the serde encoding of its type, so
//! any change to the type needs a new version. No type is recursive or has zero-sized elements, so
//! the input length bounds the depth and size of a decoded value.
//!
//! | constant | type | stored or sent |
//! | --- | --- | --- |
//! | [`ENVELOPE`] | any [`Enveloped`] type | replaces the formats in `untagged` from version 8 |
//! | [`COMPACT`] | the types in `compact` | replaces some envelopes from version 12 |
//! | [`IDENTITY`] | `storage::identity::Identity` | file `node` of a data directory |
//! | [`RECORDS_HEAD`] | `storage::records::Head` | record store, one per shard |
//! | [`TALLY`] | `storage::records::Tally` | record store, one per shard and group |
//! | [`RECORD`] | `protocol::Record` | record store; records in snapshots |
//! | [`SHARD_META`] | `raft::head::Head<Machine>` | record store, within the head; snapshots |
//! | [`EXTENDED_SHARD_META`] | `raft::head::ShardMeta` | [`SHARD_META`] from feature version 7 |
//! | [`META`] | `raft::head::MetaHead` | record store, within the head; snapshots |
//! | [`META_ENTRY`] | `meta::change::Entry` | log entries of the meta group |
//! | [`META_SUMMARY_HEAD`] | `untagged::metadata` | [`META`] from feature version 6 |
//! | [`META_PROPOSAL`] | `meta::Proposal` | [`META_ENTRY`] from feature version 6 |
//! | [`POLICY_BODY`], [`POLICY_CHUNK`] | `meta::chunks` | records of the meta group |
//! | [`POLICY_CHUNK_REQUEST`] | `router::metadata_sync` | between processes |
//! | [`META_HISTORY_HEAD`], [`NAMINGS_PROPOSAL`] | `meta::history` | the meta group, from version 7 |
//! | [`META_LAYOUT_HEAD`], [`LAYOUT_PROPOSAL`] | `meta::layout` | the meta group, from version 7 |
//! | [`META_ANNEX_HEAD`], [`ANNEX_PROPOSAL`] | `meta::annex` | the meta group, from version 7 |
//! | [`AUDIT_ENTRY`] | opaque bytes | records of the meta group; backups |
//! | [`QUERY`] | `control::queries` | between processes |
//! | [`NAME_LOOKUP`], [`NAME_STATUS`] | `router::name_lookup` | between processes |
//! | [`CENSUS`], [`CENSUS_PAGE`] | `control::census` | between processes |
//! | [`FEATURE_REPORT`] | `router::feature_table` | between processes |
//! | [`ENTRY`] | `raft::wire::EntryHead`, then the batch | log |
//! | [`BATCH`] | `protocol::Batch` | log entries |
//! | [`EXTENDED_BATCH`] | `protocol::machine::LogEntry` | [`BATCH`] from feature version 7 |
//! | [`PROMISE`] | `raft::wire::Promise` | log |
//! | [`INTEGRITY_LEDGER`], [`INTEGRITY_REPORT`] | `raft::integrity` | log; between nodes |
//! | [`LEDGER_WITH_DISPUTES`], [`REPORT_WITH_EVIDENCE`] | the same | from feature version 7 |
//! | [`REPORT_WITH_ANNOUNCEMENTS`] | the same | between nodes, from version 12 |
//! | [`LEDGER_WITH_UNVERIFIED`], [`REPORT_WITH_UNVERIFIED`] | the same | from version 15 |
//! | [`VOTE`] | `raft::wire::WireVote` | answer to a snapshot |
//! | [`LOG_ID`] | `raft::wire::WireLogId` | log: committed and purged positions |
//! | [`APPEND`], [`APPEND_REPLY`] | `raft::wire` | between replicas |
//! | [`VOTE_REQUEST`], [`VOTE_REPLY`] | `raft::wire` | between replicas |
//! | [`TRANSFER`], [`TRANSFER_REPLY`] | `raft::wire` | between replicas |
//! | [`SNAPSHOT_CHUNK`] | `raft::snapshot::ChunkHead`, then records | between replicas |
//! | [`SNAPSHOT_RECORDS`] | `storage::records::Chunk` | between replicas, within a chunk |
//! | [`SNAPSHOT_FINISH`] | `raft::snapshot::Finish` | between replicas |
//! | [`FORWARD_READ`] | `router` | between nodes |
//! | [`FORWARD_LIST`] | `router::list` | between nodes |
//! | [`CONFIRMED_WITH_QUALITY`] | `router::confirmation` | between processes |
//! | [`TICKET`] | a number, then a forwarded command | between replicas, from version 11 |
//! | [`SYNCED`] | `raft::announcer::Synced` | between replicas, from version 11 |
//! | [`PIECE`] | `raft::bulk::PieceHead`, then bytes | between replicas, from version 11 |
//! | [`RELAY`] | an opcode, then its request | between processes, from version 11 |
//! | [`TRANSFER_LEADER`], [`TRANSFER_LEADER_RESPONSE`] | `router::eligibility` | between nodes |
//! | [`META_KNOWN`] | the version that is known | between processes |
//! | [`CHANGE_RESPONSE`] | `control::metadata` | between processes |
//! | [`EMPTY_REQUEST`] | nothing | between processes |
//! | [`FORWARD_SHARD_COMMAND`], [`SHARD_COMMAND_RESPONSE`] | `router::shard_commands` | between processes |
//! | [`PAGE_REQUEST`], [`PAGE`], [`EXTENDED_PAGE`] | `control::backup_pages` | between processes |
//! | [`BACKUP`], [`BACKUP_WITH_CONSTANTS`] | `backup::Manifest` | file `backup` of a backup |
//! | [`EXTENDED_BACKUP`] | `backup::manifest::untagged` | [`BACKUP`] from feature version 7 |
//! | [`BACKUP_WITH_SETS`] | the same, and its shard sets | once the layout has changed |
//! | [`BACKUP_WITH_ANNEX`] | the same, and its annex | once that is not empty |
//! | [`BACKUP_INDEX`], [`BACKUP_PART`] | `backup::objects::index` | an object store |
//! | [`BACKUP_JOURNAL`] | `backup::objects::journal` | an object store, from feature version 8 |
//! | [`CLUSTER_ID`] | `storage::identity::ClusterId` | between processes |
//! | [`QUEUE_REPORT`] | `health::queue::QueueReport` | between processes |
//! | [`USAGE_REQUEST`], [`USAGE`] | `router::usage` | between nodes |
//! | [`TIME_REPORT`], [`ACCEPT_RESPONSE`] | `router::time_sync` | between processes |
//! | [`SAVED_TIME`] | `node::saved_time::SavedTime` | file `clock` of a data directory |
//! | [`KNOWN_PEERS`] | `types::address::Addresses` | file `peers`; between nodes |
//! | [`HEALTH_WITH_PAUSES`] | `health::Report` | between processes |
//! | [`HEALTH_WITH_STORAGE`] | a kind of storage, then a report | to a process that requests it |
//! | [`HEALTH_WITH_DUPLICATES`] | rejected processes, then the above | likewise |
//! | [`HEALTH_ENVELOPE`] | the above, and a section for each later field | likewise |
//! | [`STORAGE_REPORT`] | `capacity::StorageReport` | between processes |
//! | [`WIPE_RECEIPT`] | `control::wipes::Receipt` | file `wiped` of a data directory |
//! | [`WIPED`] | `control::wipes::Wipe` | between processes |
//! | [`AWAITS_HOLDER`] | a record's name; a `bool` | to a leader; its response |
//! | [`TRAFFIC_LEVEL`], [`TRAFFIC_OFFERS`] | `health::traffic` | between processes |
//! | [`SERVICE_PASSES`], [`SERVICE_PASS`] | `health::services` | between processes |
//! | [`STATS_REPORT`], [`STATS_REQUEST`], [`STATS_HISTORY`] | `stats` | between processes |
//! | [`FORM`] | `storage::identity::Formation` | between nodes |
//! | [`FORM_STATUS`] | `formation::Status` | between nodes |
//!
//! A stored format stays readable in every later release: data directories and backups outlive
//! binaries. A format that is only sent stays while the previous release sends it.
//! `testing/formats/released.txt` lists both kinds, and a test fails if one is lost.
//! A new format is written only when its readers are known to support it:
//! - a response uses the [`WIRE`] version that its connection negotiated;
//! - requests, log entries, records and snapshots wait for the [feature version](crate::features).
//!
//! A value stored as a whole file is [sealed]. Three formats are encoded by hand, because their
//! readers scan and validate raw bytes: log frames (`storage::frame`, `storage::wal`), connection
//! frames (`transport::frame`) and the handshake (`transport::handshake`). Each module documents
//! its format. Record store keys are in `storage::records::keys`.

mod encoding;
pub(crate) mod sealed;
mod versions;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::error::DecodeError;
use bytes::{Buf, Bytes};
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

pub(crate) use encoding::{CompactForm, Encoding, Enveloped};
pub(crate) use versions::version_for;

/// The size limit of an encoded value. It fits a record with 16 revisions, each with headers and a
/// 1 MiB body.
pub(crate) const BYTES_MAX: usize = 24 << 20;

/// Fits most values, so that they need no reallocation.
const TYPICAL_BYTES: usize = 384;

/// The decoder's limit, which also bounds an allocation caused by malicious input. bincode counts
/// integers at full width, up to eight times their encoded size. Only byte strings bring a value
/// near [`BYTES_MAX`], so twice that admits every valid value.
const CLAIM_MAX: usize = 2 * BYTES_MAX;

const CONFIG: Configuration<LittleEndian, Varint, Limit<CLAIM_MAX>> =
    bincode::config::standard().with_limit::<CLAIM_MAX>();

/// The same limit for values that hold a whole policy. They are never sent in one piece.
const LARGE_CLAIM_MAX: usize = 128 << 20;

/// The newest wire version that this release speaks.
pub(crate) const WIRE: u16 = crate::features::SUPPORTED;

/// The oldest one that the handshake offers. It never rises, so that a peer of any release learns
/// why it is refused, and an outdated clone is sidelined.
pub(crate) const WIRE_OLDEST: u16 = 4;

/// The version byte of every [`Enveloped`] value. It differs from all untagged versions.
pub(crate) const ENVELOPE: u8 = 64;
/// Likewise for every [`CompactForm`].
pub(crate) const COMPACT: u8 = 65;
pub(crate) const IDENTITY: u8 = 1;
pub(crate) const RECORDS_HEAD: u8 = 1;
pub(crate) const TALLY: u8 = 1;
pub(crate) const RECORD: u8 = 5;
pub(crate) const SHARD_META: u8 = 3;
pub(crate) const EXTENDED_SHARD_META: u8 = 4;
pub(crate) const META: u8 = 4;
pub(crate) const META_ENTRY: u8 = 4;
pub(crate) const META_SUMMARY_HEAD: u8 = 5;
pub(crate) const META_PROPOSAL: u8 = 5;
pub(crate) const META_HISTORY_HEAD: u8 = 6;
pub(crate) const NAMINGS_PROPOSAL: u8 = 6;
pub(crate) const META_LAYOUT_HEAD: u8 = 7;
pub(crate) const LAYOUT_PROPOSAL: u8 = 7;
pub(crate) const META_ANNEX_HEAD: u8 = 8;
pub(crate) const ANNEX_PROPOSAL: u8 = 8;
pub(crate) const QUERY: u8 = 1;
pub(crate) const NAME_LOOKUP: u8 = 1;
pub(crate) const NAME_STATUS: u8 = 1;
pub(crate) const CENSUS: u8 = 1;
pub(crate) const CENSUS_PAGE: u8 = 1;
pub(crate) const FEATURE_REPORT: u8 = 1;
pub(crate) const POLICY_BODY: u8 = 1;
pub(crate) const POLICY_CHUNK_REQUEST: u8 = 1;
/// Stored among records, so it must differ from every version of [`RECORD`].
pub(crate) const POLICY_CHUNK: u8 = 128;
/// Likewise.
pub(crate) const AUDIT_ENTRY: u8 = 129;
pub(crate) const ENTRY: u8 = 1;
pub(crate) const BATCH: u8 = 7;
pub(crate) const EXTENDED_BATCH: u8 = 8;
pub(crate) const PROMISE: u8 = 1;
pub(crate) const INTEGRITY_LEDGER: u8 = 1;
pub(crate) const INTEGRITY_REPORT: u8 = 1;
pub(crate) const LEDGER_WITH_DISPUTES: u8 = 2;
pub(crate) const REPORT_WITH_EVIDENCE: u8 = 2;
pub(crate) const REPORT_WITH_ANNOUNCEMENTS: u8 = 3;
pub(crate) const LEDGER_WITH_UNVERIFIED: u8 = 3;
pub(crate) const REPORT_WITH_UNVERIFIED: u8 = 4;
pub(crate) const VOTE: u8 = 1;
pub(crate) const LOG_ID: u8 = 1;
pub(crate) const APPEND: u8 = 1;
pub(crate) const APPEND_REPLY: u8 = 1;
pub(crate) const VOTE_REQUEST: u8 = 1;
pub(crate) const VOTE_REPLY: u8 = 1;
pub(crate) const TRANSFER: u8 = 1;
pub(crate) const TRANSFER_REPLY: u8 = 1;
pub(crate) const SNAPSHOT_CHUNK: u8 = 2;
pub(crate) const SNAPSHOT_RECORDS: u8 = 1;
pub(crate) const SNAPSHOT_FINISH: u8 = 1;
pub(crate) const FORWARD_READ: u8 = 1;
pub(crate) const FORWARD_LIST: u8 = 1;
pub(crate) const CONFIRMED_WITH_QUALITY: u8 = 8;
pub(crate) const TICKET: u8 = 1;
pub(crate) const SYNCED: u8 = 1;
pub(crate) const PIECE: u8 = 1;
pub(crate) const RELAY: u8 = 1;
pub(crate) const TRANSFER_LEADER: u8 = 1;
pub(crate) const TRANSFER_LEADER_RESPONSE: u8 = 2;
pub(crate) const META_KNOWN: u8 = 1;
pub(crate) const CHANGE_RESPONSE: u8 = 1;
pub(crate) const EMPTY_REQUEST: u8 = 1;
pub(crate) const FORWARD_SHARD_COMMAND: u8 = 1;
pub(crate) const SHARD_COMMAND_RESPONSE: u8 = 1;
pub(crate) const PAGE_REQUEST: u8 = 1;
pub(crate) const PAGE: u8 = 1;
pub(crate) const EXTENDED_PAGE: u8 = 2;
pub(crate) const BACKUP: u8 = 1;
pub(crate) const BACKUP_WITH_CONSTANTS: u8 = 2;
pub(crate) const EXTENDED_BACKUP: u8 = 3;
pub(crate) const BACKUP_WITH_SETS: u8 = 4;
pub(crate) const BACKUP_WITH_ANNEX: u8 = 5;
pub(crate) const BACKUP_INDEX: u8 = 1;
pub(crate) const BACKUP_PART: u8 = 1;
pub(crate) const BACKUP_JOURNAL: u8 = 1;
pub(crate) const CLUSTER_ID: u8 = 1;
pub(crate) const QUEUE_REPORT: u8 = 1;
pub(crate) const USAGE_REQUEST: u8 = 1;
pub(crate) const USAGE: u8 = 1;
pub(crate) const TIME_REPORT: u8 = 1;
pub(crate) const ACCEPT_RESPONSE: u8 = 1;
pub(crate) const SAVED_TIME: u8 = 1;
pub(crate) const KNOWN_PEERS: u8 = 1;
pub(crate) const HEALTH_WITH_PAUSES: u8 = 2;
pub(crate) const HEALTH_WITH_STORAGE: u8 = 3;
pub(crate) const HEALTH_WITH_DUPLICATES: u8 = 4;
pub(crate) const HEALTH_ENVELOPE: u8 = 5;
pub(crate) const STORAGE_REPORT: u8 = 1;
pub(crate) const WIPE_RECEIPT: u8 = 1;
pub(crate) const WIPED: u8 = 1;
pub(crate) const AWAITS_HOLDER: u8 = 1;
pub(crate) const TRAFFIC_LEVEL: u8 = 1;
pub(crate) const TRAFFIC_OFFERS: u8 = 1;
pub(crate) const SERVICE_PASSES: u8 = 1;
pub(crate) const SERVICE_PASS: u8 = 1;
pub(crate) const STATS_REPORT: u8 = 1;
pub(crate) const STATS_REQUEST: u8 = 1;
pub(crate) const STATS_HISTORY: u8 = 1;
pub(crate) const FORM: u8 = 1;
pub(crate) const FORM_STATUS: u8 = 1;

/// Why decoding failed. A partly decoded value is never used.
#[derive(Debug, Error)]
pub(crate) enum CodecError {
    /// The format version belongs to another release.
    #[error("format version {found}, expected {expected}")]
    Version { expected: u8, found: u8 },
    /// The bytes end before the value does.
    #[error("value is truncated")]
    Truncated,
    /// The value ends before the bytes do.
    #[error("trailing bytes after the value")]
    Trailing,
    /// The actual or declared size exceeds the limit.
    #[error("value exceeds the size limit")]
    TooLarge,
    /// The bytes are not a valid encoding of the type.
    #[error("value is malformed: {0}")]
    Malformed(#[source] DecodeError),
    /// The named value decoded but failed validation.
    #[error("{0} is not valid")]
    Invalid(&'static str),
}

impl From<DecodeError> for CodecError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::UnexpectedEnd { .. } => Self::Truncated,
            DecodeError::LimitExceeded => Self::TooLarge,
            other => Self::Malformed(other),
        }
    }
}

/// The version byte and the value.
///
/// # Panics
/// As [`encode_into`].
pub(crate) fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(TYPICAL_BYTES);
    encode_into(&mut bytes, version, value);
    bytes
}

/// Appends the version byte and the value to `bytes`.
///
/// # Panics
/// If the value exceeds [`BYTES_MAX`], because it could not be decoded. Callers enforce lower
/// limits.
pub(crate) fn encode_into<T: Serialize>(bytes: &mut Vec<u8>, version: u8, value: &T) {
    let start = bytes.len();
    bytes.push(version);
    bincode::serde::encode_into_std_write(value, bytes, CONFIG)
        .expect("a vector takes every write, and our types serialize without a condition");
    let len = bytes.len() - start;
    assert!(len <= BYTES_MAX, "value of {len} bytes would not be read again");
}

/// Serializes `value` without copying or keeping its bytes.
fn traverse<T: Serialize>(value: &T) {
    bincode::serde::encode_into_std_write(value, &mut std::io::sink(), CONFIG)
        .expect("a sink takes every write");
}

/// Decodes a value and rejects trailing bytes.
pub(crate) fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, CodecError> {
    let (value, used) = decode_front(version, bytes)?;
    if used < bytes.len() {
        return Err(CodecError::Trailing);
    }
    Ok(value)
}

/// Decodes and consumes a value from the front of `bytes`. Consumes nothing on error.
pub(crate) fn decode_prefix<T: DeserializeOwned>(
    version: u8,
    bytes: &mut Bytes,
) -> Result<T, CodecError> {
    let (value, used) = decode_front(version, bytes)?;
    bytes.advance(used);
    Ok(value)
}

/// The format version of `bytes`.
pub(crate) fn version_of(bytes: &[u8]) -> Option<u8> {
    bytes.first().copied()
}

/// Like [`encode`], for a value that holds a whole policy and may exceed [`BYTES_MAX`].
pub(crate) fn encode_large<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut bytes = vec![version];
    bincode::serde::encode_into_std_write(value, &mut bytes, CONFIG)
        .expect("writing to a vector cannot fail");
    bytes
}

/// Decodes the output of [`encode_large`].
pub(crate) fn decode_large<T: DeserializeOwned>(
    version: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let (body, config) = (strip_version(version, bytes)?, CONFIG.with_limit::<LARGE_CLAIM_MAX>());
    let (value, used) = bincode::serde::decode_from_slice(body, config)?;
    if used < body.len() { Err(CodecError::Trailing) } else { Ok(value) }
}

fn strip_version(expected: u8, bytes: &[u8]) -> Result<&[u8], CodecError> {
    let (&found, rest) = bytes.split_first().ok_or(CodecError::Truncated)?;
    if found == expected { Ok(rest) } else { Err(CodecError::Version { expected, found }) }
}

fn decode_front<T: DeserializeOwned>(expected: u8, bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let (value, used) = bincode::serde::decode_from_slice(strip_version(expected, bytes)?, CONFIG)?;
    if used >= BYTES_MAX {
        return Err(CodecError::TooLarge);
    }
    Ok((value, used + 1))
}

#[cfg(test)]
mod tests;
