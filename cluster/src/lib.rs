//! The nodes, Raft shards and storage of an oncegate cluster.
//!
//! A [`Node`] opens its data directory, connects to its peers and runs shard replicas; a [`Remote`]
//! only connects to nodes. Both provide a [`Client`], which routes each
//! [`Command`](protocol::Command) to its shard's leader and returns the result once it is durable
//! on a majority.

#![forbid(unsafe_code)]

pub mod backup;
pub mod clock;
pub mod config;
pub mod error;
pub mod features;

mod capacity;
mod client;
mod codec;
mod compact;
mod compat;
mod control;
mod flow;
mod health;
mod legacy;
mod links;
pub mod meta;
mod node;
mod packing;
mod raft;
mod router;
mod runtime;
mod shard;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;
mod timings;
mod transport;
mod types;

pub use client::Client;
pub use client::remote::Remote;
pub use client::scan::ScanCursor;
pub use client::shard_sets::StartedSets;
pub use clock::{AcceptError, Clock, ClusterTime, SystemClock};
pub use compat::records::{IndeterminateRecord, RecordLookup, ScanPage, SearchPage};
pub use config::{NodeConfig, NodeOptions, Peer, PeerCertificates, PeerTls, RemoteConfig, Secret};
pub use control::census::{CensusGroup, CensusPage, CensusRequest};
pub use control::report::{MemberStatus, NodeStatus, Readiness, ShardStatus};
pub use control::stats;
pub use error::{Certainty, StartError, SubmitError};
pub use health::{HealingStatus, IndeterminateSummary, NodeReplication, QueueGrowth, QuorumRisk};
pub use links::{Bottleneck, DirectionStatus, LeaderReason, LinkStatus, NetworkStatus};
pub use meta::placement;
pub use node::{Node, remembered_peers};
pub use raft::{RAFT_LOG_TARGET, ReplicaStatus, ShardDigest};
pub use runtime::failpoint;
pub use runtime::metric_names::register_metrics;
pub use shard::TransferError;
pub use types::address::{Address, Addresses, InvalidAddress};
pub use types::{NodeId, Quota, RecordCount, ShardId};

#[doc(hidden)]
pub use crate::compat::root::*;

/// Access to records with the types of [`protocol::internal`]. Any release may change this module.
#[doc(hidden)]
pub mod internal {
    pub use crate::backup::objects::download_with_progress;
    pub use crate::capacity::{DefaultQuotas, Pressure, StorageReport, StorageUse, TenantUse};
    pub use crate::client::capacity::{set_default_quotas, storage_reports};
    pub use crate::client::ephemeral::{ephemeral_storage, report_ephemeral_storage};
    pub use crate::client::faults::{duplicates, has_former_leader, node_fault, unverified_copies};
    pub use crate::client::queue_use::{QueueUse, queue_reader};
    pub use crate::client::reports::received_reports;
    pub use crate::client::scan::ScanPage;
    pub use crate::client::traffic::{compare_services, has_lost_services};
    pub use crate::client::wipes::{request_wipe, wipe_progress};
    pub use crate::client::{ClaimOptions, RecordClient};
    pub use crate::flow::Claimant;
    pub use crate::health::EphemeralStorage;
    pub use crate::health::services::ServiceChecks;
    pub use crate::meta::databases::Acceptance;
    pub use crate::node::prepare::prepare_directory;
    pub use crate::packing::{is_compared, pack, submit_unless_repeated, unpack};
    pub use crate::raft::{IndeterminateRecord, RecordLookup, SearchPage};
    pub use crate::router::{COMPLETION_TIMEOUT, ClaimError};
    pub use crate::runtime::memory::{set_memory_limit, total as total_memory};
    pub use crate::runtime::metric_catalog::MetricCatalog;
    pub use crate::transport::{Duplicate, UnverifiedCopy};
}

/// The log targets of the storage engine, whose warnings and errors operators need to see.
pub const STORAGE_LOG_TARGETS: &[&str] = &["fjall", "lsm_tree"];
