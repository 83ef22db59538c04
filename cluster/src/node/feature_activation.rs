//! Raises the feature version: into the window at once, and further once every member supports it.
//!
//! Suppose that an old cluster is stopped, and two of its three nodes return with this release.
//! They serve nothing below [`OLDEST`], so they cannot wait for the third, which may be dead. They
//! need not either, because it can return only with a release that supports that version.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Inner;
use crate::clock;
use crate::features::{OLDEST, SUPPORTED};
use crate::meta::MetaCommand;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long all members must support a version before it is activated. Older gateways need this
/// time to reconnect to a node that has just restarted.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Delays the first metadata of a new cluster, and with it the first grant, until the newest
/// version that all its founders support is active.
pub(super) async fn before_first_metadata(inner: &Inner) {
    while inner.router.metadata().version == 0 && !has_version_of_founders(inner) {
        sleep(CHECK_INTERVAL / 10).await;
    }
}

fn has_version_of_founders(inner: &Inner) -> bool {
    let router = &inner.router;
    let metadata = router.metadata();
    // The status has the active version for a founder that has not reported its own.
    let is_known = |node| node == inner.config.id || router.features.has_report_of(node);
    let are_all_known = inner.config.peers.iter().all(|peer| is_known(peer.id));
    let status = router.feature_status(&metadata);
    status.active >= SUPPORTED || (are_all_known && status.active >= status.common_to_nodes())
}

pub(super) async fn run(inner: Arc<Inner>) {
    let router = &inner.router;
    let (mut candidate, mut since) = (0, clock::now());
    while router.features.active() < SUPPORTED {
        sleep(CHECK_INTERVAL).await;
        let metadata = router.metadata();
        let status = router.feature_status(&metadata);

        // A cluster that is being created has no gateways to wait for, and no release to return to.
        let is_new = metadata.version == 0;
        let common = if is_new { status.common_to_nodes() } else { status.common() };
        if common != candidate {
            (candidate, since) = (common, clock::now());
        }

        let is_due = candidate > status.active && (is_new || clock::now() >= since + GRACE_PERIOD);
        if is_due && inner.meta_group.is_leader() {
            activate(&inner, metadata.version, candidate.max(OLDEST)).await;
        } else if status.active < OLDEST && reaches_majority(&inner) {
            // Any node proposes this, because a leader of the previous release may never do so.
            activate(&inner, metadata.version, OLDEST).await;
        }
    }
}

/// Whether a majority of the meta group is connected, and so supports [`OLDEST`]. A leader of the
/// previous release can also have older followers, which stop when they apply that version.
fn reaches_majority(inner: &Inner) -> bool {
    let voters = inner.meta_group.voters();
    let is_reached = |node: &&_| **node == inner.config.id || inner.transport.is_connected(**node);
    2 * voters.iter().filter(is_reached).count() > voters.len()
}

async fn activate(inner: &Inner, base: u64, version: u16) {
    let until = clock::now() + PROPOSE_TIMEOUT;
    let service = &inner.client.control().metadata;
    let result = service.propose(base, MetaCommand::Activate(version), until).await;
    tracing::debug!(version, ?result, "proposed a feature version");
}
