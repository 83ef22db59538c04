//! Raft's storage and wire formats, for tests and fuzzing.

use bytes::Bytes;
use protocol::machine::Directive;
use protocol::untagged::LogEntry;

use super::head::{Head, MetaHead, ShardMeta};
use super::integrity::{
    Ledger, LedgerWithDisputes, LedgerWithUnverified, Report, ReportWithAnnouncements,
    ReportWithEvidence, ReportWithUnverified,
};
use super::snapshot::{ChunkHead, Finish};
use super::wire::{self, WireLogId, WireVote};
use crate::codec;
use crate::meta;
use crate::testing::formats::Format;
use crate::testing::formats::untagged_metadata::{
    AnnexHead, HistoryHead, LayoutHead, OldProposal, PlainHead,
};

pub(crate) fn formats() -> Vec<Format> {
    let append = Format::of::<wire::AppendHead, { codec::APPEND }>("append");
    let append_reply =
        Format::of::<wire::WireAppendReply, { codec::APPEND_REPLY }>("answer to an append");
    let vote_request =
        Format::of::<wire::WireVoteRequest, { codec::VOTE_REQUEST }>("request for a vote");
    let vote_reply = Format::of::<wire::WireVoteReply, { codec::VOTE_REPLY }>("answer to it");
    let transfer = Format::of::<wire::WireTransfer, { codec::TRANSFER }>("transfer");
    let transfer_reply =
        Format::of::<wire::WireTransferReply, { codec::TRANSFER_REPLY }>("answer to a transfer");
    let entry = Format::of::<wire::EntryHead, { codec::ENTRY }>("entry");
    vec![
        entry.rewritten(|bytes| {
            let entry = wire::decode_entry(Bytes::copy_from_slice(bytes)).ok()?;
            Some(wire::encode_entry(&entry).into())
        }),
        append.rewritten(|bytes| {
            let request = wire::decode_append(Bytes::copy_from_slice(bytes)).ok()?;
            Some(wire::encode_append(&request).into())
        }),
        append_reply.rewritten(|bytes| {
            Some(codec::encode(codec::APPEND_REPLY, &wire::decode_append_reply(bytes).ok()?))
        }),
        vote_request.rewritten(|bytes| {
            let request: wire::WireVoteRequest = codec::decode(codec::VOTE_REQUEST, bytes).ok()?;
            Some(codec::encode(codec::VOTE_REQUEST, &request))
        }),
        vote_reply.rewritten(|bytes| {
            Some(wire::encode_vote_reply(&wire::decode_vote_reply(bytes).ok()?).into())
        }),
        transfer.rewritten(|bytes| {
            Some(wire::encode_transfer(&wire::decode_transfer(bytes).ok()?).into())
        }),
        transfer_reply.rewritten(|bytes| {
            Some(wire::encode_transfer_reply(&wire::decode_transfer_reply(bytes).ok()?).into())
        }),
        Format::of::<wire::Promise, { codec::PROMISE }>("what a replica has promised"),
        Format::of::<WireVote, { codec::VOTE }>("vote"),
        Format::of::<WireLogId, { codec::LOG_ID }>("position in the log"),
        Format::of::<Head<protocol::Machine>, { codec::SHARD_META }>("state of a shard"),
        Format::of::<MetaHead, { codec::META }>("state of the meta group"),
        Format::of::<meta::Entry, { codec::META_ENTRY }>("change of what the cluster is told"),
        Format::of::<ChunkHead, { codec::SNAPSHOT_CHUNK }>("chunk of a snapshot"),
        Format::of::<Finish, { codec::SNAPSHOT_FINISH }>("end of a snapshot"),
        Format::of::<Ledger, { codec::INTEGRITY_LEDGER }>("integrity ledger"),
        Format::of::<Report, { codec::INTEGRITY_REPORT }>("integrity report"),
        Format::of::<LedgerWithDisputes, { codec::LEDGER_WITH_DISPUTES }>("ledger with disputes"),
        Format::of::<ReportWithEvidence, { codec::REPORT_WITH_EVIDENCE }>("report with evidence"),
        Format::of::<ReportWithAnnouncements, { codec::REPORT_WITH_ANNOUNCEMENTS }>(
            "report with announcements",
        ),
        Format::of::<LedgerWithUnverified, { codec::LEDGER_WITH_UNVERIFIED }>(
            "ledger with an unverified start",
        ),
        Format::of::<ReportWithUnverified, { codec::REPORT_WITH_UNVERIFIED }>(
            "report with an unverified start",
        ),
        Format::of::<PlainHead, { codec::META_SUMMARY_HEAD }>("meta head with summary"),
        Format::of::<OldProposal, { codec::META_PROPOSAL }>("meta proposal"),
        Format::of::<(String, meta::PolicyTerms), { codec::POLICY_BODY }>("policy body"),
        extended_batch(),
        Format::of::<ShardMeta, { codec::EXTENDED_SHARD_META }>("extended shard head"),
        Format::of::<super::announcer::Synced, { codec::SYNCED }>("synced entry"),
        Format::of::<super::bulk::PieceHead, { codec::PIECE }>("piece of a request"),
    ]
}

/// This format shares its directives with newer ones, and is never written with the newer
/// directives.
fn extended_batch() -> Format {
    const ANY: Format = Format::of::<LogEntry, { codec::EXTENDED_BATCH }>("extended batch");

    let sample = |seed: &[u8]| {
        let bytes = (ANY.sample)(seed)?;
        let entry: LogEntry = codec::decode(codec::EXTENDED_BATCH, &bytes).ok()?;
        let is_newer = |it: &Directive| matches!(it, Directive::CorrectAll | Directive::Lag(_));
        (!entry.directives.iter().any(is_newer)).then_some(bytes)
    };
    Format { sample, ..ANY }
}

/// The formats of the meta group that feature version 7 adds.
pub(crate) fn meta_formats() -> Vec<Format> {
    vec![
        Format::of::<HistoryHead, { codec::META_HISTORY_HEAD }>("meta head with history"),
        Format::of::<(protocol::Timestamp, u64, meta::NamingsChange), { codec::NAMINGS_PROPOSAL }>(
            "namings proposal",
        ),
        Format::of::<LayoutHead, { codec::META_LAYOUT_HEAD }>("meta head with layout"),
        Format::of::<(protocol::Timestamp, u64, meta::LayoutProposal), { codec::LAYOUT_PROPOSAL }>(
            "layout proposal",
        ),
        Format::of::<AnnexHead, { codec::META_ANNEX_HEAD }>("meta head with annex"),
        Format::of::<(protocol::Timestamp, u64, meta::AnnexChange), { codec::ANNEX_PROPOSAL }>(
            "annex proposal",
        ),
    ]
}
