//! Request-response transport between nodes.
//!
//! Bodies are opaque to the transport. It guarantees:
//! - **Ordering.** Requests in the data [`Lane`] arrive in call order, and those in the control
//!   lane in any order. Connections are numbered, and [`Service::closed`] is called for all of a
//!   peer's connections before any request on its next data connection is served.
//! - **Accurate errors.** A [`CallError`] is definite only if the request never left this node or
//!   the peer confirmed that it had no effect. The transport never resends a request.
//! - **Bounded memory.** Every buffer and table has a limit, at which calls fail immediately.
//! - **Authentication.** Only processes with the cluster secret are served. Without TLS, traffic
//!   after the [`handshake`] is neither encrypted nor integrity-protected, so the network must be
//!   trusted.
//! - **One process for each node.** A second one is rejected; see [`processes`].

mod accept;
mod anonymous;
mod channel;
mod congestion;
mod connect;
mod connection;
mod dial;
#[cfg(test)]
mod fixtures;
#[cfg(feature = "testing")]
mod formats;
mod frame;
mod handshake;
mod inflight;
mod keepalive;
mod lane_watch;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod memory;
mod outgoing;
mod pending;
mod pings;
mod places;
mod processes;
mod refusals;
pub(crate) mod rpc;
mod segments;
mod tcp;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thiserror::Error;
use tokio::time::Instant;

use crate::types::address::{Address, Addresses};
use crate::types::{NodeId, ShardId};

#[cfg(feature = "testing")]
pub(crate) use self::formats::format;
pub use self::processes::{Duplicate, UnverifiedCopy};
pub(crate) use self::processes::{Processes, SuspectId};
pub(crate) use self::refusals::Refusal;
pub(crate) use self::tcp::TcpTransport;

/// Request kinds at or above this value are *bulk* and may use only three quarters of each limit,
/// so that forwarded commands cannot starve Raft traffic.
pub(crate) const BULK_KINDS: u8 = 16;

/// Kinds at or above this value are reserved for the transport.
pub(crate) const OWN_KINDS: u8 = 128;

/// The cap on call timeouts, sized for installing a large snapshot.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// A class of traffic. On a distant or slow link, each has a connection of its own, because TCP
/// delivers nothing past a queued or lost packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Log entries, commands, and whatever must stay behind them.
    Data,
    /// Small requests that keep a leader or a lease alive.
    Control,
}

/// How well the connections with a peer deliver what this process sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Delivery {
    /// How long a request in the data lane waits behind earlier ones.
    pub(crate) backlog: Duration,
    /// The packets sent so far, including `resent`. Zero if the kernel does not report them.
    pub(crate) sent: u64,
    pub(crate) resent: u64,
    /// Whether the host refused BBR when a connection last needed it.
    pub(crate) lacks_bbr: bool,
}

/// A request to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// The opcode, defined by higher layers. Must be below [`OWN_KINDS`].
    pub(crate) kind: u8,
    /// The target shard.
    pub(crate) shard: ShardId,
    /// The payload, at most [`frame::BODY_BYTES_MAX`] bytes. A received body shares its allocation
    /// with adjacent frames, so copy it for long-term use.
    pub(crate) body: Bytes,
}

/// A failed call. After a *definite* error, the peer has not executed the request and never will.
/// After an *indefinite* error, it may have done so or may still do so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum CallError {
    /// There is no connection to the node. Definite.
    #[error("not connected")]
    NotSent,
    /// A buffer or table is full, or the body exceeds the frame limit. Definite.
    #[error("peer send limit reached")]
    Full,
    /// The peer rejected the request without executing it. Definite.
    #[error("refused by the peer")]
    Refused,
    /// The call timed out while its request was still queued here. Definite.
    #[error("timed out before it was sent")]
    Expired,
    /// The connection failed during the call, or the peer dropped the response. Indefinite.
    #[error("response lost")]
    Lost,
    /// The call timed out. Indefinite.
    #[error("timed out")]
    TimedOut,
}

/// Sends requests to other nodes.
pub(crate) trait Transport: Send + Sync {
    /// Sets the peers to stay connected to, ignoring this node itself. Disconnects from all others.
    /// Addresses are in order of preference, and apply from a peer's next connection.
    fn reach(&self, peers: &[(NodeId, Vec<Address>)]);

    /// Sends a request to `to`. The request is queued, or has failed, by the time this returns; the
    /// future only awaits the response, for up to `timeout` from now. The timeout is sent too, so
    /// that the peer can skip expired requests ([`Reply::is_closed`]).
    ///
    /// A [cancellable](rpc::Opcode::is_cancellable) request leaves the queue when the call times
    /// out or its future is dropped.
    fn call(
        &self,
        to: NodeId,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let lane = rpc::Opcode::from_wire(request.kind).map_or(Lane::Data, rpc::Opcode::lane);
        self.call_in(lane, to, request, timeout)
    }

    /// Like [`Transport::call`], in a lane of the caller's choice.
    fn call_in(
        &self,
        lane: Lane,
        to: NodeId,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// The backlog and the loss on the way to a peer.
    fn delivery(&self, to: NodeId) -> Delivery;

    /// The connected peers, sorted by ID.
    fn connected(&self) -> Vec<NodeId>;

    /// Whether `peer` is among the connected peers.
    fn is_connected(&self, peer: NodeId) -> bool;

    /// The address of each peer to which a connection is established.
    fn connected_addresses(&self) -> Addresses {
        Addresses::new()
    }

    /// Whether a peer's host refused the last connection attempt, so that the peer is known not to
    /// be running. A peer that is only unreachable is not down.
    fn is_down(&self, _peer: NodeId) -> bool {
        false
    }

    /// How long calls to a peer have gone without any response. Zero if the peer is disconnected or
    /// has not been called since it last responded.
    fn silence(&self, of: NodeId) -> Duration;

    /// Stops comparing `[cluster] shards` with peers, because the metadata has replaced it.
    fn accept_any_shard_count(&self) {}

    /// Which processes this one accepts, and whether they accept it.
    fn processes(&self) -> &Processes;

    /// The wire version that this node shares with `peer`, if it has ever been connected.
    fn version_with(&self, peer: NodeId) -> Option<u16> {
        self.processes().version_of(peer)
    }

    /// The unresolved handshake rejections between this node and its peers.
    fn refusals(&self) -> Vec<Refusal>;

    /// The peers of [`Transport::refusals`] that keep trying, and so are known to be running.
    fn recently_refused(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Flushes queued frames for a bounded time, then closes all connections. On completion, all
    /// pending calls have failed and the service has been notified of every close.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// Handles requests from peers.
pub(crate) trait Service: Send + Sync + 'static {
    /// Decides whether to accept an authenticated peer. Called once for each inbound or outbound
    /// connection, before any request.
    ///
    /// # Errors
    /// The reason and the remedy, which both sides show to operators.
    fn admit(&self, hello: &PeerHello) -> Result<(), String>;

    /// Whether [`Service::admit`] refuses a member only because its release is too old. Such a
    /// process is examined like a [second one](processes).
    fn is_outdated(&self, _hello: &PeerHello) -> bool {
        false
    }

    /// Handles a request, in arrival order per connection. Must not block: queue the request or
    /// spawn a task. Never called for a connection after [`Service::closed`].
    fn serve(&self, from: Caller, request: Request, reply: Reply);

    /// Called exactly once when a connection that could serve requests closes.
    fn closed(&self, from: Caller);
}

/// A connection from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    /// The peer's ID.
    pub(crate) node: NodeId,
    /// The connection ID, unique within this process.
    pub(crate) connection: u64,
    /// The negotiated [wire version](crate::codec::WIRE).
    pub(crate) version: u16,
    /// Set if the peer is turned away, and connected only to be examined. Its `connection` is not
    /// unique then.
    pub(crate) suspect: Option<SuspectId>,
}

/// The identity of an authenticated peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerHello {
    /// The peer's ID.
    pub(crate) node: NodeId,
    /// The random ID assigned to the peer's data directory at creation.
    pub(crate) instance: [u8; 16],
    /// What a dialing peer opens the connection for.
    pub(crate) lane: Lane,
    /// The negotiated [wire version](crate::codec::WIRE).
    pub(crate) version: u16,
}

/// A handle for responding to a request. Dropping it immediately fails the call with the indefinite
/// error [`CallError::Lost`].
pub(crate) struct Reply {
    route: Arc<dyn Route>,
    call: u64,
    request_bytes: usize,
    caller_waits_until: Instant,
    responded: bool,
}

/// The result sent back to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Response {
    Body(Bytes),
    Refused,
    Lost,
}

/// The transport-specific response path.
trait Route: Send + Sync {
    /// Sends the response to `call` and releases its `request_bytes` of capacity.
    fn respond(&self, call: u64, request_bytes: usize, response: Response);
    /// Whether the connection is closed.
    fn is_closed(&self) -> bool;
}

impl Reply {
    fn new(route: Arc<dyn Route>, call: u64, request_bytes: usize, waits_until: Instant) -> Self {
        Self { route, call, request_bytes, caller_waits_until: waits_until, responded: false }
    }

    /// Sends the response. If it does not fit in the send buffer, the call fails as lost.
    pub(crate) fn send(mut self, body: Bytes) {
        self.respond(Response::Body(body));
    }

    /// Rejects the request, guaranteeing to the caller that it has no effect.
    pub(crate) fn refuse(mut self) {
        self.respond(Response::Refused);
    }

    /// Whether the caller has disconnected or timed out.
    pub(crate) fn is_closed(&self) -> bool {
        self.route.is_closed() || Instant::now() >= self.caller_waits_until
    }

    /// How much longer the caller waits.
    pub(crate) fn time_left(&self) -> Duration {
        self.caller_waits_until.saturating_duration_since(Instant::now())
    }

    fn respond(&mut self, response: Response) {
        self.responded = true;
        self.route.respond(self.call, self.request_bytes, response);
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if !self.responded {
            self.respond(Response::Lost);
        }
    }
}

/// The deadline and capped timeout of a call made now.
fn deadline(timeout: Duration) -> (Instant, Duration) {
    let timeout = timeout.min(TIMEOUT_MAX);
    (Instant::now() + timeout, timeout)
}

/// The part of `bound` available to requests of this kind.
fn share_of(kind: u8, bound: usize) -> usize {
    if kind < BULK_KINDS { bound } else { bound / 4 * 3 }
}

/// Under a memory limit, a connection holds fewer requests of this size or more.
const LARGE_BODY_BYTES: usize = 16 << 10;
