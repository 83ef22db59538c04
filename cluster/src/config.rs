//! Startup configuration. The caller parses and validates it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

use crate::meta::{Home, PolicyDocument, Zones};
use crate::types::NodeId;
use crate::types::address::{Address, Addresses};

/// An initial cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its id.
    pub id: NodeId,
    /// Where the other nodes reach it. The IP address is unspecified if the node has a host name;
    /// see [`NodeConfig::addresses`].
    pub addr: SocketAddr,
    /// The node's region.
    pub region: String,
}

/// The addresses of `peers`, unless `overrides` has another.
pub(crate) fn addresses_of(peers: &[Peer], overrides: &Addresses) -> Addresses {
    let mut addresses: Addresses = peers.iter().map(|peer| (peer.id, peer.addr.into())).collect();
    addresses.extend(overrides.clone());
    addresses
}

/// The shared secret that authenticates peers. It is never sent or printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Vec<u8>,
    fallbacks: Vec<Vec<u8>>,
}

impl Secret {
    /// A secret of at least [`Secret::BYTES_MIN`] bytes; `None` when it is shorter.
    pub fn new(bytes: Vec<u8>) -> Option<Self> {
        (bytes.len() >= Self::BYTES_MIN).then_some(Self { bytes, fallbacks: Vec::new() })
    }

    /// Also authenticates with peers that have only `other`, so that the secret can be rotated one
    /// process at a time. No key is derived from a fallback.
    #[must_use]
    pub fn with_fallback(mut self, other: &Self) -> Self {
        for bytes in other.accepted() {
            if self.accepted().all(|known| known != bytes) {
                self.fallbacks.push(bytes.to_vec());
            }
        }
        self
    }

    /// The secret and then its fallbacks.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.bytes).chain(&self.fallbacks).map(Vec::as_slice)
    }

    /// The shortest secret accepted: 16 bytes cannot be guessed over the network.
    pub const BYTES_MIN: usize = 16;

    /// The secret itself.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Derives a key for one purpose and cluster. It reveals neither the secret nor other derived
    /// keys.
    pub fn derived(&self, purpose: &str, cluster: &str) -> [u8; 32] {
        let mut mac =
            Hmac::<Sha256>::new_from_slice(&self.bytes).expect("HMAC takes keys of any length");
        for part in [purpose, cluster] {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part.as_bytes());
        }
        mac.finalize().into_bytes().into()
    }
}

impl Secret {
    /// The key for the request hashes in records.
    pub(crate) fn outlines(&self, cluster: &str) -> [u8; 32] {
        self.derived("oncegate outlines of requests 1", cluster)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Supplies the peer TLS configuration for each new connection, so that certificates can be rotated
/// without a restart.
#[derive(Clone)]
pub struct PeerTls {
    newest: Arc<dyn Fn() -> PeerCertificates + Send + Sync>,
    allows_plaintext: bool,
}

/// The TLS configuration for both ends of a connection. Each must require the peer's certificate.
#[derive(Clone, Debug)]
pub struct PeerCertificates {
    /// For inbound connections.
    pub server: Arc<ServerConfig>,
    /// For outbound connections.
    pub client: Arc<ClientConfig>,
}

impl PeerTls {
    /// Calls `newest` for each connection. It must not block.
    pub fn new(newest: impl Fn() -> PeerCertificates + Send + Sync + 'static) -> Self {
        Self { newest: Arc::new(newest), allows_plaintext: false }
    }

    /// Sets whether to communicate with peers that have no certificate, so that certificates can
    /// be enabled one process at a time. While this is set, the secret alone admits a peer.
    #[must_use]
    pub fn allow_plaintext(self, allows_plaintext: bool) -> Self {
        Self { allows_plaintext, ..self }
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        self.allows_plaintext
    }

    pub(crate) fn certificates(&self) -> PeerCertificates {
        (self.newest)()
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerTls")
    }
}

/// A node's startup configuration.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The cluster's name; a data directory of another cluster is refused.
    pub cluster: String,
    /// This node's id. One that is not among `peers` waits until it is added.
    pub id: NodeId,
    /// Where the log and the records are kept; created when absent.
    pub data_dir: PathBuf,
    /// The initial members, used for discovery: one, three or five.
    pub peers: Vec<Peer>,
    /// The number of shards of a new cluster: 1 to [`crate::placement::SLOTS`].
    pub shards: u16,
    /// Authenticates this process to its peers.
    pub secret: Secret,
    /// Peer TLS; `None` for plaintext.
    pub tls: Option<PeerTls>,
    /// The initial policy, used only if this node forms the cluster. Without one, the cluster
    /// refuses claims until a policy is applied.
    pub first_policy: Option<PolicyDocument>,
    /// The initial homes, used only if this node forms the cluster. If they would leave none of
    /// [`NodeConfig::shards`] for other tenants, they get additional shards.
    pub homes: Vec<Home>,
    /// Replace the addresses in [`NodeConfig::peers`]. Host names are resolved for each connection.
    pub addresses: Addresses,
    /// Where this node can be reached. If the cluster knows it under another address, the node
    /// tells the members, and changes that address once they have all connected to this one.
    pub advertised: Option<Address>,
    /// Dedicated threads for shards and peer connections. Without them, these run on the caller's
    /// runtime.
    pub engine_threads: Option<NonZeroUsize>,
    /// The size of the record store's block cache; 16 MiB by default.
    pub block_cache_bytes: Option<u64>,
    /// The zones of [`NodeConfig::peers`]. A member that has a zone keeps it.
    pub zones: Zones,
    /// Those of [`NodeConfig::homes`] that [survive a zone](crate::meta::Survive::Zone).
    pub confined_homes: BTreeSet<String>,
    /// Keeps the names of recently changed records in memory, for a
    /// [continuous backup](crate::backup::run_continuously).
    pub tracks_changes: bool,
    /// Keeps a new cluster from granting claims until this node's
    /// [continuous backup](crate::backup::run_continuously) has found its location empty.
    pub checks_backup: bool,
    /// Keeps the [feature version](crate::features) from rising above this one, unless it already
    /// has or the cluster is new.
    pub held_version: Option<u16>,
}

impl NodeConfig {
    /// A node without TLS, a first policy, a backup or threads of its own.
    pub fn new(
        cluster: String,
        id: NodeId,
        data_dir: PathBuf,
        peers: Vec<Peer>,
        shards: u16,
        secret: Secret,
    ) -> Self {
        Self {
            cluster,
            id,
            data_dir,
            peers,
            shards,
            secret,
            tls: None,
            first_policy: None,
            homes: Vec::new(),
            addresses: Addresses::new(),
            advertised: None,
            engine_threads: None,
            block_cache_bytes: None,
            zones: Zones::new(),
            confined_homes: BTreeSet::new(),
            tracks_changes: false,
            checks_backup: false,
            held_version: None,
        }
    }
}

/// A standalone gateway's startup configuration.
#[derive(Clone, Debug)]
pub struct RemoteConfig {
    /// The cluster's name.
    pub cluster: String,
    /// The nodes.
    pub peers: Vec<Peer>,
    /// As [`NodeConfig::addresses`].
    pub addresses: Addresses,
    /// Number of shards of the cluster.
    pub shards: u16,
    /// Authenticates this process to its peers.
    pub secret: Secret,
    /// Peer TLS; `None` for plaintext.
    pub tls: Option<PeerTls>,
}
