//! The cluster metadata that the double of the unit tests lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use cluster::backup::BackupStatus;
use cluster::meta::{
    Change, EndedScope, Meta, PlacementError, PolicyDocument, PreviousSchemes, Quarantine, Refusal,
    ShardSet, Zones,
};
use cluster::{Address, Client, HealingStatus, NodeId, SubmitError};
use protocol::Timestamp;

use super::Store;

type Changed = Result<Result<u64, Refusal>, SubmitError>;
type Planned = Result<Option<Change>, PlacementError>;

/// Each method is documented at the [`Client`] method of the same name.
impl Store {
    pub(crate) fn with_quarantine<T>(
        &self,
        read: impl FnOnce(&Quarantine, &[EndedScope]) -> T,
    ) -> Option<T> {
        match self {
            Self::Cluster(client, _) => client.with_quarantine(read),
            #[cfg(test)]
            Self::Memory(memory) => memory
                .with_shard(|shard| shard.quarantine.clone())
                .map(|(it, scopes)| read(&it, &scopes)),
        }
    }

    pub(crate) fn inherits_quarantine(&self) -> bool {
        self.client().is_some_and(Client::inherits_quarantine)
    }

    pub(crate) async fn unknown_since(&self, deadline: Instant) -> Option<Timestamp> {
        self.client()?.unknown_since(deadline).await.ok()
    }

    pub(crate) async fn end_quarantine_for(&self, scope: EndedScope, deadline: Instant) -> Changed {
        let Some(client) = self.client() else { return Ok(Err(Refusal::State)) };
        client.end_quarantine_for(scope, deadline).await
    }

    pub(crate) fn naming_state(&self) -> (Arc<Meta>, PreviousSchemes, Arc<[ShardSet]>) {
        let plain = || (self.meta().borrow().clone(), PreviousSchemes::default(), Arc::default());
        self.client().map_or_else(plain, Client::naming_state)
    }

    pub(crate) fn policy_history(&self) -> Vec<PolicyDocument> {
        self.client().map(Client::policy_history).unwrap_or_default()
    }

    pub(crate) async fn earlier_policy(
        &self,
        version: u64,
    ) -> Result<Option<PolicyDocument>, SubmitError> {
        let Some(client) = self.client() else { return Ok(None) };
        client.earlier_policy(version).await
    }

    pub(crate) async fn backup_status(&self) -> Option<BackupStatus> {
        self.client()?.backup_status().await
    }

    pub(crate) fn hold_reason(&self) -> Option<String> {
        self.client()?.hold_reason()
    }

    pub(crate) fn healing(&self) -> Option<HealingStatus> {
        self.client().map(Client::healing)
    }

    pub(crate) fn recommended_shards(&self, set: &ShardSet) -> Option<u16> {
        self.client()?.recommended_shards(set)
    }

    pub(crate) fn zones(&self) -> Zones {
        self.client().map(Client::zones).unwrap_or_default()
    }

    pub(crate) async fn set_zone(
        &self,
        base: u64,
        zone: (NodeId, String),
        addition: Option<(Change, Address)>,
        deadline: Instant,
    ) -> Changed {
        let Some(client) = self.client() else { return Ok(Err(Refusal::State)) };
        client.set_zone(base, zone, addition, deadline).await
    }

    pub(crate) fn removal(&self, meta: &Meta, node: NodeId, reached: &BTreeSet<NodeId>) -> Planned {
        match self.client() {
            Some(client) => client.removal(node, reached),
            None => Ok(meta.removal(node, reached)?),
        }
    }

    pub(crate) fn relocation(
        &self,
        meta: &Meta,
        shard: u16,
        (from, to): (NodeId, NodeId),
        reached: &BTreeSet<NodeId>,
    ) -> Planned {
        match self.client() {
            Some(client) => client.relocation(shard, (from, to), reached),
            None => Ok(meta.relocation(shard, from, to, reached)?),
        }
    }
}
