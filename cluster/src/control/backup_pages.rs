//! Serves what backups need: point-in-time views of shards, page by page, and the cluster's ID.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use protocol::Record;
use protocol::machine::ShardExtension;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::codec::{self, Enveloped};
use crate::error::SubmitError;
use crate::raft::{LogPosition, ShardState};
use crate::router::timing::time_left;
use crate::router::{RemoteLeader, Router};
use crate::runtime::task;
use crate::storage::identity::ClusterId;
use crate::storage::records::{Cursor, RecordsView};
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::{NodeId, ShardId};

/// The page size. A larger record gets its own page.
const PAGE_BYTES: usize = 1 << 20;

/// A scan unpacks a whole page, which may then be this many times as large.
const EXPANSION_MAX: usize = 8;

/// The limit on open views per node. Each pins the disk space of overwritten records.
const VIEWS_MAX: usize = 4;

/// A view is released after this idle time.
const VIEW_IDLE: Duration = Duration::from_secs(60);

/// Stands for the node behind a relay, which does not say whom it has asked. No node has this ID.
const BEHIND_RELAY: NodeId = NodeId(0);

/// A request for part of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PageRequest {
    /// The shard's state, without records.
    State,
    /// The first page, unless the shard is still at position `known`.
    First { known: Option<LogPosition> },
    /// The page after `name` in an open view.
    Behind { view: u64, name: Bytes },
}

/// Some of a shard's records as of one moment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    /// Identifies the view in requests for further pages.
    pub(crate) view: u64,
    /// The shard at that moment.
    pub(crate) state: ShardState,
    /// An encoded chunk of records, or `None` if no records were requested.
    pub(crate) chunk: Option<Bytes>,
    /// The rest of the shard's state, on the first page. Encoded after the other fields and only
    /// if it is set, which it never is while an earlier release may connect.
    #[serde(skip)]
    pub(crate) extension: ShardExtension,
}

pub(super) type PageResult = Result<Page, SubmitError>;

fn size_in_page(stored: &[u8]) -> usize {
    let unpacked = Record::decode(stored).map_or(0, |record| record.original_bytes());
    stored.len().max(unpacked / EXPANSION_MAX)
}

fn encode_page(page: &PageResult) -> Vec<u8> {
    match page {
        Ok(page) if page.extension != ShardExtension::default() => {
            codec::encode(codec::EXTENDED_PAGE, &(page, &page.extension))
        }
        _ => codec::encode(codec::PAGE, page),
    }
}

fn decode_page(bytes: &[u8]) -> Result<PageResult, codec::CodecError> {
    if codec::version_of(bytes) != Some(codec::EXTENDED_PAGE) {
        return codec::decode(codec::PAGE, bytes);
    }
    let (page, extension) = codec::decode(codec::EXTENDED_PAGE, bytes)?;
    Ok(Ok(Page { extension, ..page }))
}

/// Reads the ID of a node's cluster.
pub(crate) type ClusterIdSource = Box<dyn Fn() -> Option<ClusterId> + Send + Sync>;

/// The open views.
#[derive(Default)]
struct Views {
    held: Mutex<BTreeMap<u64, PinnedView>>,
}

#[derive(Clone)]
struct PinnedView {
    state: ShardState,
    view: RecordsView,
    touched: Instant,
}

impl Views {
    /// Registers a view, unless the limit is reached.
    fn hold(self: &Arc<Self>, view: u64, held: PinnedView) -> Result<(), SubmitError> {
        let mut all = self.held.lock().expect("no holder panics");
        if all.len() >= VIEWS_MAX {
            return Err(SubmitError::Overloaded);
        }
        all.insert(view, held);
        drop(all);
        let views = Arc::clone(self);
        task::spawn(async move {
            while views.is_used(view) {
                tokio::time::sleep(VIEW_IDLE).await;
            }
        });
        Ok(())
    }

    /// Releases the view if it is idle. Returns whether it is still open.
    fn is_used(&self, view: u64) -> bool {
        let mut all = self.held.lock().expect("no holder panics");
        let used = |held: &PinnedView| clock::now().duration_since(held.touched) < VIEW_IDLE;
        let is_used = all.get(&view).is_some_and(used);
        if !is_used {
            all.remove(&view);
        }
        is_used
    }

    fn touch(&self, view: u64) -> Option<PinnedView> {
        let mut all = self.held.lock().expect("no holder panics");
        let held = all.get_mut(&view)?;
        held.touched = clock::now();
        Some(held.clone())
    }

    fn release(&self, view: u64) {
        self.held.lock().expect("no holder panics").remove(&view);
    }
}

/// Serves and fetches the pages of a backup.
pub(crate) struct BackupPages {
    router: Arc<Router>,
    views: Arc<Views>,
    /// Set on nodes only.
    cluster_id: OnceLock<ClusterIdSource>,
}

impl BackupPages {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self { router, views: Arc::default(), cluster_id: OnceLock::new() }
    }

    pub(crate) fn set_cluster_id(&self, source: ClusterIdSource) {
        self.cluster_id.get_or_init(|| source);
    }

    fn local_cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id.get()?()
    }

    /// Serves [`Opcode::ClusterId`].
    pub(crate) fn serve_cluster_id(&self, reply: Reply) {
        match self.local_cluster_id() {
            Some(id) => reply.send(codec::encode(codec::CLUSTER_ID, &id).into()),
            None => reply.refuse(),
        }
    }

    /// The ID of the cluster.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub(crate) async fn cluster_id(&self, until: Instant) -> Result<ClusterId, SubmitError> {
        if let Some(id) = self.local_cluster_id() {
            return Ok(id);
        }
        // Every member knows it, and a shard's leader is a member that is running.
        let shard = self.router.shard_ids().last().unwrap_or(ShardId(0));
        let fetch = |until| async move {
            let remote = self.router.route(shard)?.ok_or(SubmitError::NoLeader)?;
            let timeout = time_left(until)?;
            let call = remote.call::<_, { codec::EMPTY_REQUEST }>(Opcode::ClusterId, &(), timeout);
            let response = self.router.note_response(&remote, call.await)?;
            codec::decode(codec::CLUSTER_ID, &response).map_err(|_| SubmitError::Lost)
        };
        self.router.retry(shard, until, fetch).await
    }

    /// Serves a page to another process.
    pub(crate) fn serve_page(self: Arc<Self>, id: ShardId, body: &[u8], reply: Reply) {
        let Ok(request) = codec::decode::<PageRequest>(codec::PAGE_REQUEST, body) else {
            tracing::warn!(shard = id.0, "backup page request is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let page = self.page_here(id, request).await;
            reply.send(encode_page(&page).into());
        });
    }

    /// The first page of a shard, from its leader, and which node that is.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub(crate) async fn first_page(
        &self,
        id: ShardId,
        request: &PageRequest,
        until: Instant,
    ) -> Result<(NodeId, Page), SubmitError> {
        self.router.retry(id, until, |until| self.page_of_leader(id, request, until)).await
    }

    async fn page_of_leader(
        &self,
        id: ShardId,
        request: &PageRequest,
        until: Instant,
    ) -> Result<(NodeId, Page), SubmitError> {
        let Some(remote) = self.router.route(id)? else {
            return Ok((self.router.own(), self.page_here(id, request.clone()).await?));
        };
        let page = self.router.note_response(&remote, remote.page(request, until).await)?;
        Ok((if remote.is_relay { BEHIND_RELAY } else { remote.node }, page))
    }

    /// Fetches a page from `node`. All pages of a view must come from the same node.
    ///
    /// # Errors
    /// See [`SubmitError`]; `Lost` if the view is no longer open.
    pub(crate) async fn page_of(
        &self,
        node: NodeId,
        id: ShardId,
        request: &PageRequest,
        until: Instant,
    ) -> PageResult {
        if node == self.router.own() {
            return self.page_here(id, request.clone()).await;
        }
        if node == BEHIND_RELAY || !self.router.reaches(node) {
            // If another node leads by now, it does not know the view, and the caller starts over.
            return Ok(self.page_of_leader(id, request, until).await?.1);
        }

        let remote = self.router.remote_leader(node, id);
        self.router.note_response(&remote, remote.page(request, until).await)
    }

    async fn page_here(&self, id: ShardId, request: PageRequest) -> PageResult {
        let (view, held, behind, extension) = match request {
            PageRequest::Behind { view, name } => {
                // The view is missing if it expired or the node restarted.
                let held = self.views.touch(view).ok_or(SubmitError::Lost)?;
                (view, held, Some(Cursor::behind(name)), ShardExtension::default())
            }
            PageRequest::State | PageRequest::First { .. } => {
                let shard = self.router.shard(id).ok_or(SubmitError::NoLeader)?;
                let replica = shard.replica();
                if !replica.takes_proposals() || replica.quorum_lost() {
                    return Err(SubmitError::NoLeader);
                }
                self.router.guard().stamp().map_err(|_| SubmitError::ClockNotTrusted)?;
                let now = self.router.guard().cluster_time().earliest();
                let leader = replica.applies_announced().await?;
                let ((state, extension), view) =
                    leader.image().await.map_err(|_| SubmitError::Stopping)?;
                // Writes continued while the view was opened.
                let later = self.router.guard().cluster_time().earliest();
                let state = state.without_future_time(later).vouched_for(now);
                let known = match request {
                    PageRequest::First { known } => known == Some(state.position),
                    _ => true,
                };
                if known {
                    return Ok(Page { view: 0, state, chunk: None, extension });
                }
                let held = PinnedView { state, view, touched: clock::now() };
                let view = crate::runtime::random::draw();
                self.views.hold(view, held.clone())?;
                (view, held, None, extension)
            }
        };
        let PinnedView { state, view: records, .. } = held;
        let chunk =
            task::blocking(move || records.chunk_by(behind.as_ref(), PAGE_BYTES, size_in_page))
                .await;
        let chunk = chunk.map_err(|_| SubmitError::Stopping)?.map_err(|error| {
            tracing::error!(shard = id.0, %error, "records cannot be read");
            SubmitError::Stopping
        })?;
        if chunk.next.is_none() {
            self.views.release(view);
        }
        let mut bytes = Vec::new();
        chunk.encode_into(&mut bytes);
        Ok(Page { view, state, chunk: Some(bytes.into()), extension })
    }
}

impl RemoteLeader<'_> {
    /// Gets a page of the shard.
    pub(crate) async fn page(&self, request: &PageRequest, until: Instant) -> PageResult {
        let timeout = time_left(until)?;
        let reply =
            self.call::<_, { codec::PAGE_REQUEST }>(Opcode::BackupPage, request, timeout).await?;
        decode_page(&reply).map_err(|_| SubmitError::Lost)?
    }
}
