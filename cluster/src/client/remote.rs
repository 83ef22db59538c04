//! A stateless cluster client for standalone gateways.
//!
//! It polls every node for the shards it leads, and sends each command directly to the leader.

mod successor;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::client::gauges;
use crate::clock::{Clock, ClockGuard};
use crate::config::{RemoteConfig, addresses_of};
use crate::meta::Meta;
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
    config: RemoteConfig,
    configured: Addresses,
    /// Whether another cluster responds at the configured addresses.
    is_replaced: Arc<AtomicBool>,
    /// The tasks hold the router until [`Remote::stop`] ends them.
    tasks: Mutex<JoinSet<()>>,
}

impl Remote {
    /// Starts connecting to the nodes and returns immediately; see [`Client::readiness`].
    ///
    /// Must be called within a tokio runtime, on which its tasks will run.
    pub fn start(config: RemoteConfig, clock: Arc<dyn Clock>) -> Self {
        let configured = addresses_of(&config.peers, &config.addresses);
        let remote = Self::connect(config, configured, clock);
        let client = remote.client().clone();
        let mut tasks = remote.inner.tasks.lock().expect("no holder panics");
        tasks.spawn(gauges::run(client.clone()));
        tasks.spawn(async move { client.health().poll().await });
        drop(tasks);
        remote
    }

    /// Follows the cluster's leaders and metadata, without reporting on its health.
    fn connect(config: RemoteConfig, configured: Addresses, clock: Arc<dyn Clock>) -> Self {
        let service = Arc::new(GatewayService::default());
        let own = NodeId::of_gateway(random::draw());
        let nodes = config.peers.iter().map(|peer| peer.id).collect();
        let guard = Arc::new(ClockGuard::new(clock.clone(), own, nodes));
        let transport: Arc<dyn Transport> = Arc::new(TcpTransport::dial_only(
            &config,
            &configured,
            own,
            guard.clone(),
            service.clone(),
        ));
        let router = Arc::new(Router::new(RouterParts {
            own,
            seeds: config.peers.clone(),
            configured: configured.clone(),
            shards: config.shards,
            meta_group: None,
            transport: transport.clone(),
            guard,
            held_version: None,
        }));
        service.metadata.get_or_init(|| router.meta());
        let mut tasks = JoinSet::new();
        let listening = router.clone();
        tasks.spawn(async move { listening.listen().await });
        let is_replaced = Arc::new(AtomicBool::new(false));
        let flag = is_replaced.clone();
        let obstacle = move || flag.load(Ordering::Relaxed).then(|| successor::REPLACED.to_owned());
        let client =
            Client::new(router, clock, &config.secret, &config.cluster, Box::new(obstacle));
        let tasks = Mutex::new(tasks);
        Self {
            inner: Arc::new(Inner { client, transport, config, configured, is_replaced, tasks }),
        }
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

/// Keeps a gateway with the cluster whose metadata it has: its policy and grants mean nothing to
/// another one. Refuses all requests, because gateways accept no peer connections.
#[derive(Default)]
struct GatewayService {
    metadata: OnceLock<watch::Receiver<Arc<Meta>>>,
}

impl Service for GatewayService {
    fn admit(&self, hello: &PeerHello) -> Result<(), String> {
        let known = self.metadata.get().and_then(|it| it.borrow().nodes.get(&hello.node)?.instance);
        match known {
            Some(known) if known != hello.instance => Err(format!(
                "the gateway knows node {} with another data directory; the node was wiped, or \
                 the cluster was replaced",
                hello.node
            )),
            _ => Ok(()),
        }
    }

    fn serve(&self, _: Caller, _: Request, reply: Reply) {
        reply.refuse();
    }

    fn closed(&self, _: Caller) {}
}
