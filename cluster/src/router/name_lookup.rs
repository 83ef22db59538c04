//! Looks up former record names, and aligns the shards' fence counters.
//!
//! No generation starts before a boundary once its barrier has been applied. That a name has none
//! is therefore permanent, and any replica that has applied the barrier may report it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use protocol::naming::{NameStatus, Qualifier};
use protocol::{Command, Fence, RecordName};
use serde::{Deserialize, Serialize};

use super::follower_read::READ_TIMEOUT;
use super::shard_commands::persist;
use super::timing::{deadline_after, time_left};
use super::{RemoteLeader, Router, submit_here};
use crate::clock;
use crate::codec;
use crate::error::SubmitError;
use crate::runtime::task;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

/// How long a process without a replica waits for the nearest one before it tries the leader.
const NEAREST_TIMEOUT: Duration = Duration::from_millis(500);

const NO_FENCE: Fence = Fence::new(0, 0);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct NameLookup {
    name: RecordName,
    /// The naming version that the replica must have reached.
    naming: u64,
    source: Source,
    timeout_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Source {
    /// Any replica's applied state.
    Replica,
    /// The leader, after a log entry that removes the record if it has expired.
    Log,
    /// Like `Log`, and the entry raises the fence counter. Allowed during a restore.
    RaisingFences(Fence),
}

pub(super) type NameLookupResult = Result<NameStatus, SubmitError>;

impl Router {
    /// The status of `name` on a replica with at least the naming version `naming`. Unless
    /// `linearizable`, a generation that it reports may have ended.
    pub(crate) async fn name_status(
        &self,
        name: &RecordName,
        naming: u64,
        linearizable: bool,
        until: Instant,
    ) -> NameLookupResult {
        if name.is_too_long() {
            return Err(SubmitError::NameTooLong);
        }
        let id = self.shard_of(name);
        if !linearizable && let Ok(status) = self.applied_status(id, name, naming).await {
            return Ok(status);
        }
        Box::pin(self.remote_status(name, naming, linearizable, until)).await
    }

    async fn remote_status(
        &self,
        name: &RecordName,
        naming: u64,
        linearizable: bool,
        until: Instant,
    ) -> NameLookupResult {
        let id = self.shard_of(name);
        if !linearizable
            && self.shard(id).is_none()
            && let Some(nearest) = self.nearest_replica(id)
        {
            let soon = until.min(clock::now() + NEAREST_TIMEOUT);
            let replica = self.remote_leader(nearest, id);
            if let Ok(status) = replica.applied_status(name, naming, soon).await {
                return Ok(status);
            }
        }
        let lookup = NameLookup { name: name.clone(), naming, source: Source::Log, timeout_ms: 0 };
        self.leader_status(id, &lookup, until).await
    }

    /// Raises the fence counters of `shards` to at least `floor`, and returns the highest.
    pub(crate) async fn raise_fences(
        &self,
        shards: impl Iterator<Item = ShardId>,
        floor: Fence,
        until: Instant,
    ) -> Result<Fence, SubmitError> {
        let (name, source) = (RecordName::from_bytes(Vec::new()), Source::RaisingFences(floor));
        let lookup = NameLookup { name, naming: 0, source, timeout_ms: 0 };
        let raised = shards.map(|id| self.leader_status(id, &lookup, until));
        let fences = try_join_all(raised).await?.into_iter().map(|status| status.last_fence);
        Ok(fences.max().unwrap_or(NO_FENCE))
    }

    async fn leader_status(
        &self,
        id: ShardId,
        lookup: &NameLookup,
        until: Instant,
    ) -> NameLookupResult {
        let attempt = |until| async move {
            let Some(remote) = self.route(id)? else {
                return self.status_here(id, lookup, until).await;
            };
            self.response_of(&remote, remote.name_status(lookup.clone(), until)).await
        };
        persist(until, |until| self.retry(id, until, attempt)).await
    }

    async fn status_here(
        &self,
        id: ShardId,
        lookup: &NameLookup,
        until: Instant,
    ) -> NameLookupResult {
        let shard = self.shard(id).ok_or(SubmitError::NoLeader)?;
        let expire = Command::Expire { name: lookup.name.clone() };
        match lookup.source {
            Source::Replica => {}
            Source::Log => drop(submit_here(&shard, expire, None, until).await?),
            Source::RaisingFences(floor) => {
                submit_here(&shard, expire, Some(Qualifier::FenceFloor(floor)), until).await?;
                return Ok(NameStatus::of(None, shard.replica().counters().last_fence));
            }
        }
        self.applied_status(id, &lookup.name, lookup.naming).await
    }

    pub(super) async fn applied_status(
        &self,
        id: ShardId,
        name: &RecordName,
        naming: u64,
    ) -> NameLookupResult {
        let shard = self.shard(id).filter(|shard| !shard.replica().is_sidelined());
        let shard = shard.ok_or(SubmitError::NoLeader)?;
        let replica = shard.replica();
        let before = replica.counters();
        before.require_naming(naming)?;
        let record = replica.peek_within(name, READ_TIMEOUT).await.ok_or(SubmitError::TimedOut)?;
        // A snapshot may have replaced the records, or the replica may have been dropped.
        let after = replica.counters();
        after.require_naming(naming)?;
        let is_kept = self.shard(id).is_some_and(|current| Arc::ptr_eq(&current, &shard));
        match record {
            Ok(record) if is_kept => Ok(NameStatus::of(record.as_ref(), after.last_fence)),
            _ => Err(SubmitError::NoLeader),
        }
    }

    /// Serves [`Opcode::LookUpName`].
    pub(crate) fn serve_name_lookup(self: Arc<Self>, id: ShardId, body: &[u8], reply: Reply) {
        let lookup = codec::decode::<NameLookup>(codec::NAME_LOOKUP, body).ok();
        let Some(lookup) = lookup.filter(|lookup| !lookup.name.is_too_long()) else {
            tracing::warn!(shard = id.0, "name lookup is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let status = self.status_here(id, &lookup, deadline_after(lookup.timeout_ms)).await;
            reply.send(codec::encode(codec::NAME_STATUS, &status).into());
        });
    }
}

impl RemoteLeader<'_> {
    /// The status of `name` in the applied state of this node's replica.
    pub(super) async fn applied_status(
        &self,
        name: &RecordName,
        naming: u64,
        until: Instant,
    ) -> NameLookupResult {
        let lookup =
            NameLookup { name: name.clone(), naming, source: Source::Replica, timeout_ms: 0 };
        self.name_status(lookup, until).await
    }

    async fn name_status(&self, lookup: NameLookup, until: Instant) -> NameLookupResult {
        let timeout = time_left(until)?;
        let lookup = NameLookup { timeout_ms: timeout.as_millis() as u64, ..lookup };
        let call = self.call::<_, { codec::NAME_LOOKUP }>(Opcode::LookUpName, &lookup, timeout);
        codec::decode::<NameLookupResult>(codec::NAME_STATUS, &call.await?)
            .map_err(|_| SubmitError::Lost)?
    }
}
