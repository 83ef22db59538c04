//! Lists indeterminate records across all shards.

use std::time::Instant;

use futures_util::future::try_join_all;
use protocol::{RecordName, Timestamp};
use serde::{Deserialize, Serialize};

use super::timing::{deadline_after, time_left};
use super::{RemoteLeader, Router};
use crate::codec::{self, Enveloped};
use crate::error::SubmitError;
use crate::raft::{IndeterminateRecord, Replica};
use crate::runtime::task;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

/// The maximum page size, which keeps each shard's read short.
const LIST_MAX: usize = 100;

/// A forwarded list request.
#[derive(Serialize, Deserialize)]
pub(super) struct ForwardList {
    pub(super) after: Option<(Timestamp, RecordName)>,
    pub(super) limit: u32,
    pub(super) timeout_ms: u64,
}

pub(super) type ListResult = Result<Vec<IndeterminateRecord>, SubmitError>;

impl Router {
    /// Lists up to `limit` (at most 100) indeterminate records after `after`, oldest first, across
    /// all shards. Reads the leaders' applied state, so a record being resolved may still appear.
    pub(crate) async fn list_indeterminate(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> ListResult {
        let limit = limit.min(LIST_MAX);
        let lists = self.shard_ids().map(|id| {
            let after = &after;
            self.retry(id, deadline, move |deadline| {
                self.try_list(id, after.clone(), limit, deadline)
            })
        });
        Ok(merged(try_join_all(lists).await?, limit))
    }

    /// Like [`Self::list_indeterminate`], for the shards that this process leads.
    pub(crate) async fn indeterminate_led(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> ListResult {
        let (limit, mut lists) = (limit.min(LIST_MAX), Vec::new());
        for (id, shard) in self.shards() {
            if self.leader(id) == Some(self.own) {
                lists.push(list_here(shard.replica(), after.clone(), limit).await?);
            }
        }
        Ok(merged(lists, limit))
    }

    async fn try_list(
        &self,
        id: ShardId,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> ListResult {
        let Some(remote) = self.route(id)? else {
            let shard = self.shard(id).ok_or(SubmitError::NoLeader)?;
            return list_here(shard.replica(), after, limit).await;
        };
        self.note_response(&remote, remote.list(after, limit, deadline).await)
    }

    /// Serves a request forwarded by another process.
    pub(crate) fn serve_list(&self, id: ShardId, body: &[u8], reply: Reply) {
        let Some(shard) = self.shard(id).filter(|shard| !shard.replica().is_sidelined()) else {
            return reply.refuse();
        };
        let Ok(forward) = codec::decode::<ForwardList>(codec::FORWARD_LIST, body) else {
            tracing::warn!(shard = id.0, "forwarded list is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let limit = (forward.limit as usize).min(LIST_MAX);
            let listed = list_here(shard.replica(), forward.after, limit);
            let deadline = deadline_after(forward.timeout_ms);
            let listed = tokio::time::timeout_at(deadline.into(), listed).await;
            let listed: ListResult = listed.unwrap_or(Err(SubmitError::TimedOut));
            reply.send(listed.encode().into());
        });
    }
}

async fn list_here(
    replica: &Replica,
    after: Option<(Timestamp, RecordName)>,
    limit: usize,
) -> ListResult {
    let leader = replica.applies_announced().await?;
    leader.list_indeterminate(after, limit).await.map_err(|_| SubmitError::Stopping)
}

/// The first `limit` of the lists of all shards, the longest indeterminate first.
fn merged(lists: Vec<Vec<IndeterminateRecord>>, limit: usize) -> Vec<IndeterminateRecord> {
    let mut all: Vec<_> = lists.into_iter().flatten().collect();
    all.sort_unstable_by(|a, b| (a.since, &a.name).cmp(&(b.since, &b.name)));
    all.truncate(limit);
    all
}

impl RemoteLeader<'_> {
    /// Lists the shard's indeterminate records.
    pub(crate) async fn list(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> ListResult {
        let timeout = time_left(deadline)?;
        let (limit, timeout_ms) = (limit as u32, timeout.as_millis() as u64);
        let forward = ForwardList { after, limit, timeout_ms };
        let reply = self
            .call::<_, { codec::FORWARD_LIST }>(Opcode::ListIndeterminate, &forward, timeout)
            .await?;
        ListResult::decode(&reply).map_err(|_| SubmitError::Lost)?
    }
}
