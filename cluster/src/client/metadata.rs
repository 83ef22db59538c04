//! Client operations that read and change the cluster metadata.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use protocol::ShardPosition;
use protocol::command::ShardCommand;
use tokio::sync::watch;

use super::Client;
use crate::error::SubmitError;
use crate::features::FeatureStatus;
use crate::meta::{Change, Meta, Refusal};
use crate::types::ShardId;

impl Client {
    /// The cluster's feature version, and the members that an upgrade is waiting for.
    pub fn features(&self) -> FeatureStatus {
        self.inner.router.feature_status(&self.inner.router.metadata())
    }

    /// The active feature version. Cheap enough to call for every request.
    pub fn feature_version(&self) -> u16 {
        self.inner.router.features.active()
    }

    /// Subscribes to the cluster metadata. Its version is 0 until the cluster is formed.
    pub fn meta(&self) -> watch::Receiver<Arc<Meta>> {
        self.inner.router.meta()
    }

    /// Changes the metadata unless a conflicting change followed version `base`.
    ///
    /// # Errors
    /// See [`SubmitError`]; a refusal is returned in the inner result. After an indefinite error,
    /// [`Client::meta`] shows whether the change was applied.
    pub async fn change(
        &self,
        base: u64,
        change: Change,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        self.inner.control.metadata.change(base, change, deadline).await
    }

    /// Sends rename heartbeats while polled. No claim is granted during a rename, so the meta
    /// group's leader rolls it back if the heartbeats stop. Never resolves.
    pub async fn drive(&self) -> Infallible {
        self.inner.control.metadata.drive().await
    }

    /// Submits a shard-wide command and returns the shard's position after it.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried, because these commands are idempotent.
    pub async fn order(
        &self,
        shard: ShardId,
        order: ShardCommand,
        deadline: Instant,
    ) -> Result<ShardPosition, SubmitError> {
        self.inner.router.order(shard, order, deadline).await
    }
}
