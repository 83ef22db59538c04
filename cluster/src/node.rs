//! A node: opens its data directory, runs its replicas, and decides which peers they may talk to.
//!
//! Suppose that nodes 1 and 2 of three commit a claim, and node 2 then restarts on an empty volume.
//! The obvious way to start is to open whatever the directory has and join the Raft groups, because
//! Raft brings a lagging replica up to date. But Raft counts on node 2 to remember that claim. With
//! node 3, it would form a majority that grants the same key again.
//!
//! A node ID and the cluster secret are therefore not enough to take part. Each data directory has
//! a random *instance* ID, which the cluster records, and the handshake refuses a member that comes
//! with another one. An older copy of the right directory has the right ID, so peers also check
//! each other's progress before they exchange Raft requests; `raft::integrity` explains how.
//!
//! # Starting and stopping
//!
//! A starting node opens its directory, its log and its record store. It then starts the transport,
//! its replica of the meta group, the [`Router`] and its shards. Peers can connect before the
//! shards have recovered, so [`NodeService`] refuses to serve them until then. [`Node::start`] does
//! not wait for a majority, which may need this very node. [`Client::readiness`] says when the
//! cluster can serve.
//!
//! [`Node::stop`] first hands the node's leaderships over, while its replicas and its transport
//! still run, so that clients need not wait for an election. It closes the log last.
//!
//! # Background work
//!
//! After the start, `background` runs the tasks that keep the node in line with the cluster's
//! metadata and within its limits. These modules do most of that work:
//!
//! - `bootstrap`, `formation` and `joining` form a cluster, or enter one.
//! - `replicas`, `membership` and `shard_sets` put replicas where the metadata places them, and
//!   `balance` moves their leaders.
//! - `witness` and `examination` check for rollbacks and cloned disks. `rebuild` decides when a
//!   damaged replica may be emptied.
//! - `checkpoints`, `log_memory`, `reclaim` and `wipe` limit or remove what the node stores.
//! - `liveness`, `feature_activation` and `rename_recovery` act only while this node leads the meta
//!   group.

mod background;
mod balance;
mod bootstrap;
mod checkpoints;
mod examination;
mod feature_activation;
mod first_hold;
mod formation;
mod joining;
mod known_peers;
mod liveness;
mod log_memory;
mod membership;
pub(crate) mod prepare;
mod rebuild;
mod reclaim;
mod relocation;
mod rename_recovery;
mod replicas;
mod resources;
mod saved_time;
mod shard_engines;
mod shard_sets;
mod storage_usage;
mod wipe;
mod witness;

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::bootstrap::Bootstrapper;
pub use self::known_peers::remembered_peers;
pub(crate) use self::resources::Resources;
use self::resources::{ReplicaFactory, Stores};
#[cfg(feature = "testing")]
pub(crate) use self::saved_time::SavedTime;
use self::shard_engines::ShardEngines;
use crate::client::{Client, ReadinessCheck};
use crate::clock::{Clock, ClockGuard};
use crate::config::{NodeConfig, addresses_of};
use crate::control::status::Predecessor;
use crate::error::StartError;
use crate::raft::{BulkWindows, Checkpoints, Integrity, Replica};
use crate::router::{Eligibility, Router, relay};
use crate::runtime::engine::EngineThreads;
use crate::runtime::random;
use crate::runtime::task;
use crate::shard::{Admission, Proposals, Quotas};
use crate::storage::disk::{Disk, OsDisk};
use crate::storage::identity::Directory;
use crate::storage::permissions;
use crate::storage::records::Records;
use crate::storage::space::DiskWatch;
use crate::storage::wal::{Wal, WalOptions};
use crate::transport::rpc::Opcode;
use crate::transport::{Caller, PeerHello, Reply, Request, Service, TcpTransport, Transport};
use crate::types::{NodeId, ShardId};

/// A running node. Clones share it.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    /// Dropped first, so that its tasks release the stores before the directory is unlocked.
    _threads: EngineThreads,
    config: NodeConfig,
    guard: Arc<ClockGuard>,
    bootstrapper: Arc<Bootstrapper>,
    router: Arc<Router>,
    /// This node's replica of the meta group.
    meta_group: Replica,
    transport: Arc<dyn Transport>,
    /// Starts the replicas that this node is given later.
    starter: ReplicaFactory,
    quotas: Arc<Quotas>,
    files: Arc<dyn Disk>,
    wal: Arc<Wal>,
    records: Records,
    disk: Arc<DiskWatch>,
    failure: watch::Sender<Option<Arc<StartError>>>,
    client: Client,
    stopping: AtomicBool,
    /// The tasks hold this struct, so only [`Node::stop`] breaks the cycle.
    tasks: Mutex<JoinSet<()>>,
}

impl Node {
    /// Opens the data directory, recovers, and starts to take part in the cluster. `peers` is the
    /// bound listener for the other nodes. Returns once this node's own state is recovered; see
    /// [`Client::readiness`] for the cluster's.
    ///
    /// Must be called within a tokio runtime, on which the node's tasks will run. Dropping the last
    /// clone of a stopped node joins its engine threads.
    ///
    /// # Errors
    /// See [`StartError`]; nothing was written unless the directory was this node's own.
    pub async fn start(
        config: NodeConfig,
        peers: TcpListener,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, StartError> {
        let threads = config.engine_threads.map(EngineThreads::start).transpose();
        let threads = threads
            .map_err(|error| StartError::Engine(format!("cannot start a thread: {error}")))?
            .unwrap_or_default();
        let addresses = addresses_of(&config.peers, &config.addresses);
        let instance = random::draw();
        let directory =
            Directory::open(&config.data_dir, &config.cluster, config.id, config.shards, instance)?;
        permissions::restrict(&config.data_dir);
        let options = WalOptions::new(config.data_dir.join("wal"), directory.may_create_log());
        let wal = Wal::open(Arc::new(OsDisk), options)?;
        let records =
            Records::open_for_node(&config.data_dir.join("records"), config.block_cache_bytes)?;
        records.set_tracks_changes(config.tracks_changes);
        let (checkpoints, files, engines) =
            (Checkpoints::default(), Arc::new(OsDisk), threads.engines());
        let resources = Resources { directory, files, wal, records, clock, checkpoints, threads };
        Self::start_on(resources, config, |config, instance, guard, service| {
            let transport =
                TcpTransport::start(config, &addresses, instance, peers, guard, service, engines);
            Ok(Arc::new(
                transport.map_err(|error| StartError::Config(format!("peer listener: {error}")))?,
            ))
        })
        .await
    }

    /// Starts a node with `resources` and the transport that `connect` creates.
    pub(crate) async fn start_on(
        resources: Resources,
        config: NodeConfig,
        connect: impl FnOnce(
            &NodeConfig,
            [u8; 16],
            Arc<ClockGuard>,
            Arc<dyn Service>,
        ) -> Result<Arc<dyn Transport>, StartError>,
    ) -> Result<Self, StartError> {
        let (config, announced) = resources.resolve_shard_count(config)?;
        let Resources { directory, files, wal, records, clock, checkpoints, threads } = resources;
        let (integrity, wal) = (Integrity::load(&wal)?, Arc::new(wal));
        let guard = saved_time::resumed_guard(&*files, &config, clock.clone());
        let bootstrapper = Bootstrapper::new(config.id, &config.peers, directory);
        let service = NodeService::new(&bootstrapper, &integrity, config.checks_backup);
        let transport =
            connect(&announced, bootstrapper.instance(), guard.clone(), service.clone())?;
        let starter = ReplicaFactory {
            node: config.id,
            stores: Stores::new(wal.clone(), records.clone(), checkpoints),
            transport: transport.clone(),
            windows: BulkWindows::new(guard.clone()),
            guard: guard.clone(),
            disk: Arc::default(),
            integrity,
            admission: Admission::new(),
            proposals: Proposals::default(),
            engines: ShardEngines::new(&threads.engines()),
        };
        let meta_group = starter.meta_group().await?;
        let addresses = addresses_of(&config.peers, &config.addresses);
        let router = Arc::new(starter.router(&config, addresses, &meta_group));
        if config.checks_backup {
            router.first_look.expect();
        }
        let quotas = starter.begin(&router, bootstrapper.is_first_member(config.id)).await?;
        let failure = watch::Sender::new(None);
        let obstacle = obstacle(config.id, &service, router.clone(), failure.subscribe());
        let client = Client::new(router.clone(), clock, &config.secret, &config.cluster, obstacle);
        if config.checks_backup && config.advertised.is_some() {
            // Unlike a list of peers, this node's settings do not show whether it had any.
            client.control().status.set_predecessor(Predecessor::Suspected);
        }
        service.client.get_or_init(|| client.clone());
        let inner = Inner {
            config,
            guard,
            bootstrapper,
            router,
            meta_group,
            transport,
            disk: starter.disk.clone(),
            starter,
            quotas,
            files,
            wal,
            records,
            failure,
            client,
            stopping: AtomicBool::new(false),
            tasks: Mutex::default(),
            _threads: threads,
        };
        Ok(background::start(inner))
    }

    /// The node's client. It keeps the data directory open.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Announces that this node is about to stop, so that [`Client::quorum_risks`] no longer counts
    /// on it. The node keeps serving until [`Node::stop`].
    pub fn announce_shutdown(&self) {
        self.inner.client.health().monitor.announce_shutdown();
    }

    /// Resolves on a fatal error, such as a failed disk, a lost log or removal from the cluster.
    pub async fn failed(&self) -> Arc<StartError> {
        let mut failure = self.inner.failure.subscribe();
        loop {
            if let Some(error) = failure.borrow_and_update().clone() {
                return error;
            }
            if failure.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Transfers leadership, stops the replicas and closes the files, within a few seconds. The
    /// data directory is unlocked once all clones of the node and its client are dropped.
    pub async fn stop(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
        background::transfer_leadership(&self.inner).await;
        self.inner.router.stop_relaying().await;
        witness::finish(&self.inner).await;
        let mut tasks = std::mem::take(&mut *self.inner.tasks.lock().expect("no holder panics"));
        tasks.shutdown().await;
        for replica in self.inner.replicas() {
            replica.stop().await;
        }
        self.inner.transport.stop().await;
        let wal = self.inner.wal.clone();
        if task::blocking(move || wal.close()).await.is_err() {
            tracing::error!("log was not closed cleanly");
        }
    }
}

impl Inner {
    fn fail(&self, error: StartError) {
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            if first {
                tracing::error!(%error, "node failed");
                *failure = Some(Arc::new(error));
            }
            first
        });
    }

    /// Whether this node can lead shards now.
    fn eligibility(&self) -> Eligibility {
        let stops = self.stopping.load(Ordering::Relaxed) || self.failure.borrow().is_some();
        let sidelined = self.router.alarm().is_some();
        let stalled = self.client.health().monitor.is_storage_stalled();
        match (stops || sidelined || stalled || !self.guard.trusted(), self.disk.is_low()) {
            (true, _) => Eligibility::Unfit,
            (false, true) => Eligibility::DiskFull,
            (false, false) => Eligibility::Fit,
        }
    }

    /// The nodes that can lead shards now, in order.
    fn fit_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.router.fit_peers();
        nodes.extend(self.router.is_fit().then_some(self.config.id));
        nodes.sort_unstable();
        nodes
    }

    /// The local replicas, including the meta group's.
    fn replicas(&self) -> Vec<Replica> {
        let shards = self.router.shards();
        let shards = shards.iter().map(|(_, shard)| shard.replica().clone());
        shards.chain([self.meta_group.clone()]).collect()
    }
}

/// Builds the node's local readiness check.
fn obstacle(
    node: NodeId,
    service: &NodeService,
    router: Arc<Router>,
    failure: watch::Receiver<Option<Arc<StartError>>>,
) -> ReadinessCheck {
    let (bootstrapper, integrity) = (service.bootstrapper.clone(), service.integrity.clone());
    Box::new(move || {
        if let Some(error) = failure.borrow().as_ref() {
            return Some(error.to_string());
        }
        if !bootstrapper.belongs() {
            return Some(format!("node {node} is waiting to be added to the cluster"));
        }
        let waits = "the cluster is not formed yet: an initial member is missing";
        if !bootstrapper.is_formed() {
            return Some(waits.to_owned());
        }
        witness::obstacle(&integrity, &router)
    })
}

/// Dispatches peer requests. Refuses them until the shards are recovered.
struct NodeService {
    integrity: Arc<Integrity>,
    bootstrapper: Arc<Bootstrapper>,
    checks_backup: bool,
    client: OnceLock<Client>,
}

impl NodeService {
    fn new(
        bootstrapper: &Arc<Bootstrapper>,
        integrity: &Arc<Integrity>,
        checks: bool,
    ) -> Arc<Self> {
        let (bootstrapper, integrity) = (bootstrapper.clone(), integrity.clone());
        Arc::new(Self { integrity, bootstrapper, checks_backup: checks, client: OnceLock::new() })
    }

    fn router(&self) -> Option<Arc<Router>> {
        self.client.get().map(|client| client.router().clone())
    }

    /// Whether `node` may send a members-only request. Joining nodes may request the bootstrap
    /// status, and do not know the members that introduce themselves.
    fn serves(&self, router: &Router, node: NodeId, opcode: Opcode) -> bool {
        if matches!(opcode, Opcode::BootstrapStatus | Opcode::Introduce) && !node.is_gateway() {
            return true;
        }
        let is_member = router.is_member(node);
        self.bootstrapper.belongs()
            && is_member.unwrap_or_else(|| self.bootstrapper.is_first_member(node))
    }

    fn respond(reply: Reply, body: Option<Bytes>) {
        match body {
            Some(body) => reply.send(body),
            None => reply.refuse(),
        }
    }
}

impl NodeService {
    /// Serves an admitted request.
    fn dispatch(
        &self,
        client: &Client,
        from: Caller,
        opcode: Opcode,
        shard: ShardId,
        body: bytes::Bytes,
        reply: Reply,
    ) {
        let (router, control) = (client.router().clone(), client.control());
        match opcode {
            Opcode::Health => client.health().serve(reply),
            Opcode::Traffic => client.health().traffic.serve(from.node, &body, reply),
            Opcode::Services => client.health().services.serve(from.node, &body, reply),
            Opcode::ClusterTime => router.serve_time(reply),
            Opcode::AcceptClockStep => router.serve_accept_clock_step(reply),
            Opcode::Submit => router.serve_submit(shard, &body, reply),
            Opcode::SubmitWithTicket => router.serve_ticket(shard, from.node, body, reply),
            Opcode::Renew => router.serve_renewal(shard, &body, reply),
            Opcode::Restore => router.serve_restore(shard, &body, reply),
            Opcode::Relay => match relay::unwrap(body) {
                Some((opcode, body)) if router.leader(shard) == Some(router.own()) => {
                    self.dispatch(client, from, opcode, shard, body, reply);
                }
                Some((opcode, body)) => router.serve_relay(shard, opcode, body, reply),
                None => reply.refuse(),
            },
            Opcode::Read => router.serve_read(shard, &body, reply),
            Opcode::ListIndeterminate => router.serve_list(shard, &body, reply),
            Opcode::IndeterminateQueue => client.health().queue.serve(reply),
            Opcode::FollowerRead => router.serve_follower_read(&body, reply),
            Opcode::Confirm => {
                router.features.observe(from);
                router.serve_confirm(reply);
            }
            Opcode::Features => reply.send(router.features.report(from)),
            Opcode::GetPolicyChunk => router.serve_policy_chunk(&body, reply),
            Opcode::TransferLeader => router.serve_transfer(shard, &body, reply),
            Opcode::BootstrapStatus => Self::respond(reply, Some(self.bootstrapper.serve_status())),
            Opcode::Bootstrap => {
                Self::respond(reply, self.bootstrapper.serve_form(from.node, &body))
            }
            Opcode::Introduce => router.serve_introduction(&body, reply),
            Opcode::Advertise => router.serve_advertisement(from.node, &body, reply),
            Opcode::GetMetadata => router.serve_meta(&body, reply),
            Opcode::ChangeMetadata => control.metadata.clone().serve_change(&body, reply),
            Opcode::RenameHeartbeat => control.metadata.serve_drive(reply),
            Opcode::LookUpName => router.serve_name_lookup(shard, &body, reply),
            Opcode::Census => control.census.clone().serve(shard, &body, reply),
            Opcode::Query => control.queries.clone().serve(shard, &body, reply),
            Opcode::ShardCommand => router.serve_shard_command(shard, &body, reply),
            Opcode::BackupPage => control.backup.clone().serve_page(shard, &body, reply),
            Opcode::ClusterId => control.backup.serve_cluster_id(reply),
            Opcode::FormerPeer => reply.send(client.report_former_peer()),
            Opcode::PublishStats => control.stats.serve_publish(&body, reply),
            Opcode::GetStats => control.stats.serve_history(&body, reply),
            Opcode::Wiped => control.wipes.serve(reply),
            Opcode::Storage => router.serve_storage(reply),
            Opcode::AwaitsHolder => router.serve_awaits_holder(shard, &body, reply),
            Opcode::Usage => router.serve_usage(&body, reply),
            _ => match router.inbound(shard) {
                Some(inbound) => inbound.serve(from, opcode, body, reply),
                None => reply.refuse(),
            },
        }
    }
}

impl Service for NodeService {
    fn admit(&self, hello: &PeerHello) -> Result<(), String> {
        if let Some(router) = self.router() {
            router.features.admit(hello.version)?;
        }
        let metadata = self.router().map(|router| router.meta().borrow().clone());
        let Some(metadata) = metadata.filter(|metadata| metadata.version > 0) else {
            return self.bootstrapper.admit(hello);
        };
        let known = metadata.nodes.get(&hello.node).and_then(|member| member.instance);
        match known {
            Some(known) if known != hello.instance => {
                Err(StartError::Forgetful { node: hello.node.0 }.to_string())
            }
            // Also admits gateways, joining nodes, and removed nodes so that they learn of it.
            _ => Ok(()),
        }
    }

    fn is_outdated(&self, hello: &PeerHello) -> bool {
        let Some(router) = self.router() else { return false };
        let instance = router.metadata().nodes.get(&hello.node).and_then(|member| member.instance);
        instance == Some(hello.instance) && router.features.admit(hello.version).is_err()
    }

    fn serve(&self, from: Caller, request: Request, reply: Reply) {
        if request.kind == u8::from(Opcode::Witness) {
            // Never refused, and served to nodes that rolled-back metadata does not list.
            if let Some(router) = self.router().filter(|_| self.bootstrapper.is_formed()) {
                witness::serve(self.integrity.clone(), router, from, request.body, reply);
            }
            return;
        }
        if from.suspect.is_some() {
            return reply.refuse();
        }
        if request.kind == u8::from(Opcode::ChecksBackup) {
            // Never refused, because a founder of the previous release takes that for a no.
            return reply.send(first_hold::response(self.checks_backup));
        }
        let Some(client) = self.client.get() else { return reply.refuse() };
        let router = client.router();
        let Request { kind, shard, body } = request;
        let Some(opcode) = Opcode::from_wire(kind) else {
            tracing::debug!(node = from.node.0, kind, "unknown opcode; request refused");
            return reply.refuse();
        };
        if !opcode.is_open_to_gateways() && !self.serves(router, from.node, opcode) {
            tracing::debug!(node = from.node.0, kind, "request from a non-member refused");
            return reply.refuse();
        }
        // The connection may be older than the feature version.
        if router.features.admit(from.version).is_err() {
            return reply.refuse();
        }
        client.health().monitor.record_request(from.node, opcode, shard);
        self.dispatch(client, from, opcode, shard, body, reply);
    }

    fn closed(&self, from: Caller) {
        let Some(router) = self.router().filter(|_| from.suspect.is_none()) else { return };
        for id in router.groups() {
            if let Some(inbound) = router.inbound(id) {
                inbound.closed(from);
            }
        }
    }
}
