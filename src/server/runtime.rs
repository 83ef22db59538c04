//! Runs nodes and gateways on dedicated threads.

use std::io;
use std::net::TcpListener as StdListener;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cluster::{Client, Node, NodeConfig, Readiness, StartError, SystemClock};
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};

use super::client_gate::ClientGate;
use super::event_streams::EventStreams;
use super::memory::MemoryPlan;
use super::open_files::ConnectionLimits;
use super::{ServerError, backup, credential_key, public_health, service_checks, systemd};
use crate::admission::{ExecutionSlots, usage};
use crate::advice::ledger::Ledger;
use crate::audit;
use crate::config::{GatewaySettings, RuntimeSettings};
use crate::gateway::{self, Gateway, Upstreams};
use crate::net::listener;
use crate::net::listener::{GLOBAL_QUEUE_INTERVAL, PinnedThreads, Port, Routes};
use crate::net::shutdown::{self, Stop, Stopper};
use crate::net::tls::ServerFiles;
use crate::policy::{LastPolicy, ReloadableRouter, drain, watch_policy};
use crate::recovery::{next, quarantine, reconciler};
use crate::request::details;
use crate::schemes::ClusterPolicy;
use crate::stats::request_log::{self, Listener};
use crate::store::Store;
use crate::store::encryption::Encryption;
use crate::{api, telemetry};

/// The API's drain timeout. With leadership transfer, shutdown normally takes under ten seconds.
pub(super) const DRAIN: Duration = Duration::from_secs(6);

/// How long connections wait for the first policy, if their clients have no other gateway.
pub(crate) const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// The length of a listener's accept queue, where clients wait while it is at its connection limit.
const ACCEPT_QUEUE: u32 = 4096;

/// The version of the policy that a listener serves.
pub(crate) type PolicyVersion = watch::Receiver<u64>;

/// The policy that the API serves, once it has one.
pub(crate) type LoadedPolicy = watch::Receiver<Option<Arc<ClusterPolicy>>>;

/// A node and its control thread. Its shards run on engine threads, its API on HTTP threads.
pub(crate) struct HostedNode {
    client: Client,
    pub(crate) api_policy: PolicyVersion,
    stopper: Stopper,
    thread: JoinHandle<()>,
    ended: oneshot::Receiver<NodeExit>,
}

/// The reason a node stopped.
pub(crate) struct NodeExit {
    pub(super) failure: ServerError,
    /// Whether in-flight requests can finish. Peers still serve a removed node like a gateway.
    pub(super) can_finish: bool,
}

/// A node's configuration and listeners, which are bound before anything is written.
pub(crate) struct NodePlan {
    pub(crate) config: NodeConfig,
    pub(crate) peers: StdListener,
    pub(crate) api: BoundPort,
}

/// A bound listener and its TLS settings.
pub(crate) struct BoundPort {
    pub(crate) listener: StdListener,
    pub(crate) tls: Option<ServerFiles>,
}

impl From<StdListener> for BoundPort {
    fn from(listener: StdListener) -> Self {
        Self { listener, tls: None }
    }
}

/// State shared by the nodes, APIs and gateway of a process.
#[derive(Clone)]
pub(crate) struct ProcessContext {
    /// The base directory for paths in the policy.
    pub(crate) folder: PathBuf,
    pub(crate) metrics: PrometheusHandle,
    /// Stops the listeners.
    pub(crate) edge: Stop,
    pub(crate) memory: MemoryPlan,
    pub(crate) limits: ConnectionLimits,
    pub(crate) runtime: Arc<RuntimeSettings>,
    pub(crate) encryption: Encryption,
    /// Whether the process's gateway has loaded a policy; `None` if it runs no gateway.
    pub(crate) gateway_serves: Option<watch::Sender<bool>>,
    /// `None` in a node, whose data directory has the policy.
    pub(crate) last_policy: Option<LastPolicy>,
    pub(crate) client_gate: ClientGate,
}

impl ProcessContext {
    /// The backend through which this process's edge reaches the cluster.
    pub(crate) fn backend(&self, client: Client) -> Store {
        Store::Cluster(client, self.encryption.clone())
    }
}

/// A node whose thread runs, but which may still be recovering.
struct StartingNode {
    started: mpsc::Receiver<Result<(Client, PolicyVersion), ServerError>>,
    stopper: Stopper,
    thread: JoinHandle<()>,
    ended: oneshot::Receiver<NodeExit>,
}

/// Starts nodes concurrently, and stops them all if one fails. After recovery, each serves its API
/// on the current runtime.
pub(crate) fn start_nodes(
    plans: Vec<NodePlan>,
    shared: &ProcessContext,
) -> Result<Vec<HostedNode>, ServerError> {
    let mut starting = Vec::with_capacity(plans.len());
    for plan in plans {
        starting.push(StartingNode::launch(plan, shared.clone())?);
    }
    let mut nodes = Vec::with_capacity(starting.len());
    let mut failure = None;
    for started in starting.into_iter().map(StartingNode::wait) {
        match started {
            Ok(node) => nodes.push(node),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    match failure {
        None => Ok(nodes),
        Some(failure) => {
            stop_nodes(nodes);
            Err(failure)
        }
    }
}

impl StartingNode {
    fn launch(plan: NodePlan, shared: ProcessContext) -> Result<Self, ServerError> {
        let (stopper, stop) = shutdown::channel();
        let (started_sender, started) = mpsc::sync_channel(1);
        let (ended_sender, ended) = oneshot::channel();
        let name = format!("node-{}", plan.config.id);
        let cluster = plan.config.cluster.clone();
        let (api, http) = (port(plan.api, shared.limits.api)?, Handle::current());
        let life = async move {
            let clock = Arc::new(SystemClock);
            match Node::start(plan.config, plan.peers, clock).await {
                Ok(node) => {
                    shared.client_gate.report_to(node.client());
                    let (router, version, policy) = reloading_api(node.client().clone(), &shared);
                    // `StartingNode::wait` receives this.
                    let _ = started_sender.send(Ok((node.client().clone(), version)));
                    let client = node.client().clone();
                    backup::start(client, cluster.clone(), &shared.runtime, stop.clone());
                    if let Some(settings) = shared.runtime.webhook.clone() {
                        let client = node.client().clone();
                        tokio::spawn(super::webhook::run(client, cluster, settings, policy));
                    }
                    run_node(node, api, router, http, shared, stop, ended_sender).await;
                }
                Err(failure) => {
                    let _ = started_sender.send(Err(failure.into()));
                }
            }
        };
        let runtime = Builder::new_current_thread().enable_all().build().map_err(runtime_failed)?;
        let thread = thread::Builder::new()
            .name(name)
            .spawn(move || runtime.block_on(life))
            .map_err(|error| ServerError::Message(format!("cannot start a thread: {error}")))?;
        Ok(Self { started, stopper, thread, ended })
    }

    fn wait(self) -> Result<HostedNode, ServerError> {
        let Self { started, stopper, thread, ended } = self;
        let defect = || ServerError::Message("the node panicked during startup".to_owned());
        let (client, api_policy) = started.recv().map_err(|_| defect())??;
        Ok(HostedNode { client, api_policy, stopper, thread, ended })
    }
}

impl HostedNode {
    /// The node's cluster client.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Waits until the API serves policy `version` or a later one, or the node stops.
    pub(crate) async fn policy_loaded(&self, version: u64) {
        drop(self.api_policy.clone().wait_for(|loaded| *loaded >= version).await);
    }

    /// Resolves with the reason when the node fails or is removed.
    pub(super) async fn failed(&mut self) -> NodeExit {
        (&mut self.ended).await.unwrap_or_else(|_closed| NodeExit {
            failure: ServerError::Message("the node's thread panicked".into()),
            can_finish: false,
        })
    }
}

/// A running gateway.
pub(crate) struct HostedGateway {
    pub(crate) policy: LoadedPolicy,
    pub(crate) version: PolicyVersion,
    /// The gateway for the latest policy, or `None` until one is loaded.
    pub(super) gateway: watch::Receiver<gateway::background::Active>,
    pub(super) client: Client,
    pub(super) served: tokio::task::JoinHandle<bool>,
    pub(super) finish_within: Duration,
    /// A second handle of the listening socket, which keeps the port open.
    pub(super) socket: StdListener,
    pub(super) event_streams: EventStreams,
}

/// Whether this process is a node, and its cluster has no other.
pub(super) fn is_only_node(client: &Client) -> bool {
    let own = client.status().id;
    own.is_some_and(|own| client.meta().borrow().nodes.keys().eq([&own]))
}

impl HostedGateway {
    /// Serves a gateway on the current runtime until `edge` stops, reloading on policy changes.
    pub(crate) fn start(
        client: Client,
        listener: BoundPort,
        settings: GatewaySettings,
        context: &ProcessContext,
    ) -> Result<Self, ServerError> {
        let ProcessContext { folder, memory, limits, edge, gateway_serves, .. } = context.clone();
        let settings = settings.fitted_to(memory.largest_body);
        if let Ok(address) = listener.listener.local_addr() {
            details::name_gateway(address, client.status().id.map(|id| id.0), &settings.region);
        }
        let socket = listener.listener.try_clone();
        let socket =
            socket.map_err(|error| ServerError::Message(format!("cannot listen: {error}")))?;
        let threads = PinnedThreads::start(limits.pinned_threads).map_err(runtime_failed)?;
        let listener =
            port(listener, limits.clients)?.proxy(settings.client_timeouts).pin_to(threads);
        let backend = context.backend(client.clone());
        let reloadable = ReloadableRouter::new(gateway::without_policy(&backend));
        let clock = backend.boot_clock();
        let upstreams =
            Arc::new(Upstreams::new(&settings, limits.upstream, limits.websockets(), clock));
        let checked = Arc::clone(&upstreams);
        let slots = Arc::new(ExecutionSlots::new(limits.executions(&memory)));
        let published = Arc::clone(&slots);
        usage::publish(move || vec![published.usage()]);
        memory.bodies.publish_queues(&client);
        let (finish_within, store) = (settings.finish_within, backend.clone());
        let first = move |policy: Arc<ClusterPolicy>| -> Gateway {
            let tenants = policy.authenticator();
            Gateway::new(
                store.clone(),
                policy,
                tenants,
                settings.clone(),
                memory.bodies.clone(),
                Arc::clone(&slots),
                Arc::clone(&upstreams),
            )
        };
        if let Some(last) = context.last_policy.clone() {
            if let Some(policy) = last.load(&folder) {
                reloadable.put(first(Arc::new(policy)).router_for_reads(), 0);
            }
            tokio::spawn(last.keep(backend.meta()));
        }
        let version = reloadable.version();
        let gate = context.client_gate.clone();
        let router = gate.guard_gateway(reloadable.routes(backend.meta()), &backend);
        let router = request_log::wrap(router, Listener::Gateway, backend.clone());
        let event_streams = EventStreams::default();
        let router = event_streams.wrap(router);
        let (loaded, mut active) = watch::channel(None);
        let has_policy = client.meta().borrow().policy.is_some();
        let wait = if has_policy && is_only_node(&client) {
            STARTUP_WAIT
        } else {
            context.runtime.startup_wait
        };
        let router = public_health::wrap(router, backend.clone(), active.clone(), gate.clone());
        let takes_traffic = {
            let backend = backend.clone();
            let active = active.clone();
            let gate = gate.clone();
            move || gate.is_open() && public_health::takes_traffic(&backend, &active)
        };
        tokio::spawn(service_checks::run(client.clone(), checked, takes_traffic, edge.clone()));
        let policy = active.clone();
        let (sender, gateway) = watch::channel(None);
        tokio::spawn(gateway::background::run(gateway.clone(), edge.clone()));
        let served = tokio::spawn(async move {
            let can_serve = async {
                drop(active.wait_for(Option::is_some).await);
                gate.opened().await;
            };
            // After the wait, requests are refused instead.
            let _ = tokio::time::timeout(wait, can_serve).await;
            listener::serve_routes(listener, router, edge, finish_within).await
        });
        tokio::spawn(watch_policy(backend.clone(), folder, move |policy, version| {
            let next = match &*sender.borrow() {
                Some((present, _)) => {
                    Gateway::under(present, Arc::clone(&policy), policy.authenticator())
                }
                None => first(Arc::clone(&policy)),
            };
            reloadable.put(next.router(), version);
            sender.send_replace(Some((next, version)));
            loaded.send_replace(Some(policy));
            if let Some(serves) = &gateway_serves {
                serves.send_replace(true);
            }
        }));
        Ok(Self { gateway, policy, version, client, served, finish_within, socket, event_streams })
    }

    /// Waits until the first policy is loaded, or the backend stops.
    pub(crate) async fn policy_loaded(&self) {
        drop(self.gateway.clone().wait_for(Option::is_some).await);
    }
}

/// Serves the API on the current runtime until `edge` stops. The task returns whether all requests
/// finished.
pub(crate) fn serve_api(
    listener: BoundPort,
    client: Client,
    context: &ProcessContext,
) -> Result<tokio::task::JoinHandle<bool>, ServerError> {
    let listener = port(listener, context.limits.api)?;
    let (router, ..) = reloading_api(client, context);
    tokio::spawn(telemetry::upkeep(context.metrics.clone()));
    Ok(tokio::spawn(listener::serve_routes(listener, router, context.edge.clone(), DRAIN)))
}

/// Starts the reconciler and returns the API router. Both reload on policy changes.
fn reloading_api(
    client: Client,
    context: &ProcessContext,
) -> (Routes, PolicyVersion, LoadedPolicy) {
    let ProcessContext { folder, metrics, memory, gateway_serves, .. } = context.clone();
    let memory = memory.bodies;
    memory.publish_queues(&client);
    crate::stats::start(&client, &metrics, || Ledger::local().to_values());
    let backend = context.backend(client.clone());
    let (loaded, policy) = watch::channel(None);
    tokio::spawn(credential_key::maintain(backend.clone(), policy.clone(), context.edge.clone()));
    let (audit_retention, retention) = watch::channel(None);
    tokio::spawn(audit::retention::run(client.clone(), retention));
    tokio::spawn(quarantine::upkeep::run(client.clone(), policy.clone(), context.edge.clone()));
    tokio::spawn(next::monitor::run(client.clone(), policy.clone(), context.edge.clone()));
    tokio::spawn(report_status(backend.clone(), policy.clone(), context.clone()));
    tokio::spawn(compare_traffic(client, policy.clone(), context.clone()));
    let reloadable = ReloadableRouter::new(api::without_policy(backend.clone(), metrics.clone()));
    crate::problem::register_metrics();
    let router = context.client_gate.guard_api(reloadable.routes(backend.meta()));
    let router = request_log::wrap(router, Listener::Api, backend.clone());
    let reconciler =
        reconciler::spawn(backend.clone(), &context.runtime.reconciler, context.edge.clone());
    let mut process = api::ProcessState::new(&context.runtime);
    let version = reloadable.version();
    let reload = watch_policy(backend.clone(), folder, move |policy, version| {
        reconciler.configure(&policy);
        audit_retention.send_replace(Some((version, policy.audit_retention)));
        loaded.send_replace(Some(Arc::clone(&policy)));
        let (backend, metrics, memory) = (backend.clone(), metrics.clone(), memory.clone());
        reloadable.put(api::router(&mut process, backend, policy, metrics, memory), version);
    });
    tokio::spawn(async move {
        // The API reports the process as ready, which must include its gateway.
        if let Some(serves) = gateway_serves {
            drop(serves.subscribe().wait_for(|serves| *serves).await);
        }
        reload.await;
    });
    (router, version, policy)
}

/// Gives systemd the answer of `/readyz` as the status line.
async fn report_status(backend: Store, policy: LoadedPolicy, context: ProcessContext) {
    let ProcessContext { client_gate, edge, .. } = context;
    let readiness = move || {
        if let Some(reason) = client_gate.reason() {
            return Readiness::NotReady(reason);
        }
        let policy = policy.borrow().clone();
        match policy {
            Some(it) => api::health::policy_fault(&backend.under_policy(&it), &it)
                .map_or_else(|| backend.readiness(), Readiness::NotReady),
            None => match backend.readiness() {
                Readiness::Ready => Readiness::NotReady("the policy is still loading".to_owned()),
                unready @ Readiness::NotReady(_) => unready,
            },
        }
    };
    systemd::report_status(readiness, edge).await;
}

/// Compares this process with the others, for `/readyz/traffic`, until it starts to shut down.
async fn compare_traffic(client: Client, policy: LoadedPolicy, mut context: ProcessContext) {
    let backend = context.backend(client.clone());
    let has_fault = || {
        let policy = policy.borrow().clone();
        !context.client_gate.is_open()
            || policy.is_none_or(|it| {
                api::health::policy_fault(&backend.under_policy(&it), &it).is_some()
            })
    };
    tokio::select! {
        _ = client.compare_traffic(context.gateway_serves.is_some(), has_fault) => {}
        () = context.edge.requested() => {}
    }
}

/// Stops nodes concurrently so that their timeouts overlap.
pub(crate) fn stop_nodes(nodes: Vec<HostedNode>) {
    for node in &nodes {
        node.stopper.stop();
    }
    for node in nodes {
        if node.thread.join().is_err() {
            tracing::error!("a node's thread panicked during shutdown");
        }
    }
}

/// Serves a node's API until the node stops or fails.
async fn run_node(
    node: Node,
    api: Port,
    router: Routes,
    http: Handle,
    shared: ProcessContext,
    mut stop: Stop,
    ended: oneshot::Sender<NodeExit>,
) {
    let ProcessContext { metrics, edge, folder, .. } = shared;
    let upkeep = tokio::spawn(telemetry::upkeep(metrics));
    let namings = tokio::spawn(drain::run(node.client().clone(), folder));
    let mut serve = http.spawn(listener::serve_routes(api, router, edge.clone(), DRAIN));
    let (draining, mut drain) = (node.clone(), edge.clone());
    tokio::spawn(async move {
        drain.requested().await;
        draining.announce_shutdown();
    });
    tokio::select! {
        () = stop.requested() => {
            // The API is not draining if the stop is due to another node that failed to start.
            if edge.is_requested() && (&mut serve).await.is_ok_and(|finished| !finished) {
                tracing::warn!("shutdown aborted some API requests");
            }
            node.stop().await;
        }
        error = node.failed() => {
            let can_finish = matches!(*error, StartError::Removed { .. });
            let failure = ServerError::Message(error.to_string());
            let _ = ended.send(NodeExit { failure, can_finish });
            if can_finish {
                stop.requested().await;
                node.stop().await;
            }
        }
    }
    serve.abort();
    upkeep.abort();
    namings.abort();
}

/// Builds the shared runtime, for everything outside the nodes and the [`PinnedThreads`].
pub(crate) fn http_runtime(threads: usize) -> Result<Runtime, ServerError> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
        .thread_name("http")
        .enable_all()
        .build()
        .map_err(runtime_failed)
}

/// Registers a listener with the current runtime.
pub(super) fn port(bound: BoundPort, connections: usize) -> Result<Port, ServerError> {
    let cannot =
        |error: &dyn std::fmt::Display| ServerError::Message(format!("cannot listen: {error}"));
    bound.listener.set_nonblocking(true).map_err(|error| cannot(&error))?;
    // Listening again replaces the standard library's queue length of 128.
    let socket = TcpSocket::from_std_stream(OwnedFd::from(bound.listener).into());
    let listener = socket.listen(ACCEPT_QUEUE).map_err(|error| cannot(&error))?;
    let port = match bound.tls {
        None => listener.into(),
        Some(files) => Port::with_tls(listener, files).map_err(|error| cannot(&error))?,
    };
    Ok(port.limit_connections(connections))
}

fn runtime_failed(error: io::Error) -> ServerError {
    ServerError::Message(format!("cannot start a runtime: {error}"))
}
