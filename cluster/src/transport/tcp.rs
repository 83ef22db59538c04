//! The TCP transport.
//!
//! Each node opens one connection to every peer and sends its requests over it. All shards share
//! that connection, so concurrent frames are batched into one system call. A distant or slow link
//! gets a second connection for the control [`Lane`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::accept::{self, ConnectionSlots};
use super::connection::Connection;
use super::dial::Link;
use super::handshake::{HandshakeError, Identity};
use super::places::Places;
use super::processes::Processes;
use super::refusals::{Refusal, Refusals};
use super::{CallError, Delivery, Lane, Request, Service, Transport, congestion};
use crate::clock::ClockGuard;
use crate::config::{NodeConfig, PeerTls, RemoteConfig};
use crate::runtime::engine::Engines;
use crate::types::NodeId;
use crate::types::address::{Address, Addresses};

/// How long [`TcpTransport::stop`] waits for queued frames to be delivered before discarding them.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects a node to its peers. Dropping it closes every connection.
pub(crate) struct TcpTransport {
    /// Held only briefly.
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    /// Cleared on stop to break the reference cycle through the service.
    local: Mutex<Option<Arc<Local>>>,
    processes: Arc<Processes>,
    refusals: Arc<Refusals>,
    slots: Arc<ConnectionSlots>,
    tasks: Arc<Tasks>,
}

/// State shared by all connections of this process.
pub(super) struct Local {
    pub(super) identity: Identity,
    pub(super) tls: Option<PeerTls>,
    pub(super) guard: Arc<ClockGuard>,
    pub(super) service: Arc<dyn Service>,
    pub(super) refusals: Arc<Refusals>,
    pub(super) places: Places,
    /// The packets sent to each node, over inbound and outbound connections.
    packets: Mutex<BTreeMap<NodeId, Arc<Mutex<Delivery>>>>,
}

impl TcpTransport {
    /// Starts connecting to `peers` and serving `listener`, with the connections spread over
    /// `engines`. `instance` is the ID of this node's data directory.
    ///
    /// # Errors
    /// If the listener cannot be registered with tokio.
    pub(crate) fn start(
        config: &NodeConfig,
        peers: &Addresses,
        instance: [u8; 16],
        listener: std::net::TcpListener,
        guard: Arc<ClockGuard>,
        service: Arc<dyn Service>,
        engines: Engines,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let refusals = Arc::new(Refusals::default());
        let identity = Identity::new(config, instance).listening_on(listener.local_addr()?);
        let processes = identity.processes.clone();
        let tls = config.tls.clone();
        let local = Arc::new(Local::new(identity, tls, guard, service, refusals.clone()));
        let slots = Arc::new(ConnectionSlots::default());
        let tasks = Arc::new(Tasks(Mutex::new(Running { engines, ..Running::default() })));
        let doorkeeper =
            accept::accept_all(listener, local.clone(), slots.clone(), Arc::downgrade(&tasks));
        tasks.spawn(doorkeeper);
        let (links, local) = (Mutex::default(), Mutex::new(Some(local)));
        let transport = Self { links, local, processes, refusals, slots, tasks };
        transport.reach(&candidates(peers));
        Ok(transport)
    }

    /// Starts an outbound-only transport for the stateless gateway `id`.
    pub(crate) fn dial_only(
        config: &RemoteConfig,
        peers: &Addresses,
        id: NodeId,
        guard: Arc<ClockGuard>,
        service: Arc<dyn Service>,
    ) -> Self {
        let refusals = Arc::new(Refusals::default());
        let (identity, tls) = (Identity::of_gateway(config, id), config.tls.clone());
        let processes = identity.processes.clone();
        let local = Local::new(identity, tls, guard, service, refusals.clone());
        let (links, slots, tasks) = (Mutex::default(), Arc::default(), Arc::default());
        let local = Mutex::new(Some(Arc::new(local)));
        let transport = Self { links, local, processes, refusals, slots, tasks };
        transport.reach(&candidates(peers));
        transport
    }

    async fn flush_and_stop(&self) {
        let links: Vec<_> = self.lock().values().cloned().collect();
        let links = join_all(links.iter().map(|link| link.flushed()));
        if timeout(FLUSH_TIMEOUT, join(links, self.slots.finish())).await.is_err() {
            tracing::warn!("timed out flushing peer connections; discarding unsent data");
        }
        self.tasks.stop().await;
        self.lock().clear();
        self.local().take();
    }

    fn local(&self) -> MutexGuard<'_, Option<Arc<Local>>> {
        self.local.lock().expect("transport state lock is not poisoned")
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Link>>> {
        self.links.lock().expect("nothing panics while it holds the links")
    }
}

fn candidates(peers: &Addresses) -> Vec<(NodeId, Vec<Address>)> {
    peers.iter().map(|(node, address)| (*node, vec![address.clone()])).collect()
}

impl Transport for TcpTransport {
    fn accept_any_shard_count(&self) {
        self.local().iter().for_each(|local| local.identity.accept_any_shard_count());
    }

    fn reach(&self, peers: &[(NodeId, Vec<Address>)]) {
        let Some(local) = self.local().clone() else { return };
        let mut links = self.lock();
        links.retain(|node, link| {
            let stays = peers.iter().any(|(peer, _)| peer == node);
            if !stays {
                link.give_up();
                self.refusals.forget(*node);
                local.packets().remove(node);
            }
            stays
        });
        for (node, addresses) in peers.iter().filter(|(node, _)| *node != local.identity.id()) {
            if let Some(link) = links.get(node) {
                link.set_addresses(addresses);
                continue;
            }
            let (link, local) = (Arc::new(Link::new(*node, addresses.clone())), local.clone());
            links.insert(*node, link.clone());
            self.tasks.spawn(async move { link.keep_up(&local).await });
        }
    }

    fn call_in(
        &self,
        lane: Lane,
        to: NodeId,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let link = self.lock().get(&to).cloned();
        match link {
            Some(link) => link.call(lane, request, timeout),
            None => Box::pin(std::future::ready(Err(CallError::NotSent))),
        }
    }

    fn delivery(&self, to: NodeId) -> Delivery {
        let backlog = self.lock().get(&to).map_or(Duration::ZERO, |link| link.backlog());
        let packets = self.local().as_ref().and_then(|local| local.packets().get(&to).cloned());
        let packets = packets.map(|packets| *packets.lock().expect("no holder panics"));
        Delivery { backlog, ..packets.unwrap_or_default() }
    }

    fn connected(&self) -> Vec<NodeId> {
        let links = self.lock();
        let up = links.iter().filter(|(_, link)| link.is_connected());
        up.map(|(peer, _)| *peer).collect()
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.lock().get(&peer).is_some_and(|link| link.is_connected())
    }

    fn connected_addresses(&self) -> Addresses {
        let links = self.lock();
        links.iter().filter_map(|(peer, link)| Some((*peer, link.connected_address()?))).collect()
    }

    fn is_down(&self, peer: NodeId) -> bool {
        self.lock().get(&peer).is_some_and(|link| link.is_down())
    }

    fn silence(&self, of: NodeId) -> Duration {
        self.lock().get(&of).map_or(Duration::ZERO, |link| link.silence())
    }

    fn processes(&self) -> &Processes {
        &self.processes
    }

    fn refusals(&self) -> Vec<Refusal> {
        self.refusals.active()
    }

    fn recently_refused(&self) -> Vec<NodeId> {
        self.refusals.recent()
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.flush_and_stop())
    }
}

impl Local {
    pub(super) fn new(
        identity: Identity,
        tls: Option<PeerTls>,
        guard: Arc<ClockGuard>,
        service: Arc<dyn Service>,
        refusals: Arc<Refusals>,
    ) -> Self {
        let places = Places::default();
        Self { identity, tls, guard, service, refusals, places, packets: Mutex::default() }
    }

    /// Whether `peer` is known to be in another region.
    pub(super) fn is_distant(&self, peer: NodeId) -> bool {
        self.guard.is_distant(peer) == Some(true)
    }

    /// See [`congestion::tune`].
    pub(super) async fn tune(&self, stream: &Connection, peer: NodeId) -> Infallible {
        // Gateways come and go under new IDs, and measure their links themselves.
        let packets = match peer.is_gateway() {
            true => Arc::default(),
            false => self.packets().entry(peer).or_default().clone(),
        };
        congestion::tune(stream, self.is_distant(peer), &packets).await
    }

    fn packets(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Mutex<Delivery>>>> {
        self.packets.lock().expect("no holder panics")
    }

    /// Reports a failed connection attempt. `dialed` is the expected peer, if it was outbound.
    pub(super) fn report(&self, error: HandshakeError, addr: SocketAddr, dialed: Option<NodeId>) {
        match (error, dialed) {
            (HandshakeError::Refused(refusal), _) => self.refusals.refused(refusal),
            (HandshakeError::Stranger(what), _) => self.refusals.stranger(addr, what),
            (HandshakeError::TimedOut, None) => self.refusals.stranger(addr, "no proof in time"),
            (HandshakeError::Tls(_), None) => self.refusals.stranger(addr, "no TLS"),
            (HandshakeError::Tls(error), Some(peer)) => self.refusals.no_tls(peer, addr, &error),
            (HandshakeError::Spurned, Some(peer)) => self.refusals.spurned(peer, addr),
            (error, _) => tracing::debug!(%addr, %error, "peer connection attempt failed"),
        }
    }
}

/// The transport's tasks, aborted on drop.
#[derive(Default)]
pub(super) struct Tasks(Mutex<Running>);

#[derive(Default)]
struct Running {
    set: JoinSet<()>,
    stopped: bool,
    engines: Engines,
    spawned: usize,
}

impl Tasks {
    /// Runs a task on the next engine, until it finishes or the transport stops.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut running = self.lock();
        // Reap finished tasks to keep the set bounded.
        while let Some(ended) = running.set.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "peer connection task failed");
            }
        }
        if !running.stopped {
            running.spawned += 1;
            let runtime = running.engines.get(running.spawned).handle();
            running.set.spawn_on(task, &runtime);
        }
    }

    async fn stop(&self) {
        let mut set = {
            let mut running = self.lock();
            running.stopped = true;
            std::mem::take(&mut running.set)
        };
        set.shutdown().await;
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.0.lock().expect("nothing panics while it holds the tasks")
    }
}

#[cfg(test)]
mod tests;
