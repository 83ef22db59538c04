//! Hedges a claim to a distant leader with a read from the nearest replica.

use std::sync::Arc;
use std::time::Duration;

use protocol::naming::Qualifier;
use protocol::{Claim, Command, CommandOutput};
use serde::{Deserialize, Serialize};

use super::{ClaimError, Router};
use crate::clock;
use crate::codec::Enveloped;
use crate::flow::Claimant;
use crate::runtime::task;
use crate::timings::AGE_MAX;
use crate::transport::rpc::Opcode;
use crate::transport::{Reply, Request};
use crate::types::{NodeId, ShardId};

/// A replay from applied state, and the age of its read index.
#[derive(Serialize, Deserialize)]
pub(crate) struct FollowerReplay {
    pub(crate) decided: CommandOutput,
    pub(crate) age_ms: u64,
}

impl Router {
    /// Like [`Router::claim`], but the nearest replica may replay a completed request first.
    pub(crate) async fn submit_or_repeat(
        &self,
        claim: Claim,
        qualifier: Option<Qualifier>,
        claimant: Option<Claimant>,
        deadline: std::time::Instant,
    ) -> Result<CommandOutput, ClaimError> {
        // The caller has already tried a local replica, and a remote one gets no qualifier.
        if claim.name.is_too_long()
            || self.shard(self.shard_of(&claim.name)).is_some()
            || matches!(qualifier, Some(Qualifier::FormerName { .. }))
        {
            return self.claim(&Command::Claim(claim), qualifier, claimant, deadline).await;
        }
        // Boxed, so that a node with a replica does not copy its state.
        Box::pin(self.submit_hedged(claim, qualifier, claimant, deadline)).await
    }

    async fn submit_hedged(
        &self,
        claim: Claim,
        qualifier: Option<Qualifier>,
        claimant: Option<Claimant>,
        deadline: std::time::Instant,
    ) -> Result<CommandOutput, ClaimError> {
        let request = claim.clone();
        let command = Command::Claim(claim);
        tokio::select! {
            biased;
            decided = self.claim(&command, qualifier, claimant, deadline) => decided,
            // The in-flight claim cannot be granted, because the record is complete.
            Some(repeated) = self.read_nearby(&request) => Ok(repeated),
        }
    }

    /// Requests a replay from the nearest replica. This helps even if that is the leader, because
    /// the claim waits for a quorum.
    async fn read_nearby(&self, claim: &Claim) -> Option<CommandOutput> {
        let id = self.shard_of(&claim.name);
        let nearest = self.nearest_replica(id)?;
        let requested = clock::now();
        let body = claim.encode().into();
        let request = Request { kind: Opcode::FollowerRead.into(), shard: id, body };
        let reply = self.transport.call(nearest, request, AGE_MAX).await.ok()?;
        let repeated = Option::<FollowerReplay>::decode(&reply);
        if repeated.is_err() {
            tracing::warn!(node = nearest.0, "follower read response is unreadable");
        }
        let FollowerReplay { decided, age_ms } = repeated.ok()??;
        // Forgetting a record waits only `AGE_MAX`, so transit time counts too.
        let age = Duration::from_millis(age_ms) + clock::now().saturating_duration_since(requested);
        (age <= AGE_MAX).then_some(decided)
    }

    /// The connected replica of a shard with the lowest round-trip time.
    pub(super) fn nearest_replica(&self, id: ShardId) -> Option<NodeId> {
        let metadata = self.metadata.borrow().clone();
        let replicas = &metadata.shards.get(usize::from(id.0))?.replicas;
        let connected = self.transport.connected().into_iter();
        let able = connected.filter(|node| replicas.contains(node));
        able.min_by_key(|node| (self.guard.distance(*node), *node))
    }

    /// Serves [`Opcode::FollowerRead`].
    pub(crate) fn serve_follower_read(self: Arc<Self>, body: &[u8], reply: Reply) {
        let Ok(claim) = Claim::decode(body) else {
            tracing::warn!("follower read request is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let repeated = self.replay_local(&claim, None).await.map(|(decided, age)| {
                // Rounded up, so that the age is never understated.
                FollowerReplay { decided, age_ms: age.as_millis() as u64 + 1 }
            });
            reply.send(repeated.encode().into());
        });
    }
}
