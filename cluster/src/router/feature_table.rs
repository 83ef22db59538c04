//! Tracks the active feature version and the versions that peers support.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::codec;
use crate::features::{ActiveVersion, BASELINE, FeatureStatus, SUPPORTED};
use crate::timings::{AGE_MAX, POLL_INTERVAL};
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Caller, Request, Transport};
use crate::types::NodeId;

/// How long after its last poll a gateway counts as connected.
const GATEWAY_TTL: Duration = Duration::from_secs(3);

/// A node's response to [`Opcode::Features`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct FeatureReport {
    active: u16,
    /// The newest version that both the node and the caller support, or the one that it holds.
    supported: u16,
    /// The newest version that all gateways connected to the node support.
    gateways: u16,
}

#[derive(Default)]
pub(crate) struct FeatureTable {
    pub(crate) active: ActiveVersion,
    /// This node keeps the version from rising above that one, unless it already has.
    hold: Option<u16>,
    peers: Mutex<Peers>,
}

#[derive(Default)]
struct Peers {
    /// The responses to the last poll, each with the version of its node's handshake.
    reports: BTreeMap<NodeId, (FeatureReport, u16)>,
    /// When a gateway of each version last polled this node.
    gateways: BTreeMap<u16, Instant>,
}

impl FeatureTable {
    pub(super) fn new(hold: Option<u16>) -> Self {
        Self { hold, ..Self::default() }
    }

    /// The active feature version. It may lag behind the meta group, but is never ahead of it.
    pub(crate) fn active(&self) -> u16 {
        self.active.get()
    }

    /// Records that the meta group has committed `version`.
    pub(super) fn advance(&self, version: u16) {
        if self.active.raise(version) {
            tracing::info!(version, "cluster feature version is active");
        }
    }

    /// Refuses a peer below the version that the meta group has committed. A member that this
    /// refuses has missed an upgrade, and is sidelined.
    pub(crate) fn admit(&self, version: u16) -> Result<(), String> {
        let active = self.active();
        if active == BASELINE || version >= active {
            return Ok(());
        }
        Err(format!(
            "the cluster uses feature version {active}, but the connecting process supports only \
             {version}; upgrade its oncegate binary"
        ))
    }

    /// Records the version of a process that polls this node.
    pub(crate) fn observe(&self, caller: Caller) {
        if caller.node.is_gateway() {
            self.lock().gateways.insert(caller.version, clock::now());
        }
    }

    /// The response to [`Opcode::Features`].
    pub(crate) fn report(&self, caller: Caller) -> Bytes {
        let (active, gateways) = (self.active(), self.lock().oldest_gateway());
        let report =
            FeatureReport { active, supported: self.offer().min(caller.version), gateways };
        codec::encode(codec::FEATURE_REPORT, &report).into()
    }

    /// The upgrade progress of `members`, as process `own` sees it.
    pub(super) fn status(
        &self,
        own: NodeId,
        members: impl Iterator<Item = NodeId>,
    ) -> FeatureStatus {
        let (active, peers) = (self.active(), self.lock());
        let gateways = peers.reports.values().map(|(report, _)| report.gateways);
        let gateways = gateways.fold(peers.oldest_gateway(), u16::min).max(active);
        let mut status = FeatureStatus { active, gateways, ..FeatureStatus::default() };
        for node in members {
            let (offered, supported) = match peers.reports.get(&node) {
                _ if node == own => (self.offer(), SUPPORTED),
                Some((report, shared)) => (report.supported.max(active), active.max(*shared)),
                None => (active, active),
            };
            status.nodes.insert(node, supported);
            status.holds.extend((offered < supported).then_some((node, offered)));
        }
        status
    }

    /// The newest version to which this process agrees.
    fn offer(&self) -> u16 {
        self.hold.filter(|held| *held >= self.active()).unwrap_or(SUPPORTED).min(SUPPORTED)
    }

    /// Whether `node` has answered the last poll.
    pub(crate) fn has_report_of(&self, node: NodeId) -> bool {
        self.lock().reports.contains_key(&node)
    }

    /// Polls the nodes until the newest version that this release supports is active.
    pub(super) async fn poll(&self, transport: &dyn Transport) {
        let fetch = |peer| async move {
            let request =
                Request { kind: Opcode::Features.into(), shard: NO_SHARD, body: Bytes::new() };
            let response = transport.call(peer, request, AGE_MAX).await.ok()?;
            let report: FeatureReport = codec::decode(codec::FEATURE_REPORT, &response).ok()?;
            self.advance(report.active);
            Some((peer, (report, transport.version_with(peer).unwrap_or(report.supported))))
        };
        while self.active() < SUPPORTED {
            let reports = join_all(transport.connected().into_iter().map(fetch)).await;
            self.lock().reports = reports.into_iter().flatten().collect();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Peers> {
        self.peers.lock().expect("no holder panics")
    }
}

impl Peers {
    fn oldest_gateway(&self) -> u16 {
        let oldest = self.gateways.iter().find(|(_, seen)| clock::now() < **seen + GATEWAY_TTL);
        oldest.map_or(SUPPORTED, |(version, _)| *version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_nodes_old_nodes_and_old_gateways_block_activation() {
        let table = FeatureTable::default();
        let status = || table.status(NodeId(1), [1, 2].map(NodeId).into_iter());
        assert_eq!(
            (status().common(), status().waiting_for().concat()),
            (BASELINE, "node 2".into())
        );
        for (supported, gateways) in
            [(BASELINE, SUPPORTED), (SUPPORTED, BASELINE), (SUPPORTED, SUPPORTED)]
        {
            let report = FeatureReport { active: BASELINE, supported, gateways };
            table.lock().reports.insert(NodeId(2), (report, supported));
            assert_eq!(status().common(), supported.min(gateways));
        }
        let node = NodeId::of_gateway(7);
        table.observe(Caller { node, connection: 1, version: BASELINE, suspect: None });
        assert_eq!(status().waiting_for(), ["gateways"]);
    }

    #[test]
    fn three_releases_activate_the_oldest_members_version() {
        let table = FeatureTable::default();
        let status = || table.status(NodeId(1), [1, 2, 3].map(NodeId).into_iter());
        let report = |node, supported| {
            let report = FeatureReport { active: BASELINE, supported, gateways: supported };
            table.lock().reports.insert(NodeId(node), (report, supported));
        };
        report(2, SUPPORTED - 1);
        for version in BASELINE..=SUPPORTED {
            report(3, version);
            assert_eq!(status().common(), version.min(SUPPORTED - 1));
        }
        table.advance(SUPPORTED - 1);
        assert!(table.admit(SUPPORTED - 2).is_err());
        assert_eq!(table.admit(SUPPORTED - 1), Ok(()));
        report(2, SUPPORTED);
        assert_eq!(status().common(), SUPPORTED);
    }

    #[test]
    fn any_one_node_holds_the_version_until_it_has_risen() {
        let held = SUPPORTED - 2;
        let (holder, other) = (FeatureTable::new(Some(held)), FeatureTable::default());
        let status =
            |table: &FeatureTable, own| table.status(NodeId(own), [1, 2].map(NodeId).into_iter());
        let exchange = || {
            let caller =
                Caller { node: NodeId(9), connection: 1, version: SUPPORTED, suspect: None };
            for (from, id, to) in [(&holder, 1, &other), (&other, 2, &holder)] {
                let report = codec::decode(codec::FEATURE_REPORT, &from.report(caller)).unwrap();
                to.lock().reports.insert(NodeId(id), (report, SUPPORTED));
            }
        };

        exchange();
        for status in [status(&holder, 1), status(&other, 2)] {
            assert_eq!(status.holds, [(NodeId(1), held)].into());
            assert_eq!((status.common(), status.common_to_nodes()), (held, SUPPORTED));
        }
        holder.advance(held + 1);
        exchange();
        assert_eq!(status(&other, 2).common(), SUPPORTED);
    }

    #[test]
    fn old_peers_are_refused_only_after_activation() {
        let table = FeatureTable::default();
        assert_eq!(table.admit(BASELINE), Ok(()));
        table.advance(SUPPORTED);
        table.advance(BASELINE);
        assert!(table.admit(BASELINE).unwrap_err().contains("upgrade"));
        assert_eq!(table.admit(SUPPORTED), Ok(()));
    }
}
