//! The cluster feature version: the newest set of formats that every member can read.
//!
//! The meta group stores the active version, and its leader raises it once every node and every
//! connected gateway supports a higher one. It never decreases. From then on, older processes are
//! refused at the handshake. Until then, every process writes only what the previous release reads,
//! so it can return to that release. A node can *hold* the version to keep that way open.
//!
//! A release runs only the versions from [`OLDEST`] to [`SUPPORTED`], which are its *window*. Its
//! data can still be older: a new cluster starts at [`BASELINE`], and a stopped one may have any
//! version. The process then refuses every peer below the window, and serves and proposes nothing
//! until [`OLDEST`] is active. Other code therefore needs no check of a version up to that one.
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

use crate::error::SubmitError;
use crate::types::NodeId;

/// The version of a cluster that has never activated one.
pub const BASELINE: u16 = 5;

// These versions decide how a stored log replays, so they stay when the window moves.

/// Adds policies above [`INLINE_POLICY_BYTES_MAX`](crate::meta::INLINE_POLICY_BYTES_MAX).
pub(crate) const LARGE_POLICIES: u16 = 6;

/// Adds [previous key schemes](protocol::naming) and the policy history.
pub(crate) const FORMER_NAMINGS: u16 = 7;

/// Adds [shard sets](crate::meta::ShardSet) that come and go, and zones.
pub(crate) const SHARD_SETS: u16 = 7;

/// Stores records, commands and metadata as envelopes of tagged sections.
pub(crate) const ENVELOPES: u16 = FIRST_VERSION;

// An outdated clone may have any version, and must understand the report that sidelines it.

/// Adds evidence to integrity reports, so that a majority can outvote a damaged replica.
pub(crate) const REPLICA_DISPUTES: u16 = 7;

/// Adds announced entries to integrity reports.
pub(crate) const REPORTED_ANNOUNCEMENTS: u16 = 12;

/// Adds process IDs to the peer handshake.
#[cfg(any(test, feature = "testing"))]
pub const PROCESS_IDS: u16 = 14;

/// Adds the self-report of a sidelined node to integrity reports.
pub(crate) const SELF_REPORTS: u16 = 15;

/// A self-report raises an alert, instead of stopping the cluster that receives it.
pub(crate) const SELF_REPORT_ALERTS: u16 = 16;

// The window.

/// The oldest version that this release runs, which is the newest of the previous release. To move
/// the window, raise this and `PREVIOUS_RELEASE`, and delete the checks of the versions up to it.
/// Only those that decide how stored data is read must stay.
pub const OLDEST: u16 = 17;

/// The release whose newest version is [`OLDEST`].
const PREVIOUS_RELEASE: &str = "0.12.0";

/// Adds the context of a request, the verification of long tokens, and their policy settings.
pub const REQUEST_CONTEXT: u16 = 18;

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

/// Adds claims that keep another credential from the key of a released request.
pub const CALLER_TAGS: u16 = 21;

/// Until a later version is active, every process can return to the previous release.
pub const REVERSIBLE: u16 = CALLER_TAGS;

/// Adds `{random}` in the URL of a lookup, and details that mark a reference such as `1003.0`.
pub const SAFER_MISSES: u16 = 22;

/// Adds the second table of names, and claims that succeed a released request in another context.
pub const SUCCESSORS: u16 = 23;

/// Adds the time of a lookup's first hit to its record.
pub const KEPT_HITS: u16 = 23;

/// The newest version that this release supports. It is also its wire version.
pub const SUPPORTED: u16 = SUCCESSORS;

/// Refuses a peer whose newest `version` is below the window. Both sides log the error.
pub(crate) fn require_window(version: u16) -> Result<(), String> {
    if version >= OLDEST {
        return Ok(());
    }
    Err(format!(
        "one of the two processes supports only feature version {version}, and the other needs \
         {OLDEST} or later; upgrade every node and gateway to oncegate {PREVIOUS_RELEASE} first, \
         or stop them all and then start the new binary"
    ))
}

/// The active version as one process knows it. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ActiveVersion(Arc<AtomicU16>);

impl ActiveVersion {
    pub(crate) fn get(&self) -> u16 {
        self.0.load(Ordering::Relaxed).max(BASELINE)
    }

    /// Whether [`OLDEST`] is known to be active, so that this process may serve and propose.
    pub(crate) fn is_in_window(&self) -> bool {
        self.get() >= OLDEST
    }

    /// Fails with a definite error, which the router retries, until [`Self::is_in_window`].
    pub(crate) fn require_window(&self) -> Result<(), SubmitError> {
        if self.is_in_window() { Ok(()) } else { Err(SubmitError::NoLeader) }
    }

    /// Raises the version, and returns whether it was lower.
    pub(crate) fn raise(&self, version: u16) -> bool {
        self.0.fetch_max(version, Ordering::Relaxed).max(BASELINE) < version
    }
}

/// The progress of an upgrade, as one process sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureStatus {
    /// The active version.
    pub active: u16,
    /// The newest version, up to [`SUPPORTED`], that each node is known to support. It is `active`
    /// for a node that is unreachable.
    pub nodes: BTreeMap<NodeId, u16>,
    /// The newest version, up to [`SUPPORTED`], that all connected gateways support.
    pub gateways: u16,
    /// The nodes that support a newer version, and the one at which each holds the cluster.
    pub holds: BTreeMap<NodeId, u16>,
}

impl FeatureStatus {
    /// The newest version that every member supports, and that no node holds back.
    pub(crate) fn common(&self) -> u16 {
        self.holds.values().copied().fold(self.common_to_nodes().min(self.gateways), u16::min)
    }

    /// The newest version that every node supports.
    pub(crate) fn common_to_nodes(&self) -> u16 {
        self.nodes.values().copied().fold(SUPPORTED, u16::min)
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
        Self {
            active: SUPPORTED,
            nodes: BTreeMap::new(),
            gateways: SUPPORTED,
            holds: BTreeMap::new(),
        }
    }
}
