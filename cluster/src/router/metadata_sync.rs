//! Copies the cluster metadata to gateways, and to nodes whose meta replica is behind.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::Router;
use crate::codec::{self, Enveloped};
use crate::error::SubmitError;
use crate::features::{FeatureStatus, OLDEST};
use crate::meta::chunks::{self, CHUNKS_IN_FLIGHT, ChunkId, Chunks, chunk_id};
use crate::meta::placement::SlotTable;
use crate::meta::{Meta, MetaState, PolicyDocument, Summary};
use crate::runtime::task;
use crate::timings::AGE_MAX;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::{NodeId, ShardId};

const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);

impl Router {
    /// The state behind [`Router::metadata`].
    pub(crate) fn meta_state(&self) -> Arc<MetaState> {
        self.meta_state.lock().expect("no holder panics").clone()
    }

    /// Publishes `state` if it is newer than what this process has.
    pub(crate) fn update_metadata(&self, state: Arc<MetaState>) {
        self.features.advance(state.summary.feature_version);
        let is_newer = self.metadata.send_if_modified(|own| {
            let is_newer = state.version > own.version;
            if is_newer {
                // First, so that whoever reads this version can also route by it.
                let table = SlotTable::new(&state.sets, state.shards.len() as u16);
                *self.table.write().expect("no holder panics") = table;
                if !state.summary.layout.sets.is_empty() {
                    self.transport.accept_any_shard_count();
                }
                *own = state.meta.clone();
                *self.meta_state.lock().expect("no holder panics") = state;
            }
            is_newer
        });
        if is_newer {
            let _one_at_a_time = self.updating_peers.lock().expect("no holder panics");
            self.update_peers(&self.meta_state());
        }
    }

    /// The upgrade progress of the members in `meta`. A node that was added but has never started
    /// does not count: the handshake refuses it if it is too old.
    pub(crate) fn feature_status(&self, meta: &Meta) -> FeatureStatus {
        let has_started = |id: &NodeId| meta.nodes.get(id).is_none_or(|it| it.instance.is_some());
        let members = self.members(meta).into_iter().map(|(peer, _)| peer.id);
        self.features.status(self.own, members.filter(has_started))
    }

    /// Serves [`Opcode::GetMetadata`]. The response includes the feature version, which a process
    /// needs before its first claim. It is empty if the caller is up to date, or that is too old.
    pub(crate) fn serve_meta(&self, body: &[u8], reply: Reply) {
        let Ok(known) = codec::decode::<u64>(codec::META_KNOWN, body) else {
            return reply.refuse();
        };
        // Activation does not publish a new state, so the state's own feature version may be old.
        let (state, feature_version) = (self.meta_state(), self.features.active());
        if state.version <= known || feature_version < OLDEST {
            reply.send(Bytes::new());
        } else {
            let mut summary = Summary::clone(&state.summary);
            summary.feature_version = feature_version;
            reply.send(summary.encode().into());
        }
    }

    /// Serves [`Opcode::GetPolicyChunk`].
    pub(crate) fn serve_policy_chunk(&self, body: &[u8], reply: Reply) {
        let id = codec::decode::<ChunkId>(codec::POLICY_CHUNK_REQUEST, body).ok();
        match id.and_then(|id| self.local_chunk(&id)) {
            Some(chunk) => reply.send(chunk),
            None => reply.refuse(),
        }
    }

    fn local_chunk(&self, id: &ChunkId) -> Option<Bytes> {
        let staged = || self.meta_group.as_ref()?.meta().borrow().chunks.get(id).cloned();
        self.meta_state().chunks.get(id).cloned().or_else(staged)
    }

    /// Fetches metadata newer than version `known`. Chunks are left to
    /// [`Router::download_policies`], so that a long download does not delay leader discovery.
    pub(super) async fn fetch_metadata(&self, peer: NodeId, known: u64) {
        let remote = self.remote_leader(peer, ShardId::META);
        let call = remote.call::<_, { codec::META_KNOWN }>(Opcode::GetMetadata, &known, AGE_MAX);
        let Ok(response) = call.await else { return };
        let decoded = match codec::version_of(&response) {
            Some(codec::ENVELOPE) => Summary::decode(&response)
                .map(|summary| drop(self.to_download.send_replace(Some((peer, summary))))),
            // The previous release sends older formats until it has activated envelopes.
            _ => Ok(()),
        };
        if let Err(error) = decoded {
            tracing::warn!(peer = peer.0, %error, "cluster metadata is unreadable");
        }
    }

    /// Downloads the chunks of each fetched summary and publishes the result. A failed download
    /// resumes after the next poll. Never returns.
    pub(super) async fn download_policies(&self) {
        let mut summaries = self.to_download.subscribe();
        let mut chunks = Chunks::new();
        while summaries.changed().await.is_ok() {
            let Some((peer, summary)) = summaries.borrow_and_update().clone() else { continue };
            let current = self.meta_state();
            if summary.meta.version <= current.version {
                chunks.clear();
            } else if self.download(peer, summary.chunk_ids(), &mut chunks).await.is_some() {
                let chunks = std::mem::take(&mut chunks);
                match task::blocking(move || current.assemble(summary, chunks)).await {
                    Ok(Ok(state)) => self.update_metadata(Arc::new(state)),
                    _ => tracing::warn!(peer = peer.0, "downloaded policy is unreadable"),
                }
            }
        }
    }

    /// Reads an earlier policy from this node's meta replica, or from any node that has it.
    pub(crate) async fn earlier_policy(
        &self,
        version: u64,
    ) -> Result<Option<PolicyDocument>, SubmitError> {
        let state = self.meta_state();
        let mut versions = state.summary.history.versions.iter();
        let Some((policy, ids)) = versions.find(|(it, _)| it.version == version) else {
            return Ok(None);
        };
        let mut chunks = Chunks::new();
        for peer in self.transport.connected().into_iter().chain([self.own]) {
            if self.download(peer, ids.iter().copied().collect(), &mut chunks).await.is_some() {
                let (text, terms) = chunks::join(ids, &chunks).map_err(|_| SubmitError::Lost)?;
                return Ok(Some(PolicyDocument { text, terms, ..policy.clone() }));
            }
        }
        Err(SubmitError::NoLeader)
    }

    /// Makes `chunks` exactly those in `missing`. Returns `None` if `peer` fails to send one.
    async fn download(
        &self,
        peer: NodeId,
        mut missing: BTreeSet<ChunkId>,
        chunks: &mut Chunks,
    ) -> Option<()> {
        chunks.retain(|id, _| missing.remove(id));
        let fetches = stream::iter(missing).map(|id| self.fetch_chunk(peer, id));
        let mut fetches = fetches.buffer_unordered(CHUNKS_IN_FLIGHT);
        while let Some(fetched) = fetches.next().await {
            let (id, chunk) = fetched?;
            chunks.insert(id, chunk);
        }
        Some(())
    }

    async fn fetch_chunk(&self, peer: NodeId, id: ChunkId) -> Option<(ChunkId, Bytes)> {
        if let Some(chunk) = self.local_chunk(&id) {
            return Some((id, chunk));
        }
        let (remote, opcode) = (self.remote_leader(peer, ShardId::META), Opcode::GetPolicyChunk);
        let call = remote.call::<_, { codec::POLICY_CHUNK_REQUEST }>(opcode, &id, CHUNK_TIMEOUT);
        let chunk = call.await.ok()?;
        // A response shares its buffer with other frames.
        (chunk_id(&chunk) == id).then(|| (id, Bytes::copy_from_slice(&chunk)))
    }
}
