//! Changes the cluster metadata, and finds the records that a change affects.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::scan_limiter::ScanLimiter;
use crate::clock;
use crate::codec::{self, Encoding, Enveloped};
use crate::error::SubmitError;
use crate::meta::{self, Change, INLINE_POLICY_BYTES_MAX, MetaCommand, Proposal};
use crate::router::timing::{deadline_after, time_left};
use crate::router::{RemoteLeader, Router};
use crate::runtime::task;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

/// The interval between rename heartbeats.
const DRIVE_INTERVAL: Duration = Duration::from_millis(500);

/// A forwarded metadata change.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForwardChange {
    pub(crate) base: u64,
    pub(crate) change: MetaCommand,
    pub(crate) timeout_ms: u64,
}

pub(super) type ChangeResult = Result<meta::ChangeOutcome, SubmitError>;

/// Tenants and operations that have live records.
pub(crate) type Operations = BTreeSet<(String, String)>;

/// The largest list of one shard: about ten operations for each of 50,000 tenants. Every unlisted
/// path counts as an operation.
const OPERATIONS_BYTES_MAX: usize = 20 << 20;

pub(super) type OperationsResult = Result<Operations, SubmitError>;

/// Changes the cluster metadata through the leader of the meta group.
pub(crate) struct MetadataService {
    pub(super) router: Arc<Router>,
    scans: ScanLimiter,
    /// When a rename's coordinator last sent a heartbeat to this node.
    driven: Mutex<Option<Instant>>,
}

impl MetadataService {
    pub(super) fn new(router: Arc<Router>, scans: ScanLimiter) -> Self {
        Self { router, scans, driven: Mutex::default() }
    }

    /// Submits a change to the meta group's leader, and retries definite errors.
    ///
    /// # Errors
    /// See [`SubmitError`]. After an indefinite error, the metadata shows whether the change was
    /// applied. The base version makes a retry safe.
    pub(crate) async fn change(&self, base: u64, change: Change, until: Instant) -> ChangeResult {
        if change.policy_bytes() > INLINE_POLICY_BYTES_MAX {
            return self.upload(base, change, until).await;
        }
        self.propose(base, MetaCommand::Change(change), until).await
    }

    /// Commits one entry to the meta group's log, and retries definite errors.
    pub(crate) async fn propose(
        &self,
        base: u64,
        change: MetaCommand,
        until: Instant,
    ) -> ChangeResult {
        self.router
            .retry(ShardId::META, until, |until| self.try_change(base, change.clone(), until))
            .await
    }

    async fn try_change(&self, base: u64, change: MetaCommand, until: Instant) -> ChangeResult {
        let forward = || ForwardChange { base, change: change.clone(), timeout_ms: 0 };
        self.router.features.active.check(&change, || forward().encode_legacy().is_some())?;
        let Some(remote) = self.router.route(ShardId::META)? else {
            return self.change_here(base, change, until).await;
        };
        let encoding = self.router.features.encoding();
        self.router.note_response(&remote, remote.change(base, change, encoding, until).await)
    }

    async fn change_here(&self, base: u64, change: MetaCommand, until: Instant) -> ChangeResult {
        let group = self.router.replica(ShardId::META).filter(|group| group.takes_proposals());
        let group = group.ok_or(SubmitError::NoLeader)?;
        let entry = Proposal { at: self.router.guard().time(), base, command: change };
        let (done, changed) = oneshot::channel();
        let body = Bytes::from(entry.encode(self.router.features.encoding()));
        // The caller may have stopped waiting.
        let response = |changed| drop(done.send(changed));
        group.propose_change(body, response).await.map_err(|_| SubmitError::Lost)?;
        match tokio::time::timeout_at(until.into(), changed).await {
            Ok(Ok(Ok(changed))) => {
                // Lets local callers read their own write.
                self.router.update_metadata(group.meta().borrow().clone());
                Ok(changed)
            }
            Ok(Ok(Err(error))) => Err(error),
            Ok(Err(_)) => Err(SubmitError::Lost),
            Err(_) => Err(SubmitError::TimedOut),
        }
    }

    /// Serves a request forwarded by another process.
    pub(crate) fn serve_change(self: Arc<Self>, body: &[u8], reply: Reply) {
        let Ok(forward) = ForwardChange::decode(body) else {
            tracing::warn!("forwarded change is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let until = deadline_after(forward.timeout_ms);
            let changed = self.change_here(forward.base, forward.change, until).await;
            reply.send(codec::encode(codec::CHANGE_RESPONSE, &changed).into());
        });
    }

    /// Sends rename heartbeats while polled. No claim is granted during a rename, so the meta
    /// group's leader rolls it back if the heartbeats stop. Never resolves.
    pub(crate) async fn drive(&self) -> Infallible {
        loop {
            match self.router.route(ShardId::META) {
                Ok(None) => self.driven(),
                Ok(Some(remote)) => {
                    // The next heartbeat replaces a lost one.
                    drop(remote.send(Opcode::RenameHeartbeat, Bytes::new(), DRIVE_INTERVAL).await);
                }
                Err(_) => {}
            }
            tokio::time::sleep(DRIVE_INTERVAL).await;
        }
    }

    /// Records a rename heartbeat.
    pub(crate) fn serve_drive(&self, reply: Reply) {
        self.driven();
        reply.send(Bytes::new());
    }

    fn driven(&self) {
        *self.driven.lock().expect("nothing panics while it holds it") = Some(clock::now());
    }

    /// When the last rename heartbeat arrived.
    pub(crate) fn last_driven(&self) -> Option<Instant> {
        *self.driven.lock().expect("nothing panics while it holds it")
    }

    /// Scans a shard on its leader for the tenants and operations that have live records.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried. `Overloaded` if the list is too large.
    pub(crate) async fn operations(&self, id: ShardId, until: Instant) -> OperationsResult {
        self.router.retry(id, until, |until| self.try_operations(id, until)).await
    }

    async fn try_operations(&self, id: ShardId, until: Instant) -> OperationsResult {
        let Some(remote) = self.router.route(id)? else { return self.operations_here(id).await };
        self.router.note_response(&remote, remote.operations(until).await)
    }

    async fn operations_here(&self, id: ShardId) -> OperationsResult {
        let shard = self.router.shard(id).filter(|shard| !shard.replica().is_fenced());
        let shard = shard.ok_or(SubmitError::NoLeader)?;
        let leader = shard.replica().applies_announced().await?;
        let permit = self.scans.acquire().await?;
        let now = self.router.guard().stamp().map_err(|_| SubmitError::ClockNotTrusted)?;
        let found = leader.operations(now, OPERATIONS_BYTES_MAX, permit).await;
        found.map_err(|_| SubmitError::Stopping)?.ok_or(SubmitError::Overloaded)
    }

    /// Serves a request forwarded by another process.
    pub(crate) fn serve_operations(self: Arc<Self>, id: ShardId, reply: Reply) {
        task::spawn(async move {
            let found = self.operations_here(id).await;
            reply.send(codec::encode(codec::OPERATIONS_RESPONSE, &found).into());
        });
    }
}

impl RemoteLeader<'_> {
    /// Forwards a metadata change.
    pub(crate) async fn change(
        &self,
        base: u64,
        change: MetaCommand,
        encoding: Encoding,
        until: Instant,
    ) -> ChangeResult {
        let timeout = time_left(until)?;
        let timeout_ms = timeout.as_millis() as u64;
        let body = ForwardChange { base, change, timeout_ms }.encode(encoding);
        let reply = self.send(Opcode::ChangeMetadata, body.into(), timeout).await?;
        codec::decode::<ChangeResult>(codec::CHANGE_RESPONSE, &reply)
            .map_err(|_| SubmitError::Lost)?
    }

    /// Which operations have live records in the shard.
    pub(crate) async fn operations(&self, until: Instant) -> OperationsResult {
        let timeout = time_left(until)?;
        let reply =
            self.call::<_, { codec::EMPTY_REQUEST }>(Opcode::ListOperations, &(), timeout).await?;
        codec::decode::<OperationsResult>(codec::OPERATIONS_RESPONSE, &reply)
            .map_err(|_| SubmitError::Lost)?
    }
}
