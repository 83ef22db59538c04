//! Reports handshake rejections and authentication failures to operators.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::runtime::metric_names::{REFUSED, STRANGERS};
use crate::types::NodeId;
use crate::types::address::Address;

/// The limit on stored rejections, up to two per peer. It exceeds any cluster's needs, and only
/// authenticated peers can add entries.
const ACTIVE_MAX: usize = 64;

/// The minimum interval between log messages of one kind, since anyone who can reach the port can
/// trigger them.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// A running peer repeats a rejected handshake several times within this period.
const RECENT: Duration = Duration::from_secs(5);

/// A handshake rejection between authenticated peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The peer.
    pub(crate) peer: NodeId,
    /// True if this node rejected the peer; false for the reverse.
    pub(crate) by_us: bool,
    /// The reason and the remedy.
    pub(crate) reason: String,
}

/// The reason and the time of the last rejection, keyed by `(peer, by_us)`.
type ActiveRefusals = BTreeMap<(NodeId, bool), (String, Instant)>;

/// The active rejections and the log rate limiters.
#[derive(Default)]
pub(super) struct Refusals {
    active: Mutex<ActiveRefusals>,
    strangers: Gate,
    spurned: Gate,
    no_tls: Gate,
    unresolved: Gate,
    gateways: Gate,
}

impl Refusals {
    /// Records a rejection, which stays active until a handshake with the peer succeeds.
    pub(super) fn refused(&self, refusal: Refusal) {
        let by = if refusal.by_us { "us" } else { "peer" };
        metrics::counter!(REFUSED, "by" => by).increment(1);
        let Refusal { peer, by_us, reason } = refusal;
        if peer.is_gateway() {
            // Do not store it: gateways are not members, change ID on restart, and must not affect
            // the nodes' view of each other.
            if let Some(unlogged) = self.gateways.pass() {
                tracing::warn!(%reason, unlogged, "rejected gateway connection");
            }
            return;
        }
        let mut active = self.lock();
        if active.len() < ACTIVE_MAX || active.contains_key(&(peer, by_us)) {
            let previous = active.insert((peer, by_us), (reason.clone(), Instant::now()));
            if previous.is_some_and(|(logged, _)| logged == reason) {
                return;
            }
        }
        drop(active);
        if by_us {
            tracing::warn!(node = peer.0, %reason, "rejected peer connection");
        } else {
            tracing::warn!(node = peer.0, %reason, "connection rejected by peer");
        }
    }

    /// Records a successful handshake.
    pub(super) fn admitted(&self, peer: NodeId) {
        self.forget(peer);
    }

    /// Clears the rejections that involve `peer`.
    pub(super) fn forget(&self, peer: NodeId) {
        self.lock().retain(|(refused, _), _| *refused != peer);
    }

    /// The active rejections.
    pub(super) fn active(&self) -> Vec<Refusal> {
        let active = self.lock();
        let all = active.iter();
        all.map(|((peer, by_us), (reason, _))| Refusal {
            peer: *peer,
            by_us: *by_us,
            reason: reason.clone(),
        })
        .collect()
    }

    /// The peers with a rejection within [`RECENT`].
    pub(super) fn recent(&self) -> Vec<NodeId> {
        let active = self.lock();
        let recent = active.iter().filter(|(_, (_, at))| at.elapsed() < RECENT);
        recent.map(|((peer, _), _)| *peer).collect()
    }

    /// Reports a failed authentication. `what` is a metric label.
    pub(super) fn stranger(&self, from: SocketAddr, what: &'static str) {
        metrics::counter!(STRANGERS, "what" => what).increment(1);
        if let Some(unlogged) = self.strangers.pass() {
            tracing::warn!(%from, what, unlogged, "closed unauthenticated connection");
        }
    }

    /// Reports that a peer closed the connection after receiving this node's proof.
    pub(super) fn spurned(&self, peer: NodeId, addr: SocketAddr) {
        if let Some(unlogged) = self.spurned.pass() {
            tracing::warn!(
                node = peer.0,
                %addr,
                unlogged,
                "peer closed the connection during the handshake; if this persists, check that \
                 [cluster] name and secret_file match on both nodes"
            );
        }
    }

    /// Reports a failed lookup of a peer's host name.
    pub(super) fn unresolved(&self, peer: NodeId, addr: &Address, error: &io::Error) {
        if let Some(unlogged) = self.unresolved.pass() {
            tracing::warn!(node = peer.0, %addr, %error, unlogged, "cannot resolve peer; retrying");
        }
    }

    /// Reports a TLS failure on an outbound connection.
    pub(super) fn no_tls(&self, peer: NodeId, addr: SocketAddr, error: &io::Error) {
        if let Some(unlogged) = self.no_tls.pass() {
            tracing::warn!(
                node = peer.0,
                %addr,
                %error,
                unlogged,
                "peer TLS handshake failed; check [peer_tls] on both nodes and that their \
                 certificates cover the addresses in [cluster] peers"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, ActiveRefusals> {
        self.active.lock().expect("nothing panics while it holds the refusals")
    }
}

/// Allows one log message per [`LOG_EVERY`].
#[derive(Debug, Default)]
struct Gate(Mutex<(Option<Instant>, u64)>);

impl Gate {
    /// Returns the number of messages suppressed since the last one, or `None` to suppress this
    /// one.
    fn pass(&self) -> Option<u64> {
        let mut state = self.0.lock().expect("nothing panics while it holds the gate");
        let (last, held_back) = &mut *state;
        if last.is_some_and(|last| last.elapsed() < LOG_EVERY) {
            *held_back += 1;
            return None;
        }
        *last = Some(Instant::now());
        Some(std::mem::take(held_back))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(peer: u64, reason: &str) -> Refusal {
        let (peer, reason) = (NodeId(peer), reason.to_owned());
        Refusal { peer, by_us: true, reason }
    }

    #[test]
    fn refusal_is_kept_until_the_peer_is_admitted() {
        let refusals = Refusals::default();
        refusals.refused(refusal(2, "first"));
        refusals.refused(refusal(2, "second"));
        refusals.refused(refusal(3, "third"));
        let theirs = Refusal { by_us: false, ..refusal(2, "theirs") };
        refusals.refused(theirs.clone());
        assert_eq!(refusals.active(), [theirs, refusal(2, "second"), refusal(3, "third")]);
        refusals.admitted(NodeId(2));
        assert_eq!(refusals.active(), [refusal(3, "third")]);
    }

    #[test]
    fn gateways_cannot_affect_refusals_between_nodes() {
        let refusals = Refusals::default();
        for id in 0..100 {
            let peer = NodeId::of_gateway(id);
            refusals.refused(Refusal { peer, ..refusal(1, "reason") });
        }
        assert_eq!(refusals.active(), vec![]);
        refusals.refused(refusal(2, "a node"));
        assert_eq!(refusals.active().len(), 1, "there is room for nodes");
    }

    #[test]
    fn refusals_are_bounded_and_known_peers_keep_their_place() {
        let refusals = Refusals::default();
        for peer in 0..100 {
            refusals.refused(refusal(peer, "reason"));
        }
        assert_eq!(refusals.active().len(), ACTIVE_MAX);
        refusals.refused(refusal(0, "changed"));
        assert_eq!(refusals.active()[0], refusal(0, "changed"));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_log_is_rate_limited_and_counts_suppressed_lines() {
        let gate = Gate::default();
        assert_eq!(gate.pass(), Some(0));
        assert_eq!(gate.pass(), None);
        assert_eq!(gate.pass(), None);
        tokio::time::advance(LOG_EVERY).await;
        assert_eq!(gate.pass(), Some(2));
    }
}
