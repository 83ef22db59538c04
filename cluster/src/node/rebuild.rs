//! Decides when a replica with damaged records may be emptied, so that its leader fills it again.
//!
//! An emptied replica keeps its vote and last log position, like one that has left its group, so it
//! helps to elect no candidate that lacks an entry it acknowledged. Its data is deleted only once
//! the shard is known to work without it: until then it may hold the only copy of a record.

use std::time::Instant;

use futures_util::FutureExt;

use super::Inner;
use super::resources::ReplicaFactory;
use crate::error::StartError;
use crate::meta::{Meta, REPLICAS};
use crate::router::fetch_confirmation;
use crate::runtime::metric_names;
use crate::timings::AGE_MAX;
use crate::types::ShardId;

impl ReplicaFactory {
    /// Keeps a damaged replica from starting. Returns `error` if no majority exists without it.
    pub(super) fn set_aside(
        &self,
        id: ShardId,
        error: StartError,
        metadata: &Meta,
    ) -> Result<(), StartError> {
        let placement = metadata.shards.get(usize::from(id.0));
        if placement
            .is_none_or(|it| it.replicas.contains(&self.node) && it.replicas.len() < REPLICAS)
        {
            return Err(error);
        }
        let cause = match error {
            StartError::Damaged { file, what, .. } => format!("{}: {what}", file.display()),
            other => other.to_string(),
        };
        tracing::error!(
            shard = id.0,
            cause,
            "the records are damaged; the replica is rebuilt once the shard has a leader without it"
        );
        self.integrity.add_shards(id.0 + 1);
        self.stores.damaged.lock().expect("no holder panics").insert(id);
        Ok(())
    }

    pub(super) fn is_damaged(&self, id: ShardId) -> bool {
        self.stores.damaged.lock().expect("no holder panics").contains(&id)
    }
}

/// Whether the local replica of a shard is to be emptied now. `begin` is the process start time.
pub(super) async fn is_due(inner: &Inner, id: ShardId, begin: Instant) -> bool {
    if inner.starter.is_damaged(id) {
        // A damaged replica is never started, so a leader confirmed after `begin` has a quorum
        // without it.
        if inner.router.members_since(id, begin).now_or_never().is_none() {
            return false;
        }
    } else if is_outvoted(inner, id).await {
        tracing::error!(shard = id.0, "a majority outvoted the records of this replica");
    } else {
        return false;
    }
    tracing::warn!(shard = id.0, "rebuilding the replica from its peers");
    metrics::counter!(metric_names::REBUILT).increment(1);
    true
}

/// Whether a peer that knows of its difference from this replica leads the shard nevertheless. It
/// can only do so after a majority has confirmed its records.
async fn is_outvoted(inner: &Inner, id: ShardId) -> bool {
    // In a simulation, only a bug makes records differ, and its checks must see them.
    #[cfg(feature = "testing")]
    if let Some(machine) = crate::testing::simulation::Machine::current() {
        return machine.take_rebuild(id);
    }
    for peer in inner.starter.integrity.accusers(id) {
        let Some((report, _)) = fetch_confirmation(&*inner.transport, peer).await else { continue };
        let mut led = report.shards.iter().filter(|led| led.shard == id.0);
        if led.any(|led| u128::from(led.age_ms) <= AGE_MAX.as_millis()) {
            return true;
        }
    }
    false
}
