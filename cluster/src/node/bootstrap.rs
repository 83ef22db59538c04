//! Forms a cluster from its initial members and keeps wiped nodes out.
//!
//! The member with the lowest id forms the cluster once *every* initial member reports that it
//! belongs to none. A majority is not enough: two wiped nodes must not form a second cluster.
//! Before any shard starts, each member persists the random instance ids of all data directories,
//! and the handshake then refuses any other directory. A node added later registers its instance id
//! with [`crate::meta::Change::Enter`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::config::Peer;
use crate::control::backup_pages::ClusterIdSource;
use crate::error::StartError;
use crate::meta::{Member, MemberState};
use crate::raft::Replica;
use crate::runtime::random;
use crate::storage::identity::{Directory, Formation};
use crate::transport::rpc::Opcode;
use crate::transport::{PeerHello, Request, Transport};
use crate::types::{NodeId, ShardId};

/// The request timeout and the pause between attempts.
const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

/// Rounds between log messages about a missing member: about ten seconds.
const ROUNDS_PER_LINE: u32 = 100;

/// A node's bootstrap status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Status {
    instance: [u8; 16],
    formation: Option<Formation>,
}

/// A node's part in the formation of its cluster.
pub(crate) struct Bootstrapper {
    node: NodeId,
    members: Vec<NodeId>,
    directory: Mutex<Directory>,
    /// Whether this node may take part in anything.
    belongs: AtomicBool,
}

/// Why a bootstrap attempt failed.
#[derive(Debug, thiserror::Error)]
enum BootstrapError {
    #[error("node {0} has not responded yet")]
    NoResponse(NodeId),
    #[error(transparent)]
    Fatal(#[from] StartError),
}

impl Bootstrapper {
    /// `peers` are the configured initial members.
    pub(crate) fn new(node: NodeId, peers: &[Peer], directory: Directory) -> Arc<Self> {
        let mut members: Vec<_> = peers.iter().map(|peer| peer.id).collect();
        members.sort_unstable();
        let belongs = members.contains(&node) || directory.formation().is_some();
        let (directory, belongs) = (Mutex::new(directory), AtomicBool::new(belongs));
        Arc::new(Self { node, members, directory, belongs })
    }

    /// Whether this node is an initial member or was added. Until then it must not participate,
    /// because its directory may have replaced one that held votes.
    pub(crate) fn belongs(&self) -> bool {
        self.belongs.load(Ordering::Relaxed)
    }

    /// Whether `node` is a configured initial member.
    pub(crate) fn is_first_member(&self, node: NodeId) -> bool {
        self.members.contains(&node)
    }

    /// Fetches and persists the cluster's identity on an added node. Returns `false` if no peer
    /// provides it yet.
    ///
    /// # Errors
    /// If it cannot be persisted.
    pub(crate) async fn adopt(&self, transport: &dyn Transport) -> Result<bool, StartError> {
        for member in transport.connected() {
            let status = query(transport, member, Opcode::BootstrapStatus, Bytes::new()).await;
            if let Some(formation) = status.ok().and_then(|status| status.formation) {
                self.keep(&formation)?;
                self.belongs.store(true, Ordering::Relaxed);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn status(&self) -> Status {
        let directory = self.directory.lock().expect("no holder panics");
        Status { instance: directory.instance(), formation: directory.formation().cloned() }
    }

    /// Whether this node belongs to a cluster.
    pub(crate) fn is_formed(&self) -> bool {
        self.status().formation.is_some()
    }

    /// Returns a function that reads the ID of this node's cluster, once it belongs to one.
    pub(crate) fn cluster_id(self: &Arc<Self>) -> ClusterIdSource {
        let this = Arc::downgrade(self);
        Box::new(move || Some(this.upgrade()?.status().formation?.cluster))
    }

    /// The unique id of the node's data directory.
    pub(crate) fn instance(&self) -> [u8; 16] {
        self.status().instance
    }

    /// Checks a peer's instance id.
    ///
    /// # Errors
    /// A message for the operator if the peer's data directory is not the one that joined.
    pub(crate) fn admit(&self, hello: &PeerHello) -> Result<(), String> {
        if hello.node.is_gateway() {
            // Gateways are stateless.
            return Ok(());
        }
        let Some(formation) = self.status().formation else { return Ok(()) };
        match formation.members.get(&hello.node) {
            Some(instance) if *instance == hello.instance => Ok(()),
            Some(_) => Err(StartError::Forgetful { node: hello.node.0 }.to_string()),
            // It may have been added later. It is treated as a gateway until that is known.
            None => Ok(()),
        }
    }

    /// Serves [`Opcode::BootstrapStatus`].
    pub(crate) fn serve_status(&self) -> Bytes {
        codec::encode(codec::FORM_STATUS, &self.status()).into()
    }

    /// Persists the founder's formation. Returns `None` to refuse it.
    pub(crate) fn serve_form(&self, from: NodeId, body: &[u8]) -> Option<Bytes> {
        let formation: Formation = codec::decode(codec::FORM, body).ok()?;
        let own = self.status();
        let fits = formation.members.get(&self.node) == Some(&own.instance)
            && Some(&from) == self.members.first()
            && own.formation.as_ref().is_none_or(|known| *known == formation);
        if !fits {
            tracing::warn!(from = from.0, "bootstrap refused: data directory mismatch");
            return None;
        }
        if own.formation.is_none() {
            if let Err(error) = self.keep(&formation) {
                tracing::error!(%error, "cannot persist the initial membership");
                return None;
            }
            warn_of_new_cluster();
        }
        Some(self.serve_status())
    }

    fn keep(&self, formation: &Formation) -> Result<(), StartError> {
        self.directory.lock().expect("no holder panics").set_formation(formation.clone())
    }

    /// Forms the cluster if this node is the founder and has not done so. Waits indefinitely for
    /// the other members, and returns when every shard is initialized.
    ///
    /// # Errors
    /// If the members' data directories belong to different clusters.
    pub(crate) async fn form(
        &self,
        transport: &dyn Transport,
        replicas: &[Replica],
    ) -> Result<(), StartError> {
        if !self.is_founder() || self.is_done() {
            return Ok(());
        }
        let mut round = 0;
        loop {
            match self.try_form(transport, replicas).await {
                Ok(()) => return Ok(()),
                Err(BootstrapError::Fatal(error)) => return Err(error),
                Err(BootstrapError::NoResponse(node)) if round % ROUNDS_PER_LINE == 0 => {
                    tracing::info!(node = node.0, "waiting for an initial cluster member");
                }
                Err(BootstrapError::NoResponse(_)) => {}
            }
            round += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn try_form(
        &self,
        transport: &dyn Transport,
        replicas: &[Replica],
    ) -> Result<(), BootstrapError> {
        let mut instances = BTreeMap::from([(self.node, self.instance())]);
        let mut known = self.status().formation;
        for member in self.others() {
            let status = query(transport, member, Opcode::BootstrapStatus, Bytes::new()).await?;
            instances.insert(member, status.instance);
            match (&known, status.formation) {
                (_, None) => {}
                (Some(own), Some(theirs)) if *own == theirs => {}
                // The peer belongs to a cluster unknown to the founder, so the founder was wiped.
                (_, Some(_)) => return Err(self.wiped(member).into()),
            }
        }
        let formation = match known.take() {
            Some(formation) => formation,
            None => Formation { cluster: random::draw(), members: instances.clone() },
        };
        if formation.members != instances {
            let replaced = instances.iter().find(|(id, i)| formation.members.get(id) != Some(*i));
            let node = replaced.map_or(self.node, |(id, _)| *id);
            return Err(self.wiped(node).into());
        }
        // Persisted locally first, so that a retry never creates a different formation.
        self.keep(&formation)?;
        let body = Bytes::from(codec::encode(codec::FORM, &formation));
        for member in self.others() {
            query(transport, member, Opcode::Bootstrap, body.clone()).await?;
        }
        for replica in replicas {
            replica.initialize(&self.members).await?;
        }
        self.directory.lock().expect("no holder panics").set_initialised()?;
        tracing::info!(members = self.members.len(), "cluster formed");
        warn_of_new_cluster();
        Ok(())
    }

    /// Whether this node forms the cluster.
    pub(crate) fn is_founder(&self) -> bool {
        Some(&self.node) == self.members.first()
    }

    fn is_done(&self) -> bool {
        self.directory.lock().expect("no holder panics").is_initialised()
    }

    /// The members that formed the cluster, whatever the configuration lists today.
    pub(crate) fn formed_by(&self) -> Vec<NodeId> {
        self.status().formation.into_iter().flat_map(|it| it.members.into_keys()).collect()
    }

    /// The initial members' metadata; `None` before the cluster is formed.
    pub(crate) fn first_members(&self, peers: &[Peer]) -> Option<BTreeMap<NodeId, Member>> {
        let formation = self.status().formation?;
        let member = |peer: &Peer| {
            let instance = *formation.members.get(&peer.id)?;
            let (addr, region, instance) = (peer.addr, peer.region.clone(), Some(instance));
            Some((peer.id, Member { addr, region, instance, standing: MemberState::Active }))
        };
        Some(peers.iter().filter_map(member).collect())
    }

    fn others(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().copied().filter(|member| *member != self.node)
    }

    fn wiped(&self, member: NodeId) -> StartError {
        StartError::Refused {
            node: member.0,
            reason: "the initial members' data directories are from different clusters; reattach \
                     the missing directory, or start over with empty ones on every member"
                .to_owned(),
        }
    }
}

/// Nodes whose volumes are all missing cannot tell that from a first start.
fn warn_of_new_cluster() {
    tracing::warn!(
        "a new cluster was founded, and it has no keys. Unless this is a first start or a \
         restore, stop all nodes and check that their volumes are mounted, or retries can execute \
         again"
    );
}

async fn query(
    transport: &dyn Transport,
    member: NodeId,
    opcode: Opcode,
    body: Bytes,
) -> Result<Status, BootstrapError> {
    let request = Request { kind: opcode.into(), shard: ShardId(0), body };
    let reply = transport.call(member, request, TIMEOUT).await;
    let reply = reply.map_err(|_| BootstrapError::NoResponse(member))?;
    codec::decode(codec::FORM_STATUS, &reply).map_err(|_| BootstrapError::NoResponse(member))
}
