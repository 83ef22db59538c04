//! The router's wire formats, for tests and fuzzing.

use super::ForwardRead;
use super::confirmation::Confirmation;
use super::feature_table::FeatureReport;
use super::list::ForwardList;
use super::name_lookup::{NameLookup, NameLookupResult};
use super::shard_commands::{ForwardShardCommand, ShardCommandResult};
use super::usage::{Usage, UsageRequest};
use crate::codec;
use crate::links::{NodeQuality, Row};
use crate::shard::TransferError;
use crate::testing::formats::Format;
use crate::types::NodeId;

pub(crate) fn formats() -> Vec<Format> {
    vec![
        Format::of::<ForwardRead, { codec::FORWARD_READ }>("read on its way"),
        Format::of::<ForwardList, { codec::FORWARD_LIST }>("list on its way"),
        Format::of::<ForwardShardCommand, { codec::FORWARD_SHARD_COMMAND }>("order on its way"),
        Format::of::<ShardCommandResult, { codec::SHARD_COMMAND_RESPONSE }>("answer to an order"),
        Format::of::<NodeId, { codec::TRANSFER_LEADER }>("who is to lead"),
        Format::of::<UsageRequest, { codec::USAGE_REQUEST }>("question for usage"),
        Format::of::<Usage, { codec::USAGE }>("what tenants use"),
        Format::of::<Result<(), TransferError>, { codec::TRANSFER_LEADER_RESPONSE }>(
            "whether a leadership moved",
        ),
        Format::of::<FeatureReport, { codec::FEATURE_REPORT }>("feature report"),
        Format::of::<NameLookup, { codec::NAME_LOOKUP }>("name lookup"),
        Format::of::<NameLookupResult, { codec::NAME_STATUS }>("name status"),
        Format::of::<u64, { codec::TICKET }>("ticket"),
        Format::of::<u8, { codec::RELAY }>("relayed opcode"),
        Format::of::<(Confirmation, Vec<(Row, NodeQuality)>), { codec::CONFIRMED_WITH_QUALITY }>(
            "confirmation with link quality",
        ),
    ]
}
