//! The wire formats of the control plane, for tests and fuzzing.

use protocol::machine::ShardExtension;

use super::backup_pages::{Page, PageRequest, PageResult};
use super::census::{CensusResult, ForwardCensus};
use super::metadata::ChangeResult;
use super::queries::Query;
use super::wipes::{Receipt, Wipe};
use crate::codec;
use crate::raft::recent::RecentQuery;
use crate::testing::formats::Format;

pub(crate) fn formats() -> Vec<Format> {
    vec![
        Format::of::<ChangeResult, { codec::CHANGE_RESPONSE }>("answer to a change"),
        Format::of::<PageRequest, { codec::PAGE_REQUEST }>("page that is wanted"),
        Format::of::<PageResult, { codec::PAGE }>("page of a shard"),
        Format::of::<(Page, ShardExtension), { codec::EXTENDED_PAGE }>("extended page"),
        Format::of::<ForwardCensus, { codec::CENSUS }>("census request"),
        Format::of::<CensusResult, { codec::CENSUS_PAGE }>("census page"),
        Format::of::<(OldQuery<Unreleased>, u64), { codec::QUERY }>("query"),
        Format::of::<(OldQuery<RecentQuery>, u64), { codec::QUERY }>("query of feature version 8"),
        Format::of::<Receipt, { codec::WIPE_RECEIPT }>("receipt of a wipe"),
        Format::of::<Wipe, { codec::WIPED }>("last wipe"),
    ]
}

/// A query without the variants that followed feature version 8.
type OldQuery<R> = Query<R, Unreleased, Unreleased, Unreleased>;

/// Removes a later variant from a released format, because no input decodes as this type.
#[derive(serde::Serialize, serde::Deserialize)]
enum Unreleased {}
