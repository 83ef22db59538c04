//! The router's wire formats, for tests and fuzzing.

use protocol::untagged::{Claim, CommandOutput};

use super::ForwardRead;
use super::confirmation::{Confirmation, former};
use super::feature_table::FeatureReport;
use super::list::ForwardList;
use super::name_lookup::{NameLookup, NameLookupResult};
use super::shard_commands::{ForwardShardCommand, ShardCommandResult};
use super::usage::{Usage, UsageRequest};
use crate::codec;
use crate::links::{NodeQuality, Row};
use crate::meta::{History, Meta};
use crate::shard::TransferError;
use crate::testing::formats::Format;
use crate::testing::formats::old::metadata::OldSummary;
use crate::testing::formats::old::{AgedReplay, PlainForward, QualifiedForward, Response};
use crate::types::NodeId;

pub(crate) fn formats() -> Vec<Format> {
    vec![
        Format::of::<Meta, { codec::META_SHOWN }>("what the cluster is told"),
        Format::of::<PlainForward, { codec::FORWARD }>("command on its way"),
        Format::of::<Response<CommandOutput>, { codec::RESPONSE }>("answer to a command"),
        Format::of::<ForwardRead, { codec::FORWARD_READ }>("read on its way"),
        Format::of::<
            Response<crate::testing::formats::old::replies::RecordLookup>,
            { codec::READ_RESPONSE },
        >("answer to a read"),
        Format::of::<ForwardList, { codec::FORWARD_LIST }>("list on its way"),
        Format::of::<
            Response<Vec<crate::testing::formats::old::replies::IndeterminateRecord>>,
            { codec::LIST_RESPONSE },
        >("answer to a list"),
        Format::of::<Confirmation, { codec::CONFIRMED }>("what a leader confirms"),
        Format::of::<former::Confirmation, { codec::former::CONFIRMED }>(
            "what a leader confirms, before",
        ),
        Format::of::<Claim, { codec::FOLLOWER_READ }>("claim that may be a repeat"),
        Format::of::<AgedReplay, { codec::FOLLOWER_READ_RESPONSE }>("answer to a repeat"),
        Format::of::<ForwardShardCommand, { codec::FORWARD_SHARD_COMMAND }>("order on its way"),
        Format::of::<ShardCommandResult, { codec::SHARD_COMMAND_RESPONSE }>("answer to an order"),
        Format::of::<NodeId, { codec::TRANSFER_LEADER }>("who is to lead"),
        Format::of::<UsageRequest, { codec::USAGE_REQUEST }>("question for usage"),
        Format::of::<Usage, { codec::USAGE }>("what tenants use"),
        Format::of::<Result<(), TransferError>, { codec::TRANSFER_LEADER_RESPONSE }>(
            "whether a leadership moved",
        ),
        Format::of::<OldSummary, { codec::META_SUMMARY }>("metadata summary"),
        Format::of::<FeatureReport, { codec::FEATURE_REPORT }>("feature report"),
        Format::of::<(OldSummary, History), { codec::META_SUMMARY_WITH_HISTORY }>(
            "metadata summary with history",
        ),
        Format::of::<QualifiedForward, { codec::FORWARD_QUALIFIED }>("forwarded qualified command"),
        Format::of::<NameLookup, { codec::NAME_LOOKUP }>("name lookup"),
        Format::of::<NameLookupResult, { codec::NAME_STATUS }>("name status"),
        Format::of::<(Confirmation, Vec<Row>), { codec::CONFIRMED_WITH_LINKS }>(
            "confirmation with links",
        ),
        Format::of::<u64, { codec::TICKET }>("ticket"),
        Format::of::<u8, { codec::RELAY }>("relayed opcode"),
        Format::of::<(Confirmation, Vec<(Row, NodeQuality)>), { codec::CONFIRMED_WITH_QUALITY }>(
            "confirmation with link quality",
        ),
    ]
}
