//! Changes the cluster metadata.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::clock;
use crate::codec::{self, Enveloped};
use crate::error::SubmitError;
use crate::features::OLDEST;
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

/// Changes the cluster metadata through the leader of the meta group.
pub(crate) struct MetadataService {
    pub(super) router: Arc<Router>,
    /// When a rename's coordinator last sent a heartbeat to this node.
    driven: Mutex<Option<Instant>>,
}

impl MetadataService {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self { router, driven: Mutex::default() }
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
        if !opens_window(&change) {
            self.router.features.active.check(&change)?;
        }
        let Some(remote) = self.router.route(ShardId::META)? else {
            return self.change_here(base, change, until).await;
        };
        self.router.note_response(&remote, remote.change(base, change, until).await)
    }

    async fn change_here(&self, base: u64, change: MetaCommand, until: Instant) -> ChangeResult {
        if !opens_window(&change) {
            self.router.features.active.require_window()?;
        }
        let group = self.router.replica(ShardId::META).filter(|group| group.takes_proposals());
        let group = group.ok_or(SubmitError::NoLeader)?;
        let entry = Proposal { at: self.router.guard().time(), base, command: change };
        let (done, changed) = oneshot::channel();
        let body = Bytes::from(entry.encode());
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
}

/// Whether `change` may be proposed before [`OLDEST`] is active.
fn opens_window(change: &MetaCommand) -> bool {
    matches!(change, MetaCommand::Activate(OLDEST..))
}

impl RemoteLeader<'_> {
    /// Forwards a metadata change.
    pub(crate) async fn change(
        &self,
        base: u64,
        change: MetaCommand,
        until: Instant,
    ) -> ChangeResult {
        let timeout = time_left(until)?;
        let timeout_ms = timeout.as_millis() as u64;
        let body = ForwardChange { base, change, timeout_ms }.encode();
        let reply = self.send(Opcode::ChangeMetadata, body.into(), timeout).await?;
        codec::decode::<ChangeResult>(codec::CHANGE_RESPONSE, &reply)
            .map_err(|_| SubmitError::Lost)?
    }
}
