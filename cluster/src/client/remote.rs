//! A stateless cluster client for standalone gateways.
//!
//! It polls every node for the shards it leads, and sends each command directly to the leader.

use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;

use crate::client::Client;
use crate::client::gauges;
use crate::clock::{Clock, ClockGuard};
use crate::config::{RemoteConfig, addresses_of};
use crate::router::{Router, RouterParts};
use crate::runtime::random;
use crate::transport::{Caller, PeerHello, Reply, Request, Service, TcpTransport, Transport};
use crate::types::NodeId;
use crate::types::address::Addresses;

/// Access to a cluster without being one of its nodes. Clones share it.
#[derive(Clone)]
pub struct Remote {
    inner: Arc<Inner>,
}

struct Inner {
    client: Client,
    transport: Arc<dyn Transport>,
    /// The tasks hold the router until [`Remote::stop`] ends them.
    tasks: Mutex<JoinSet<()>>,
}

impl Remote {
    /// Starts connecting to the nodes and returns immediately; see [`Client::readiness`].
    ///
    /// Must be called within a tokio runtime, on which its tasks will run.
    pub fn start(config: RemoteConfig, clock: Arc<dyn Clock>) -> Self {
        Self::start_with_addresses(config, Addresses::new(), clock)
    }

    /// Like [`Remote::start`]. `addresses` replace those in [`RemoteConfig::peers`], and may be
    /// host names, which are resolved for each connection.
    pub fn start_with_addresses(
        config: RemoteConfig,
        addresses: Addresses,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let configured = addresses_of(&config.peers, addresses);
        let own = NodeId::of_gateway(random::draw());
        let nodes = config.peers.iter().map(|peer| peer.id).collect();
        let guard = Arc::new(ClockGuard::new(clock.clone(), own, nodes));
        let transport: Arc<dyn Transport> = Arc::new(TcpTransport::dial_only(
            &config,
            &configured,
            own,
            guard.clone(),
            Arc::new(NullService),
        ));
        let router = Arc::new(Router::new(RouterParts {
            own,
            seeds: config.peers.clone(),
            configured,
            shards: config.shards,
            meta_group: None,
            transport: transport.clone(),
            guard,
        }));
        let mut tasks = JoinSet::new();
        let listening = router.clone();
        tasks.spawn(async move { listening.listen().await });
        let client = Client::new(router, clock, &config.secret, &config.cluster, Box::new(|| None));
        tasks.spawn(gauges::run(client.clone()));
        let polling = client.clone();
        tasks.spawn(async move { polling.health().poll().await });
        Self { inner: Arc::new(Inner { client, transport, tasks: Mutex::new(tasks) }) }
    }

    /// The cluster client.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Closes every connection. In-flight requests fail.
    pub async fn stop(&self) {
        let mut tasks = std::mem::take(&mut *self.inner.tasks.lock().expect("no holder panics"));
        tasks.shutdown().await;
        self.inner.transport.stop().await;
    }
}

/// Refuses all requests: gateways accept no peer connections.
struct NullService;

impl Service for NullService {
    fn admit(&self, _: &PeerHello) -> Result<(), String> {
        Ok(())
    }

    fn serve(&self, _: Caller, _: Request, reply: Reply) {
        reply.refuse();
    }

    fn closed(&self, _: Caller) {}
}
