//! The cluster feature version: the newest set of formats that every member can read.
//!
//! Each release supports the versions up to [`SUPPORTED`]. The meta group stores the active
//! version, and its leader raises it once every node and every connected gateway supports a higher
//! one. It never decreases. From then on, older processes are refused at the handshake.
//!
//! To add a record field, a command or a policy setting: raise [`SUPPORTED`], name the new version
//! here, give the value a tag with that version in its envelope, and propose it only when the
//! active version allows it. The router refuses to send a command that is too new.
//!
//! A shard's state machine must not consult the active version, because replicas learn it at
//! different times: the format of the log entry decides. It may write a new field only if the
//! command or the record already needs that field's version.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use protocol::envelope::FIRST_VERSION;

use crate::types::NodeId;

/// The version of a cluster that has never activated one: the formats of the first release.
pub const BASELINE: u16 = 5;

/// Adds host names, address changes and constants to the cluster metadata.
pub const METADATA_EXTENSION: u16 = 6;

/// Adds policies above [`INLINE_POLICY_BYTES_MAX`](crate::meta::INLINE_POLICY_BYTES_MAX).
pub const LARGE_POLICIES: u16 = 6;

/// Adds [request details](protocol::fingerprint::RequestDigest::details) and
/// [extension commands](protocol::extension).
pub const RECORD_DETAILS: u16 = 6;

/// Adds the cluster's ID to backups.
pub(crate) const BACKUP_ORIGIN: u16 = 7;

/// Adds policies in which a final `{*name}` matches the rest of the path.
pub const REST_ROUTES: u16 = 6;

/// Adds integrity reports that let a majority outvote a replica with damaged records.
pub(crate) const REPLICA_DISPUTES: u16 = 7;

/// Adds cluster time, and with it [directives](protocol::machine::Directive) in shard logs. Before
/// it, leaders stamp entries with their wall clocks.
pub const CLUSTER_TIME: u16 = 7;

/// Adds [provisional grants](protocol::Command::withdraw).
pub const PROVISIONAL_GRANTS: u16 = 7;

/// Every process matches middleware requests by the application framework's path.
pub const FRAMEWORK_ROUTES: u16 = 7;

/// Adds [former namings](protocol::naming) and the policy history.
pub const FORMER_NAMINGS: u16 = 7;

/// Adds [shard sets](crate::meta::ShardSet) that come and go, and zones.
pub const SHARD_SETS: u16 = 7;

/// Adds dead and drained nodes to the cluster metadata, and slow ones to health reports.
pub const HEALING: u16 = 7;

/// Adds the [annex](protocol::annex) to claims and records, and the qualifiers that write to it.
pub const RECORD_ANNEX: u16 = 7;

/// Adds the audit log, sealed constants and quarantines that end per tenant or operation.
pub const METADATA_ANNEX: u16 = 7;

/// Adds searches, and backups to an object store.
pub const LEADER_QUERIES: u16 = 7;

/// Stores and sends records, commands and metadata as envelopes of tagged sections.
pub const ENVELOPES: u16 = FIRST_VERSION;

/// Adds the sections, record names and policy settings of release 0.5.0.
pub const RELEASE_0_5: u16 = 9;

/// Adds the sections and policy settings of release 0.6.0.
pub const RELEASE_0_6: u16 = 10;

/// Adds the sections and policy settings of release 0.7.0, answers by followers, relayed requests
/// and the placement of leaders by round trips.
pub const RELEASE_0_7: u16 = 11;

/// Adds the sections, policy settings and peer messages of release 0.8.0, compressed responses and
/// compact records.
pub const RELEASE_0_8: u16 = 12;

/// Adds the sections, policy settings and peer messages of release 0.9.0.
pub const RELEASE_0_9: u16 = 13;

/// Adds process IDs to the peer handshake, batches to restores, and early matches to the cursors of
/// searches.
pub const RELEASE_0_9_OPERATIONS: u16 = 14;

/// Adds the policy settings and peer messages of release 0.10.0, the lag of cluster time to
/// journals, and the correction of every deadline for a clock step.
pub const RELEASE_0_10: u16 = 15;

/// Adds the sections and peer messages of release 0.11.0.
pub const RELEASE_0_11: u16 = 16;

/// Adds the policy settings of release 0.12.0, and a second ending of an operation's quarantine.
pub const RELEASE_0_12: u16 = 17;

/// Adds the policy settings of release 0.13.0, and the context of a request.
pub const RELEASE_0_13: u16 = 18;

/// Adds claims that resume no journal without a pin.
pub const PINNED_JOURNALS: u16 = 19;

/// Every member keeps the held keys of `money` operations when a quarantine ends.
pub const KEPT_PAYMENTS: u16 = 19;

/// Adds the hold of a cluster that its own backup shows to be outdated.
pub const OUTDATED_CLUSTERS: u16 = 19;

/// Processes without peer certificates encrypt their connections, and refuse plaintext.
pub(crate) const ENCRYPTED_PEERS: u16 = 19;

/// Adds the time for which a gateway waits for a late response.
pub const LATE_RESPONSES: u16 = 20;

/// Adds lookups by a unique reference or a route's parameter, and their ambiguous results.
pub const UNIQUE_REFERENCES: u16 = 20;

/// The newest version that this release supports. It is also its wire version.
pub const SUPPORTED: u16 = LATE_RESPONSES;

/// The active version as one process knows it. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ActiveVersion(Arc<AtomicU16>);

impl ActiveVersion {
    pub(crate) fn get(&self) -> u16 {
        self.0.load(Ordering::Relaxed).max(BASELINE)
    }

    /// Raises the version, and returns whether it was lower.
    pub(crate) fn raise(&self, version: u16) -> bool {
        self.0.fetch_max(version, Ordering::Relaxed).max(BASELINE) < version
    }
}

/// The progress of an upgrade, as one process sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureStatus {
    /// The active version.
    pub active: u16,
    /// The newest version, up to [`SUPPORTED`], that each node is known to support. It is `active`
    /// for a node that is unreachable.
    pub nodes: BTreeMap<NodeId, u16>,
    /// The newest version, up to [`SUPPORTED`], that all connected gateways support.
    pub gateways: u16,
}

impl FeatureStatus {
    /// The newest version that every member supports.
    pub(crate) fn common(&self) -> u16 {
        self.nodes.values().copied().fold(self.gateways, u16::min)
    }

    /// Names the members that prevent [`SUPPORTED`] from being activated.
    pub fn waiting_for(&self) -> Vec<String> {
        let nodes = self.nodes.iter().filter(|(_, version)| **version < SUPPORTED);
        let gateways = (self.gateways < SUPPORTED).then(|| "gateways".to_owned());
        nodes.map(|(node, _)| format!("node {node}")).chain(gateways).collect()
    }
}

impl Default for FeatureStatus {
    /// A cluster with no upgrade in progress.
    fn default() -> Self {
        Self { active: SUPPORTED, nodes: BTreeMap::new(), gateways: SUPPORTED }
    }
}
