//! The simulated cluster: three initial members and a fourth node that joins later. Each shard has
//! three replicas.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as StdMutex};
use std::time::Duration;

use cluster::clock::SimulatedClock;
use cluster::features::SUPPORTED;
use cluster::meta::PolicyDocument;
use cluster::testing::simulation::{Host, HostTuning, Machine, Network};
use cluster::{Client, Node, NodeConfig, NodeId, Peer, Readiness, Secret, ShardId};
use futures_util::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::history::{History, What};

pub(crate) const NODES: usize = 4;
/// The number of initial members.
pub(crate) const FIRST: usize = 3;
/// The number of replicas per shard.
pub(crate) const REPLICAS: usize = 3;
pub(crate) const SHARDS: u16 = 2;

/// The polling interval for terms and leaders.
const WATCH: Duration = Duration::from_millis(20);

/// The cluster. Clones share state.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) history: History,
    pub(crate) network: Network,
    hosts: Arc<Vec<Mutex<Host>>>,
    running: Arc<StdMutex<Vec<Running>>>,
    processes: Arc<AtomicU64>,
    /// The wire version of the first process. An earlier one makes the run a rolling upgrade.
    pub(crate) first_version: u16,
    /// The round trip between two nodes without any fault, in milliseconds, if they are distant.
    round_trip_ms: fn(usize, usize) -> u64,
}

#[derive(Clone, Default)]
struct Running {
    process: Option<(Machine, Client)>,
    /// The last recorded term of each shard, and whether this node led it.
    known: BTreeMap<u16, (u64, bool)>,
    /// Whether an active fault is expected to stop the process.
    may_fail: bool,
}

impl World {
    pub(crate) fn new(history: History, random: &mut StdRng) -> Self {
        Self::of(NODES, history, random)
    }

    /// A cluster of `nodes` nodes, of which the first [`FIRST`] are initial members.
    pub(crate) fn of(nodes: usize, history: History, random: &mut StdRng) -> Self {
        let network = Network::new(random.random());
        let clock = SimulatedClock::new(0);
        let hosts = (0..nodes).map(|node| {
            let error_ms = random.random_range(-200..=200);
            let host = Host::new(
                config(node),
                HostTuning::default(),
                network.clone(),
                clock.beside(error_ms),
                random.random(),
            );
            Mutex::new(host)
        });
        let hosts = Arc::new(hosts.collect());
        let running = Arc::new(StdMutex::new(vec![Running::default(); nodes]));
        let world = Self {
            history,
            network,
            hosts,
            running,
            processes: Arc::default(),
            first_version: SUPPORTED,
            round_trip_ms: |_, _| 0,
        };
        for from in 0..nodes {
            world.usual_ways(from);
        }
        world
    }

    /// The same cluster with these round trips between its nodes.
    pub(crate) fn spread(self, round_trip_ms: fn(usize, usize) -> u64) -> Self {
        let world = Self { round_trip_ms, ..self };
        (0..world.hosts.len()).for_each(|from| world.usual_ways(from));
        world
    }

    /// Resets a node's outgoing links to their fault-free state.
    pub(crate) fn usual_ways(&self, from: usize) {
        for to in (0..self.hosts.len()).filter(|to| *to != from) {
            let distance = Duration::from_millis((self.round_trip_ms)(from, to)) / 2;
            let usual = distance + Duration::from_micros(200)..=distance + Duration::from_millis(3);
            self.network.delay(id(from), id(to), usual);
            self.network.lose(id(from), id(to), 0.0);
            self.network.limit(id(from), id(to), None);
        }
    }

    /// Cuts a node off from all others.
    pub(crate) fn isolate(&self, node: usize) {
        for other in (0..self.hosts.len()).filter(|other| *other != node) {
            self.network.cut(id(node), id(other));
            self.network.cut(id(other), id(node));
        }
    }

    /// Heals all partitions.
    pub(crate) fn join(&self) {
        for one in 0..self.hosts.len() {
            for other in one + 1..self.hosts.len() {
                self.network.heal(id(one), id(other));
            }
        }
    }

    /// A node's host, which a fault locks for its duration.
    pub(crate) fn host(&self, node: usize) -> &Mutex<Host> {
        &self.hosts[node]
    }

    /// The process of a node, unless it is down.
    pub(crate) fn process(&self, node: usize) -> Option<(Machine, Client)> {
        let process = self.running.lock().unwrap()[node].process.clone();
        process.filter(|(machine, _)| !machine.has_ended())
    }

    /// Whether the process of a node leads a shard.
    pub(crate) fn leads(&self, node: usize) -> bool {
        self.running.lock().unwrap()[node].known.values().any(|(_, leads)| *leads)
    }

    /// Sets whether the node's process is allowed to fail.
    pub(crate) fn may_fail(&self, node: usize, may: bool) {
        self.running.lock().unwrap()[node].may_fail = may;
    }

    /// Starts a process, and records any startup error in the history.
    pub(crate) async fn start(&self, node: usize, host: &mut Host) -> bool {
        let number = self.processes.fetch_add(1, Ordering::Relaxed);
        // The first node is upgraded when it restarts, which activates the feature version.
        let version = if number == 0 { self.first_version } else { SUPPORTED };
        self.network.set_wire_version(id(node), version);
        if let Err(error) = host.start().await {
            let may = self.running.lock().unwrap()[node].may_fail;
            self.failed(node, &error, may);
            return false;
        }
        let Some((machine, process)) = host.node() else { return false };
        let (machine, process, client) =
            (machine.clone(), process.clone(), process.client().clone());
        for status in client.status().shards {
            let promised = host.promises().get(&status.shard).copied().unwrap_or(0);
            let Some(replica) = status.replica else { continue };
            let (shard, term) = (status.shard.0, replica.term);
            self.history.add(What::Term { shard, term, promised, node });
        }
        {
            let mut running = self.running.lock().unwrap();
            running[node].process = Some((machine.clone(), client.clone()));
        }
        self.running.lock().unwrap()[node].known.clear();
        self.terms(node, number, &client);
        let world = self.clone();
        tokio::spawn(watched(world, node, number, machine, process));
        true
    }

    /// Marks a node as down.
    pub(crate) fn down(&self, node: usize) {
        self.running.lock().unwrap()[node].process = None;
    }

    /// Records terms and leaders, and restarts a failed process as a supervisor would.
    async fn watch(&self, node: usize, number: u64, machine: Machine, process: Node) {
        loop {
            tokio::select! {
                biased;
                error = process.failed() => {
                    let may = self.running.lock().unwrap()[node].may_fail;
                    // A node that the test has removed keeps running to finish its requests.
                    let is_removed = matches!(*error, cluster::StartError::Removed { .. });
                    if machine.has_ended() || (may && is_removed) {
                        return;
                    }
                    machine.end();
                    self.failed(node, &error, may);
                    break;
                }
                () = sleep(WATCH) => {
                    if machine.has_ended() {
                        return;
                    }
                    self.terms(node, number, process.client());
                }
            }
        }
        let mut host = self.host(node).lock().await;
        if host.node().is_some() {
            // The fault injector has already handled the process.
            return;
        }
        self.down(node);
        host.kill();
        sleep(Duration::from_millis(500)).await;
        self.may_fail(node, false);
        self.start(node, &mut host).await;
    }

    fn terms(&self, node: usize, number: u64, process: &Client) {
        for status in process.status().shards {
            // A node without a replica repeats its peers' hint, which can name the node itself.
            let leads = status.leader == Some(id(node)) && status.replica.is_some();
            let (shard, term) = (status.shard.0, status.replica.map_or(0, |replica| replica.term));
            let known = self.running.lock().unwrap()[node].known.insert(shard, (term, leads));
            if known == Some((term, leads)) {
                continue;
            }
            if leads {
                self.history.add(What::Leads { shard, term, node, process: number });
            }
        }
    }

    fn failed(&self, node: usize, error: &cluster::StartError, expected: bool) {
        let error = error.to_string();
        self.history.add(What::Failed { node, error, expected });
    }

    /// Starts every node that is down.
    pub(crate) async fn start_all(&self) {
        for node in 0..self.hosts.len() {
            let mut host = self.host(node).lock().await;
            if host.node().is_none() {
                self.start(node, &mut host).await;
            }
        }
    }

    /// Waits up to `timeout` for the first `nodes` nodes to be ready.
    pub(crate) async fn ready(&self, nodes: usize, timeout: Duration) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            let unready = (0..nodes).find_map(|node| match self.process(node) {
                None => Some(format!("node {node} is down")),
                Some((_, process)) => match process.readiness() {
                    Readiness::Ready => None,
                    Readiness::NotReady(reason) => Some(format!("node {node}: {reason}")),
                },
            });
            match unready {
                None => return Ok(()),
                Some(reason) if begin.elapsed() > timeout => return Err(reason),
                Some(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Waits up to `timeout` for all shard moves to finish.
    pub(crate) async fn wait_until_stable(&self, timeout: Duration) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            let moves = (0..self.hosts.len()).any(|node| {
                let meta = self.process(node).map(|(_, process)| process.meta().borrow().clone());
                let rests = meta.is_some_and(|meta| meta.shards.iter().all(|it| it.next.is_none()));
                !rests
            });
            match moves {
                false => return Ok(()),
                true if begin.elapsed() > timeout => return Err("a shard still moves".to_owned()),
                true => sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Records every replica's digest once all have the same applied index.
    pub(crate) async fn digests(&self, timeout: Duration) {
        let begin = Instant::now();
        for shard in 0..SHARDS {
            loop {
                let mut digests = Vec::new();
                for node in 0..NODES {
                    let Some((machine, process)) = self.process(node) else { continue };
                    let digest = machine.spawn(async move { process.digest(ShardId(shard)).await });
                    if let Ok(Ok(Some(digest))) = digest.await {
                        digests.push((node, digest));
                    }
                }
                let first = digests.first().map_or(0, |(_, digest)| digest.applied_index);
                let equal = digests.iter().all(|(_, digest)| digest.applied_index == first);
                if digests.len() == REPLICAS && equal || begin.elapsed() > timeout {
                    for (node, digest) in digests {
                        let (applied, sha256) = (digest.applied_index, digest.digest);
                        let sha256 = [sha256[0], sha256[1], sha256[2], sha256[3]];
                        self.history.add(What::Digest { shard, node, applied, sha256 });
                    }
                    break;
                }
                sleep(Duration::from_millis(37)).await;
            }
        }
    }
}

/// Boxes [`World::watch`], which is recursive because it restarts the process that it watches.
fn watched(
    world: World,
    node: usize,
    number: u64,
    machine: Machine,
    process: Node,
) -> BoxFuture<'static, ()> {
    Box::pin(async move { world.watch(node, number, machine, process).await })
}

pub(crate) fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// A placeholder peer address. The simulation opens no sockets.
pub(crate) fn address(node: usize) -> SocketAddr {
    ([127, 0, 0, 1], 1000 + node as u16).into()
}

fn config(node: usize) -> NodeConfig {
    let peer = |node: usize| Peer { id: id(node), addr: address(node), region: "here".to_owned() };
    NodeConfig {
        first_policy: Some(PolicyDocument::default()),
        ..NodeConfig::new(
            "simulated".to_owned(),
            id(node),
            format!("/simulated/{node}").into(),
            (0..FIRST).map(peer).collect(),
            SHARDS,
            Secret::new(b"a secret of the simulation".to_vec()).unwrap(),
        )
    }
}

/// A separate generator for each part of a run, so that their random sequences are independent.
pub(crate) fn generator(seed: u64, part: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(part))
}
