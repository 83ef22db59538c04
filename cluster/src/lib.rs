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
mod control;
mod flow;
mod health;
mod links;
mod messages;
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
mod untagged;

pub use backup::objects::download_with_progress;
pub use capacity::{DefaultQuotas, Pressure, StorageReport, StorageUse, TenantUse};
pub use client::capacity::{set_default_quotas, storage_reports};
pub use client::ephemeral::{ephemeral_storage, report_ephemeral_storage};
pub use client::faults::{
    duplicates, has_former_leader, node_fault, refuses_clients, report_refusal, unverified_copies,
};
pub use client::queue_use::{QueueUse, queue_reader};
pub use client::remote::Remote;
pub use client::reports::received_reports;
pub use client::scan::{ScanCursor, ScanPage};
pub use client::shard_sets::StartedSets;
pub use client::traffic::{compare_services, has_lost_services};
pub use client::wipes::{request_wipe, wipe_progress};
pub use client::{ClaimOptions, Client};
pub use clock::{AcceptError, Clock, ClusterTime, SystemClock};
pub use config::{NodeConfig, Peer, PeerCertificates, PeerTls, RemoteConfig, Secret};
pub use control::census::{CensusGroup, CensusPage, CensusRequest};
pub use control::report::{MemberStatus, NodeStatus, Readiness, ShardStatus};
pub use control::stats;
pub use error::{Certainty, StartError, SubmitError};
pub use flow::Claimant;
pub use health::services::ServiceChecks;
pub use health::{
    EphemeralStorage, HealingStatus, IndeterminateSummary, NodeReplication, QueueGrowth, QuorumRisk,
};
pub use links::{Bottleneck, DirectionStatus, LeaderReason, LinkStatus, NetworkStatus};
pub use meta::databases::Acceptance;
pub use meta::placement;
pub use node::prepare::prepare_directory;
pub use node::{Node, remembered_peers};
pub use packing::{is_compared, pack, submit_unless_repeated, unpack};
pub use raft::{
    IndeterminateRecord, RAFT_LOG_TARGET, RecordLookup, ReplicaStatus, SearchPage, ShardDigest,
};
pub use router::{COMPLETION_TIMEOUT, ClaimError};
pub use runtime::failpoint;
pub use runtime::memory::{set_memory_limit, total as total_memory};
pub use runtime::metric_catalog::MetricCatalog;
pub use runtime::metric_names::register_metrics;
pub use shard::TransferError;
pub use transport::{Duplicate, UnverifiedCopy};
pub use types::address::{Address, Addresses, InvalidAddress};
pub use types::{NodeId, Quota, RecordCount, ShardId};

/// The log targets of the storage engine, whose warnings and errors operators need to see.
pub const STORAGE_LOG_TARGETS: &[&str] = &["fjall", "lsm_tree"];
