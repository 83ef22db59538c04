//! Mutual authentication with the cluster secret, and version negotiation.
//!
//! ```text
//! dialer                                   acceptor
//!   opening: from, to, nonce           →
//!                                      ←    opening: from, to, nonce
//!   hello, sealed                      →
//!                                      ←    hello, sealed
//!                                      ←    verdict, sealed
//!   verdict, sealed                    →
//! ```
//!
//! A *seal* is an HMAC-SHA256 over the transcript and the current message, each tagged with its
//! sender's role. The key is derived from the secret and the cluster name ([`seal`]). A sealed
//! hello covers the peer's nonce, so it proves knowledge of the secret without revealing it.
//! Messages that are reflected, replayed, or taken from another cluster or pair of nodes fail
//! verification. With TLS, the transcript starts with a channel binding that ties the proof to the
//! session. The acceptor seals nothing until the dialer has authenticated, so connecting to the
//! port yields no material for guessing the secret offline.
//!
//! Authenticated peers exchange verdicts, which carry any rejection reason for the operator. A
//! dialer never waits for the acceptor's verdict, so the acceptor may read the dialer's first.
//! Message sizes are bounded, and the handshake must finish within [`TIMEOUT`]. Its format is
//! frozen; the negotiated version applies only to what follows.

mod exchange;
mod message;
mod seal;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use self::exchange::Exchange;
use self::message::{Hello, Opening, Verdict, Versions};
use self::seal::{ClusterKey, Role};
use super::connection::Session;
use super::processes::{Meeting, Objection, Processes};
use super::{Lane, PeerHello, Refusal, Service};
use crate::clock::{ClockGuard, PingRound};
use crate::codec;
use crate::config::{NodeConfig, RemoteConfig};
use crate::features::{self, ENCRYPTED_PEERS};
use crate::types::{ANY_SHARD_COUNT, NodeId};

/// The handshake timeout. It allows for slow round trips to the most distant peer, and limits how
/// long an idle unauthenticated connection holds a slot.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The wire versions that this release speaks; see `codec`.
const SPOKEN: Versions = Versions { oldest: codec::WIRE_OLDEST, newest: codec::WIRE };

/// The identity and credentials that this process presents to peers.
pub(super) struct Identity {
    id: NodeId,
    /// One for each accepted secret.
    keys: Vec<ClusterKey>,
    versions: Versions,
    /// The configured shard count, or [`ANY_SHARD_COUNT`].
    shards: AtomicU16,
    instance: [u8; 16],
    pub(super) processes: Arc<Processes>,
}

/// A peer that belongs to this cluster.
struct Admitted {
    hello: PeerHello,
    /// See [`Meeting::outdated`].
    outdated: Option<String>,
}

/// A failed handshake.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The TLS handshake failed.
    #[error("TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error("timed out")]
    TimedOut,
    /// The peer closed the connection.
    #[error("connection closed by peer")]
    Closed,
    /// The peer closed the connection after receiving our proof. It either rejected the proof or
    /// stopped at that moment.
    #[error("connection closed by peer during authentication")]
    Spurned,
    /// The peer does not have the secret or uses a different protocol. The text is a metric label.
    #[error("{0}")]
    Stranger(&'static str),
    /// The peer authenticated, but one side rejected the other.
    #[error("{}", .0.reason)]
    Refused(Refusal),
    /// [`Processes`] has reported the details.
    #[error("two processes use one node ID")]
    Duplicate,
}

impl Identity {
    /// The identity of a node whose data directory has the ID `instance`.
    pub(super) fn new(config: &NodeConfig, instance: [u8; 16]) -> Self {
        Self {
            id: config.id,
            keys: ClusterKey::all(&config.secret, &config.cluster),
            versions: SPOKEN,
            shards: config.shards.into(),
            instance,
            processes: Processes::new(config.id, None).into(),
        }
    }

    /// Adds the node's peer address, by which others tell its process from a second one.
    pub(super) fn listening_on(self, listener: SocketAddr) -> Self {
        Self { processes: Processes::new(self.id, Some(listener)).into(), ..self }
    }

    /// The identity of a stateless gateway, which makes only outbound connections.
    pub(super) fn of_gateway(config: &RemoteConfig, id: NodeId) -> Self {
        Self {
            id,
            keys: ClusterKey::all(&config.secret, &config.cluster),
            versions: SPOKEN,
            shards: config.shards.into(),
            instance: [0; 16],
            processes: Processes::new(id, None).into(),
        }
    }

    /// Poses as a release without anonymous TLS.
    #[cfg(test)]
    pub(super) fn of_earlier_release(self) -> Self {
        Self { versions: Versions { newest: ENCRYPTED_PEERS - 1, ..SPOKEN }, ..self }
    }

    pub(super) fn accept_any_shard_count(&self) {
        self.shards.store(ANY_SHARD_COUNT, Ordering::Relaxed);
    }

    /// The node or gateway ID.
    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    /// The number of accepted secrets: more than one during a rotation.
    pub(super) fn secrets(&self) -> usize {
        self.keys.len()
    }

    /// Performs the handshake on an outbound connection to `to`, with the secret at index `secret`.
    ///
    /// # Errors
    /// See [`HandshakeError`]. The connection is unusable afterwards.
    pub(super) async fn dial<S>(
        &self,
        stream: &mut S,
        to: NodeId,
        lane: Lane,
        secret: usize,
        guard: &ClockGuard,
        service: &dyn Service,
    ) -> Result<PeerHello, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Session + Unpin,
    {
        let shake = async {
            let mut exchange = Exchange::new(&self.keys[secret..=secret], stream, Role::Dialer);
            exchange.say(&Opening::new(self.id, to).encode()).await?;
            let theirs = exchange.receive_opening().await?;
            let _undecided = self.processes.await_verdict();
            let sent_at = guard.boot();
            let own = self.hello(guard, lane);
            exchange.say_sealed(&own.encode()).await?;
            let hello = exchange.receive_hello().await.map_err(spurned)?;
            let round = PingRound { sent_at, wall: hello.wall, received_at: guard.boot() };
            let met = self.meet(theirs, Some(to), &hello);
            let ours = met.and_then(|peer| admitted(peer, service));
            let peer = self.conclude(exchange, theirs.from, [own, hello], ours).await?;
            guard.sample(peer.node, round);
            Ok(peer)
        };
        timeout(TIMEOUT, shake).await.unwrap_or(Err(HandshakeError::TimedOut))
    }

    /// Performs the handshake on an inbound connection.
    ///
    /// # Errors
    /// See [`HandshakeError`]. The connection is unusable afterwards.
    pub(super) async fn accept<S>(
        &self,
        stream: &mut S,
        guard: &ClockGuard,
        service: &dyn Service,
    ) -> Result<PeerHello, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Session + Unpin,
    {
        let shake = async {
            let mut exchange = Exchange::new(&self.keys, stream, Role::Acceptor);
            let theirs = exchange.receive_opening().await?;
            let sent_at = guard.boot();
            exchange.say(&Opening::new(self.id, theirs.from).encode()).await?;
            let hello = exchange.receive_hello().await?;
            let round = PingRound { sent_at, wall: hello.wall, received_at: guard.boot() };
            let own = self.hello(guard, hello.lane);
            exchange.say_sealed(&own.encode()).await?;
            let met = self.meet(theirs, None, &hello);
            let ours = met.and_then(|peer| admitted(peer, service));
            let peer = self.conclude(exchange, theirs.from, [own, hello], ours).await?;
            guard.sample(peer.node, round);
            Ok(peer)
        };
        timeout(TIMEOUT, shake).await.unwrap_or(Err(HandshakeError::TimedOut))
    }

    /// Exchanges verdicts, and returns the peer if both sides accept. A local refusal takes
    /// precedence, because its reason is actionable on this node.
    async fn conclude<S>(
        &self,
        mut exchange: Exchange<'_, S>,
        peer: NodeId,
        [own, theirs]: [Hello; 2],
        admitted: Result<Admitted, String>,
    ) -> Result<PeerHello, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Session + Unpin,
    {
        // Somebody may have broken the TLS attempt to force this fallback, but cannot alter a
        // sealed hello. There is no verdict: a restart has the same effect, and a retry cures it.
        let can_encrypt = own.versions.newest.min(theirs.versions.newest) >= ENCRYPTED_PEERS;
        if can_encrypt && exchange.stream.is_exposed() {
            return Err(HandshakeError::Stranger("needless plaintext"));
        }

        let refused = |by_us, reason| HandshakeError::Refused(Refusal { peer, by_us, reason });
        let Admitted { hello, outdated } = match admitted {
            Ok(admitted) => admitted,
            Err(reason) => {
                drop(exchange.trade_verdicts(&Verdict::Refused(reason.clone())).await);
                return Err(refused(true, reason));
            }
        };

        let source = exchange.stream.source();
        let meeting = Meeting {
            own: own.process,
            peer,
            theirs: theirs.process,
            version: hello.version,
            source,
            outdated,
        };
        let decision = self.processes.decide(&meeting).await;

        let is_acceptor = matches!(exchange.role, Role::Acceptor);
        let examination = self.processes.examination(&meeting, &decision).filter(|_| is_acceptor);
        let mut received = None;
        if let Some(seat) = examination {
            match exchange.receive_verdict().await? {
                Verdict::Admitted => {
                    exchange.say_verdict(&Verdict::Admitted).await?;
                    exchange.stream.occupy(seat);
                    return Ok(hello);
                }
                verdict => received = Some(verdict),
            }
        }

        let objection = self.processes.objection(&meeting, &decision);
        exchange.say_verdict(&objection.map_or(Verdict::Admitted, Verdict::Objected)).await?;
        let received = match received {
            Some(verdict) => verdict,
            None => exchange.receive_verdict().await?,
        };
        let objection = match received {
            Verdict::Admitted => None,
            Verdict::Objected(objection) => Some(objection),
            Verdict::Refused(reason) => return Err(refused(false, reason)),
        };

        let error = match &decision {
            Err(Objection::Outdated(reason)) => refused(true, reason.clone()),
            _ => HandshakeError::Duplicate,
        };
        let seat = self.processes.conclude(&meeting, decision, objection).ok_or(error)?;
        exchange.stream.occupy(seat);
        Ok(hello)
    }

    fn hello(&self, guard: &ClockGuard, lane: Lane) -> Hello {
        Hello {
            versions: self.versions,
            shards: self.shards.load(Ordering::Relaxed),
            instance: self.instance,
            wall: guard.wall(),
            lane,
            process: self.processes.introduce(),
        }
    }

    /// Checks that an authenticated peer is compatible. The error gives the reason and the remedy.
    fn meet(
        &self,
        opening: Opening,
        dialed: Option<NodeId>,
        hello: &Hello,
    ) -> Result<PeerHello, String> {
        self.is_expected(opening, dialed)?;
        let version = self.speaks_with(opening.from, hello)?;
        Ok(PeerHello { node: opening.from, instance: hello.instance, lane: hello.lane, version })
    }

    /// Checks that each side reached the node it intended.
    fn is_expected(&self, opening: Opening, dialed: Option<NodeId>) -> Result<(), String> {
        let (us, peer) = (self.id, opening.from);
        if peer == us {
            return Err(format!("two processes use node ID {us}; give each a unique [node] id"));
        }
        if let Some(dialed) = dialed.filter(|dialed| *dialed != peer) {
            return Err(format!(
                "node {us} dialed node {dialed} and node {peer} answered; correct the addresses \
                 in [cluster] peers"
            ));
        }
        if opening.to != us {
            return Err(format!(
                "node {peer} dialed node {} and node {us} answered; correct the addresses in \
                 [cluster] peers",
                opening.to
            ));
        }
        Ok(())
    }

    /// Negotiates the wire version and checks that the shard counts match.
    fn speaks_with(&self, peer: NodeId, hello: &Hello) -> Result<u16, String> {
        let us = self.id;
        let Some(version) = self.versions.common(hello.versions) else {
            return Err(format!(
                "{} supports wire versions {} but {} supports {}; upgrade all nodes one release \
                 at a time",
                called(us),
                self.versions,
                called(peer),
                hello.versions
            ));
        };
        let shards = self.shards.load(Ordering::Relaxed);
        if hello.shards != shards && ![hello.shards, shards].contains(&ANY_SHARD_COUNT) {
            return Err(format!(
                "{} has {} shards but {} has {}; [cluster] shards must be the same everywhere",
                called(us),
                shards,
                called(peer),
                hello.shards
            ));
        }
        Ok(version)
    }
}

/// Describes a process in error messages.
fn called(id: NodeId) -> String {
    if id.is_gateway() { "a gateway".to_owned() } else { format!("node {id}") }
}

/// Runs the service's admission check, and refuses a peer below the window of versions.
///
/// Suppose that one node is upgraded too far, beside two old ones that still serve. It must not
/// sideline them as outdated, so a peer that the cluster's active version admits gets a plain
/// refusal.
fn admitted(hello: PeerHello, service: &dyn Service) -> Result<Admitted, String> {
    match service.admit(&hello) {
        Ok(()) => {
            features::require_window(hello.version)?;
            Ok(Admitted { hello, outdated: None })
        }
        Err(reason) if service.is_outdated(&hello) => {
            Ok(Admitted { hello, outdated: Some(reason) })
        }
        Err(reason) => Err(reason),
    }
}

fn spurned(error: HandshakeError) -> HandshakeError {
    if matches!(error, HandshakeError::Closed) { HandshakeError::Spurned } else { error }
}

#[cfg(test)]
mod tests;
