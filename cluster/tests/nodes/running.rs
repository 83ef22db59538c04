//! Clusters whose nodes can be stopped and started again.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{
    Client, Node, NodeConfig, NodeId, Peer, Quota, Readiness, Secret, StartError, SystemClock,
};
use tempfile::TempDir;

use super::{TIMEOUT, policy, until};

/// A cluster whose nodes can be stopped and started again.
pub(crate) struct Cluster {
    folder: TempDir,
    pub(crate) shards: u16,
    pub(crate) quotas: BTreeMap<String, Quota>,
    /// The number of initial members. The other nodes are added later.
    first: usize,
    /// Regions, assigned to nodes round-robin.
    regions: Vec<&'static str>,
    pub(crate) addresses: Vec<SocketAddr>,
    listeners: Vec<Option<TcpListener>>,
    nodes: Vec<Option<Node>>,
}

impl Cluster {
    pub(crate) fn new(nodes: usize, shards: u16) -> Self {
        let listeners: Vec<_> =
            (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses = listeners.iter().map(|l| l.local_addr().unwrap()).collect();
        Self {
            folder: tempfile::tempdir().unwrap(),
            shards,
            quotas: BTreeMap::new(),
            first: nodes,
            regions: vec!["here"],
            addresses,
            listeners: listeners.into_iter().map(Some).collect(),
            nodes: (0..nodes).map(|_| None).collect(),
        }
    }

    pub(crate) async fn started(nodes: usize, shards: u16) -> Self {
        Self::started_in(vec!["here"], nodes, shards).await
    }

    /// Starts a cluster with nodes assigned to `regions` round-robin.
    pub(crate) async fn started_in(regions: Vec<&'static str>, nodes: usize, shards: u16) -> Self {
        let mut cluster = Self { regions, ..Self::new(nodes, shards) };
        for index in 0..nodes {
            cluster.start(index).await.unwrap();
        }
        cluster.ready().await;
        cluster
    }

    /// Prepares an additional node that is not an initial member, and returns its index.
    pub(crate) fn add_slot(&mut self) -> usize {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        self.addresses.push(listener.local_addr().unwrap());
        self.listeners.push(Some(listener));
        self.nodes.push(None);
        self.nodes.len() - 1
    }

    /// Empties the data directory of a stopped node.
    pub(crate) async fn wipe(&self, index: usize) {
        let directory = self.folder.path().join(index.to_string());
        // The store outlives `stop` while a task finishes, and could create files again.
        let lock = std::fs::File::open(directory.join("records/store.lock")).unwrap();
        until("the store is closed", || lock.try_lock().is_ok()).await;
        std::fs::remove_dir_all(directory).unwrap();
    }

    /// Whether a node has records of a later generation than its first.
    pub(crate) fn has_installed_snapshot(&self, index: usize) -> bool {
        let trees = std::fs::read_dir(self.config(index).data_dir.join("records/shards")).unwrap();
        let mut names = trees.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.any(|name| !name.trim_end_matches(".tmp").ends_with("-0"))
    }

    pub(crate) fn config(&self, index: usize) -> NodeConfig {
        let peer = |(index, addr): (usize, &SocketAddr)| Peer {
            id: NodeId(index as u64 + 1),
            addr: *addr,
            region: self.regions[index % self.regions.len()].to_owned(),
        };
        NodeConfig {
            first_policy: Some(policy(self.quotas.clone())),
            ..NodeConfig::new(
                "test".to_owned(),
                NodeId(index as u64 + 1),
                self.folder.path().join(index.to_string()),
                self.addresses.iter().take(self.first).enumerate().map(peer).collect(),
                self.shards,
                Secret::new(b"a secret of the tests, long enough".to_vec()).unwrap(),
            )
        }
    }

    pub(crate) async fn start(&mut self, index: usize) -> Result<(), StartError> {
        let listener = match self.listeners[index].take() {
            Some(listener) => listener,
            None => TcpListener::bind(self.addresses[index]).unwrap(),
        };
        let begin = Instant::now();
        loop {
            let listener = listener.try_clone().unwrap();
            // Mixes nodes on the runtime of the test with nodes on two and four engine threads.
            let config = NodeConfig {
                engine_threads: std::num::NonZeroUsize::new(index % 3 * 2),
                tracks_changes: true,
                ..self.config(index)
            };
            let node = Node::start(config, listener, Arc::new(SystemClock)).await;
            match node {
                // A stopped node's background threads release its files shortly afterwards.
                Err(StartError::InUse { .. }) if begin.elapsed() < TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                node => {
                    self.nodes[index] = Some(node?);
                    return Ok(());
                }
            }
        }
    }

    pub(crate) async fn stop(&mut self, index: usize) {
        self.nodes[index].take().expect("the node runs").stop().await;
    }

    pub(crate) fn process(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().expect("the node runs")
    }

    pub(crate) fn node(&self, index: usize) -> &Client {
        self.process(index).client()
    }

    pub(crate) async fn ready(&self) {
        for node in self.nodes.iter().flatten() {
            until("the node is ready", || node.client().readiness() == Readiness::Ready).await;
        }
    }
}
