//! Client operations for backup and restore.

use std::time::Instant;

use protocol::{RecordName, Timestamp};

use super::Client;
use crate::control::backup_pages::{Page, PageRequest};
use crate::error::SubmitError;
use crate::types::{NodeId, ShardId};

impl Client {
    /// The time up to which a cluster in quarantine knows every key; [`Timestamp::ZERO`] if keys of
    /// any age may be absent. `None` if the cluster is not in quarantine.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn known_until(&self, deadline: Instant) -> Result<Option<Timestamp>, SubmitError> {
        // A restore gives all shards the same time, because it may distribute keys differently.
        let (_, page) = self.first_page(self.any_shard(), &PageRequest::State, deadline).await?;
        Ok(page.state.in_quarantine.then_some(page.state.known_until))
    }

    /// The time from which the shards count the age of an unknown key. That is
    /// [`Client::known_until`], or zero once cluster time has fallen behind since the restore.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn unknown_since(&self, deadline: Instant) -> Result<Timestamp, SubmitError> {
        let (_, page) = self.first_page(self.any_shard(), &PageRequest::State, deadline).await?;
        let has_lagged = page.extension.clock.may_understate_quarantine(page.state.position.epoch);
        Ok(if has_lagged { Timestamp::ZERO } else { page.state.known_until })
    }

    /// Whether a shard is in quarantine; `None` while a restore is still filling it.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn is_quarantined(
        &self,
        shard: ShardId,
        deadline: Instant,
    ) -> Result<Option<bool>, SubmitError> {
        let (_, page) = self.first_page(shard, &PageRequest::State, deadline).await?;
        Ok((!page.state.is_filling).then_some(page.state.in_quarantine))
    }

    /// The shards that requests use, in order, including those that are draining.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        self.inner.router.shard_ids()
    }

    /// A shard that requests use: the newest, which is the least likely to be dropped.
    pub(crate) fn any_shard(&self) -> ShardId {
        self.shards().last().unwrap_or(ShardId(0))
    }

    /// The shard that a name belongs to.
    pub fn shard_of(&self, name: &RecordName) -> ShardId {
        self.inner.router.shard_of(name)
    }

    /// The first page of a shard, from its leader, and which node that is.
    pub(crate) async fn first_page(
        &self,
        shard: ShardId,
        request: &PageRequest,
        deadline: Instant,
    ) -> Result<(NodeId, Page), SubmitError> {
        self.inner.control.backup.first_page(shard, request, deadline).await
    }

    /// A further page, from the node that gave the first one.
    pub(crate) async fn next_page(
        &self,
        node: NodeId,
        shard: ShardId,
        request: &PageRequest,
        deadline: Instant,
    ) -> Result<Page, SubmitError> {
        self.inner.control.backup.page_of(node, shard, request, deadline).await
    }
}
