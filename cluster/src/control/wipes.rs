//! Which nodes have *wiped* their files after an erasure. The work itself is in `node::wipe`.
//!
//! A request is a random value in the metadata, so it also reaches a node that is down. It is known
//! by the metadata version that stored it, and a wipe serves every request up to the version at
//! which it began.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::router::Router;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Reply, Request};
use crate::types::{NodeId, ShardId};

/// The request's name among the constants, although each erasure replaces it. Earlier releases
/// replicate those without reading them, so such a node finds the request after its upgrade.
pub(crate) const REQUEST: &str = "wipe request 1";

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The generation of each local replica's records.
pub(crate) type Generations = BTreeMap<ShardId, u32>;

/// A request, as one node has read it. The default stands for none.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wipe {
    pub(crate) request: [u8; 32],
    /// The metadata version at that time, which may differ between nodes.
    pub(crate) version: u64,
}

/// What a node remembers of its last complete wipe.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) wipe: Wipe,
    /// The replicas that it covered. A later one may have received the erased bytes from a node
    /// that still had them. `None` once no node has them.
    pub(crate) covers: Option<Generations>,
}

/// Reports this node's wipes, and fetches those of the others.
pub(crate) struct Wipes {
    router: Arc<Router>,
    receipt: Mutex<Receipt>,
}

impl Wipes {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self { router, receipt: Mutex::default() }
    }

    pub(crate) fn set_receipt(&self, receipt: Receipt) {
        *self.receipt.lock().expect("no holder panics") = receipt;
    }

    /// This node's last wipe, provided that it covers today's replicas.
    pub(crate) fn own(&self) -> Wipe {
        let shards = self.router.shards();
        let replicas = shards.iter().map(|(id, shard)| (*id, shard.replica().generation()));
        let replicas = Generations::from_iter(replicas);

        let receipt = self.receipt.lock().expect("no holder panics");
        let is_valid = receipt.covers.as_ref().is_none_or(|covered| *covered == replicas);
        if is_valid { receipt.wipe } else { Wipe::default() }
    }

    /// Serves [`Opcode::Wiped`].
    pub(crate) fn serve(&self, reply: Reply) {
        reply.send(codec::encode(codec::WIPED, &self.own()).into());
    }

    /// The last wipe of each member. `None` if it does not respond, or runs an earlier release.
    pub(crate) async fn of_members(&self) -> BTreeMap<NodeId, Option<Wipe>> {
        let nodes = Vec::from_iter(self.router.metadata().nodes.keys().copied());
        let queries = nodes.into_iter().map(|node| async move { (node, self.fetch(node).await) });
        join_all(queries).await.into_iter().collect()
    }

    async fn fetch(&self, node: NodeId) -> Option<Wipe> {
        if node == self.router.own() {
            return Some(self.own());
        }
        let request = Request { kind: Opcode::Wiped.into(), shard: NO_SHARD, body: Bytes::new() };
        let body = self.router.transport().call(node, request, QUERY_TIMEOUT).await.ok()?;
        codec::decode(codec::WIPED, &body).ok()
    }
}
