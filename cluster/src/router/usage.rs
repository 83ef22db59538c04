//! Fetches tenants' quota usage from the leaders of shards without a local replica.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::Router;
use crate::codec;
use crate::error::SubmitError;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::{NodeId, ShardId};

/// The request timeout. A later response would be stale.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
pub(super) struct UsageRequest {
    shards: Vec<u16>,
    tenants: Vec<String>,
}

/// The record count and bytes of each tenant.
pub(crate) type Usage = Vec<(u64, u64)>;

impl Router {
    /// The usage of `tenants` in shards without a local replica, and whether the leaders of all of
    /// them responded.
    pub(crate) async fn usage_elsewhere(&self, tenants: &[String]) -> (Usage, bool) {
        let (mut leaders, mut is_complete) = (BTreeMap::<NodeId, Vec<u16>>::new(), true);
        for id in self.shard_ids().filter(|id| self.shard(*id).is_none()) {
            match self.require_leader(id) {
                Ok(leader) => leaders.entry(leader).or_default().push(id.0),
                Err(_) => is_complete = false,
            }
        }
        let responses = leaders.into_iter().map(|(leader, shards)| async move {
            let request = UsageRequest { shards, tenants: tenants.to_vec() };
            let leader = self.remote_leader(leader, ShardId(0));
            let reply = leader
                .call::<_, { codec::USAGE_REQUEST }>(Opcode::Usage, &request, TIMEOUT)
                .await?;
            let usage = codec::decode::<Usage>(codec::USAGE, &reply);
            usage.ok().filter(|usage| usage.len() == tenants.len()).ok_or(SubmitError::Lost)
        });
        let mut sums = vec![(0_u64, 0_u64); tenants.len()];
        for usage in join_all(responses).await {
            is_complete &= usage.is_ok();
            let usage = usage.unwrap_or_default();
            for ((records, bytes), (more_records, more_bytes)) in sums.iter_mut().zip(usage) {
                *records = records.saturating_add(more_records);
                *bytes = bytes.saturating_add(more_bytes);
            }
        }
        (sums, is_complete)
    }

    /// Serves [`Opcode::Usage`].
    pub(crate) fn serve_usage(&self, body: &[u8], reply: Reply) {
        let Ok(request) = codec::decode::<UsageRequest>(codec::USAGE_REQUEST, body) else {
            tracing::warn!("usage request is unreadable");
            return reply.refuse();
        };
        let shards = request.shards.iter().map(|shard| self.shard(ShardId(*shard)));
        // A partial response would understate usage.
        let Some(shards) = shards.collect::<Option<Vec<_>>>() else { return reply.refuse() };
        let used = |tenant: &String| {
            let parts = shards.iter().map(|shard| shard.replica().used_by(tenant));
            parts.fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1))
        };
        let usage: Usage = request.tenants.iter().map(used).collect();
        reply.send(codec::encode(codec::USAGE, &usage).into());
    }
}
