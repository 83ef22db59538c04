//! An in-process network for tests, with injectable partitions, latency, bandwidth and loss.
//!
//! It provides the guarantees of [`Transport`] and the limits of the TCP transport. It uses tokio's
//! clock, so it works with paused time. Intended for current-thread runtimes.
//!
//! Links connect hosts. A host has the ID of its node, unless it runs a copy of that node.

mod connection;
mod dial;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use self::connection::Connection;
use super::{CallError, Delivery, Lane, Processes, Refusal, Request, Service, Transport, deadline};
use crate::clock::ClockGuard;
use crate::codec;
use crate::features::PROCESS_IDS;
#[cfg(feature = "testing")]
use crate::testing::simulation::Machine;
use crate::types::address::Address;
use crate::types::{NodeId, ShardId};

/// A shared handle to the nodes and the links between them.
#[derive(Clone)]
pub(crate) struct MemoryNetwork {
    state: Arc<Mutex<State>>,
}

struct State {
    random: StdRng,
    members: BTreeMap<NodeId, Member>,
    /// Keyed by `(dialer, dialed)`.
    connections: BTreeMap<(NodeId, NodeId), Arc<Connection>>,
    ways: BTreeMap<(NodeId, NodeId), LinkConditions>,
    /// Each node's newest wire version, if it was set.
    versions: BTreeMap<NodeId, u16>,
    /// The kinds of request that are lost from one node to another, except in the meta group.
    withheld: BTreeMap<(NodeId, NodeId), Vec<u8>>,
    /// The pairs of processes between which a connection is being opened.
    dialing: BTreeSet<(u64, u64)>,
    last_connection: u64,
    last_member: u64,
}

#[derive(Clone)]
struct Member {
    host: NodeId,
    node: NodeId,
    /// Tells the successive processes of a host apart.
    number: u64,
    processes: Arc<Processes>,
    guard: Arc<ClockGuard>,
    service: Arc<dyn Service>,
    /// The node's machine. The node receives nothing while it is paused.
    #[cfg(feature = "testing")]
    machine: Option<Machine>,
}

impl Member {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            drop(machine.spawn(task));
            return;
        }
        tokio::spawn(task);
    }
}

/// The faults on a link, in one direction.
#[derive(Clone)]
struct LinkConditions {
    severed: bool,
    cut: bool,
    delay: RangeInclusive<Duration>,
    loss: f64,
    /// The bandwidth of the data lane, in bytes per second.
    rate: Option<u64>,
    /// When that lane will have sent what is queued.
    free_at: Option<Instant>,
    /// The bytes sent so far.
    bytes: u64,
}

impl Default for LinkConditions {
    fn default() -> Self {
        Self {
            severed: false,
            cut: false,
            delay: Duration::ZERO..=Duration::ZERO,
            loss: 0.0,
            rate: None,
            free_at: None,
            bytes: 0,
        }
    }
}

/// A node's access to the network.
pub(crate) struct MemoryTransport {
    host: NodeId,
    processes: Arc<Processes>,
    network: MemoryNetwork,
    /// The peers that this node may call; `None` allows all.
    reached: Mutex<Option<BTreeSet<NodeId>>>,
}

impl MemoryNetwork {
    /// Creates an empty network. `seed` determines delays and losses.
    pub(crate) fn new(seed: u64) -> Self {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            members: BTreeMap::new(),
            connections: BTreeMap::new(),
            ways: BTreeMap::new(),
            versions: BTreeMap::new(),
            withheld: BTreeMap::new(),
            dialing: BTreeSet::new(),
            last_connection: 0,
            last_member: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Like [`MemoryNetwork::join_at`], on the node's own host.
    #[cfg(test)]
    pub(crate) fn join(
        &self,
        node: NodeId,
        guard: Arc<ClockGuard>,
        service: Arc<dyn Service>,
    ) -> MemoryTransport {
        self.join_at(node, node, guard, service)
    }

    /// Starts a process of `node` on `host`, and connects it to all others in both directions.
    pub(crate) fn join_at(
        &self,
        host: NodeId,
        node: NodeId,
        guard: Arc<ClockGuard>,
        service: Arc<dyn Service>,
    ) -> MemoryTransport {
        // A process that has not left has lost its power, and its peers have yet to notice.
        for connection in self.take_where(|dialer, dialed| dialer == host || dialed == host) {
            connection.abandon();
        }

        let mut state = self.lock();
        let listener = ([127, 0, 0, 1], host.0 as u16).into();
        let listener = (state.version(host) >= PROCESS_IDS).then_some(listener);
        let processes = Arc::new(Processes::new(node, listener));
        state.last_member += 1;
        let member = Member {
            host,
            node,
            number: state.last_member,
            processes: processes.clone(),
            guard,
            service,
            #[cfg(feature = "testing")]
            machine: Machine::current(),
        };
        state.members.insert(host, member);
        drop(state);

        self.connect_all();
        MemoryTransport { host, processes, network: self.clone(), reached: Mutex::default() }
    }

    /// Removes a node and closes its connections, as a crash would.
    pub(crate) fn leave(&self, node: NodeId) {
        self.close_where(|dialer, dialed| dialer == node || dialed == node);
        self.lock().members.remove(&node);
    }

    /// Silently drops all frames from one node to another, including those in flight.
    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.lock().ways.entry((from, to)).or_default().cut = true;
    }

    /// Closes the connections between two nodes and prevents new ones.
    pub(crate) fn sever(&self, one: NodeId, other: NodeId) {
        for way in [(one, other), (other, one)] {
            self.lock().ways.entry(way).or_default().severed = true;
        }
        self.close_between(one, other);
    }

    /// Removes all partitions between two nodes. Reopens connections that may have lost frames,
    /// because TCP never delivers data past a gap.
    pub(crate) fn heal(&self, one: NodeId, other: NodeId) {
        let mut lossy = false;
        for way in [(one, other), (other, one)] {
            let mut state = self.lock();
            let way = state.ways.entry(way).or_default();
            lossy |= way.cut;
            (way.cut, way.severed) = (false, false);
        }
        if lossy {
            self.close_between(one, other);
        }
        self.connect_all();
    }

    /// Delays each frame from one node to another by a time in this range, preserving order.
    pub(crate) fn delay(&self, from: NodeId, to: NodeId, delay: RangeInclusive<Duration>) {
        self.lock().ways.entry((from, to)).or_default().delay = delay;
    }

    /// Drops this fraction of frames, from 0 to 1, from one node to another. Resetting it to 0
    /// reopens the connections, as [`MemoryNetwork::heal`] does.
    pub(crate) fn lose(&self, from: NodeId, to: NodeId, share: f64) {
        let before = {
            let mut state = self.lock();
            std::mem::replace(&mut state.ways.entry((from, to)).or_default().loss, share)
        };
        if before > 0.0 && share == 0.0 {
            self.close_between(from, to);
            self.connect_all();
        }
    }

    /// Limits the bytes per second from one node to another. The control lane passes the queue.
    #[cfg(feature = "testing")]
    pub(crate) fn limit(&self, from: NodeId, to: NodeId, rate: Option<u64>) {
        self.lock().ways.entry((from, to)).or_default().rate = rate;
    }

    /// The bytes that one node has sent to another.
    #[cfg(feature = "testing")]
    pub(crate) fn bytes(&self, from: NodeId, to: NodeId) -> u64 {
        self.lock().ways.get(&(from, to)).map_or(0, |way| way.bytes)
    }

    /// Sets the kinds of request that are lost from one node to another. Their calls fail.
    #[cfg(feature = "testing")]
    pub(crate) fn withhold(&self, from: NodeId, to: NodeId, kinds: Vec<u8>) {
        self.lock().withheld.insert((from, to), kinds);
    }

    /// Sets the newest wire version that a node speaks after its next start.
    #[cfg(feature = "testing")]
    pub(crate) fn set_wire_version(&self, node: NodeId, version: u16) {
        self.lock().versions.insert(node, version);
    }

    fn close_between(&self, one: NodeId, other: NodeId) {
        self.close_where(|dialer, dialed| {
            (dialer, dialed) == (one, other) || (dialer, dialed) == (other, one)
        });
    }

    fn close_where(&self, which: impl Fn(NodeId, NodeId) -> bool) {
        for connection in self.take_where(which) {
            connection.close();
        }
    }

    fn take_where(&self, which: impl Fn(NodeId, NodeId) -> bool) -> Vec<Arc<Connection>> {
        let mut state = self.lock();
        let taken = state.connections.extract_if(.., |(from, to), _| which(*from, *to));
        taken.map(|(_, connection)| connection).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the network")
    }
}

impl State {
    fn version(&self, host: NodeId) -> u16 {
        self.versions.get(&host).copied().unwrap_or(codec::WIRE)
    }

    fn outbound(&self, host: NodeId) -> impl Iterator<Item = &Arc<Connection>> {
        let ours = self.connections.range((host, NodeId(0))..=(host, NodeId(u64::MAX)));
        ours.map(|(_, connection)| connection)
    }

    /// The arrival time of a frame sent now; `None` if it is dropped.
    fn arrival(&mut self, from: NodeId, to: NodeId, lane: Lane, bytes: usize) -> Option<Instant> {
        let way = self.ways.entry((from, to)).or_default();
        way.bytes += bytes as u64;

        let mut sent_at = Instant::now();
        if let (Some(rate), Lane::Data) = (way.rate, lane) {
            let starts_at = way.free_at.map_or(sent_at, |free_at| free_at.max(sent_at));
            sent_at = starts_at + Duration::from_secs_f64(bytes as f64 / rate as f64);
            way.free_at = Some(sent_at);
        }

        let lost = way.loss > 0.0 && self.random.random_bool(way.loss);
        let delay = self.random.random_range(way.delay.clone());
        (!lost).then(|| sent_at + delay)
    }

    fn is_withheld(&self, from: NodeId, to: NodeId, request: &Request) -> bool {
        let kinds = self.withheld.get(&(from, to));
        request.shard != ShardId::META && kinds.is_some_and(|kinds| kinds.contains(&request.kind))
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.ways.get(&(from, to)).is_some_and(|way| way.cut)
    }
}

impl MemoryTransport {
    fn connection(&self, to: NodeId) -> Option<Arc<Connection>> {
        self.network.lock().outbound(self.host).find(|connection| connection.peer() == to).cloned()
    }

    fn reaches(&self, node: NodeId) -> bool {
        let reached = self.reached.lock().expect("nothing panics while it holds them");
        reached.as_ref().is_none_or(|reached| reached.contains(&node))
    }
}

impl Transport for MemoryTransport {
    fn reach(&self, peers: &[(NodeId, Vec<Address>)]) {
        let peers = peers.iter().map(|(node, _)| *node).collect();
        *self.reached.lock().expect("nothing panics while it holds them") = Some(peers);
    }

    fn call_in(
        &self,
        lane: Lane,
        to: NodeId,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let (deadline, _) = deadline(timeout);
        let Some(connection) = self.connection(to).filter(|_| self.reaches(to)) else {
            return Box::pin(ready(Err(CallError::NotSent)));
        };
        match connection.call(lane, request, deadline) {
            Ok(waiting) => Box::pin(waiting.until(deadline)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn delivery(&self, to: NodeId) -> Delivery {
        let free_at = self.network.lock().ways.get(&(self.host, to)).and_then(|way| way.free_at);
        let backlog = free_at.map_or(Duration::ZERO, |at| at.duration_since(Instant::now()));
        Delivery { backlog, ..Delivery::default() }
    }

    fn connected(&self) -> Vec<NodeId> {
        let state = self.network.lock();
        let peers = BTreeSet::from_iter(state.outbound(self.host).map(|it| it.peer()));
        peers.into_iter().filter(|peer| self.reaches(*peer)).collect()
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.reaches(peer) && self.connection(peer).is_some()
    }

    fn silence(&self, of: NodeId) -> Duration {
        self.connection(of).map_or(Duration::ZERO, |connection| connection.silence())
    }

    fn processes(&self) -> &Processes {
        &self.processes
    }

    fn version_with(&self, peer: NodeId) -> Option<u16> {
        // A host that poses as an old release must also send that release's reports.
        let own = self.network.lock().version(self.host);
        Some(self.processes.version_of(peer).map_or(own, |shared| shared.min(own)))
    }

    fn refusals(&self) -> Vec<Refusal> {
        Vec::new()
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        self.network.leave(self.host);
        Box::pin(ready(()))
    }
}

#[cfg(test)]
mod tests;
