//! Client operations for previous key schemes and earlier policy versions.

use std::sync::Arc;
use std::time::Instant;

use protocol::naming::{NameStatus, Qualifier};
use protocol::{Fence, RecordName};

use super::Client;
use crate::control::census::{CensusPage, CensusRequest};
use crate::error::SubmitError;
use crate::meta::{Change, Meta, PolicyDocument, PreviousSchemes, Refusal};
use crate::types::ShardId;

impl Client {
    /// A client that submits claims, imports and expiries with `qualifier`.
    #[must_use]
    pub fn qualified(&self, qualifier: Qualifier) -> Self {
        Self { inner: self.inner.clone(), qualifier: Some(qualifier) }
    }

    /// The local metadata, and the previous key schemes of its policy.
    pub fn former_namings(&self) -> (Arc<Meta>, PreviousSchemes) {
        let (metadata, namings, _) = self.naming_state();
        (metadata, namings)
    }

    /// Replaces the previous key schemes, together with `change` if there is one. Without, it is
    /// refused if they or the policy have changed since version `base`.
    ///
    /// # Errors
    /// As [`Client::change`].
    pub async fn change_namings(
        &self,
        base: u64,
        change: Option<Change>,
        namings: PreviousSchemes,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        self.inner.control.metadata.change_namings(base, change, None, namings, deadline).await
    }

    /// Looks up `name` on a replica that has reached the naming version `naming`: the local one if
    /// possible. Unless `linearizable`, a generation that it reports may have ended since.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn name_status(
        &self,
        name: &RecordName,
        naming: u64,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<NameStatus, SubmitError> {
        self.inner.router.name_status(name, naming, linearizable, deadline).await
    }

    /// Raises every shard's fence counter to the highest among them, and returns that fence.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn align_fences(&self, deadline: Instant) -> Result<Fence, SubmitError> {
        let router = &self.inner.router;
        let highest = router.raise_fences(self.shards(), Fence::new(0, 0), deadline).await?;
        router.raise_fences(self.shards(), highest, deadline).await?;
        Ok(highest)
    }

    /// Reads one page of a shard's census.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn census(
        &self,
        shard: ShardId,
        request: &CensusRequest,
        deadline: Instant,
    ) -> Result<CensusPage, SubmitError> {
        self.inner.control.census.page(shard, request, deadline).await
    }

    /// Whether this process leads the meta group, as far as it knows.
    pub fn leads_metadata(&self) -> bool {
        let router = &self.inner.router;
        router.leader(ShardId::META) == Some(router.own())
            && !router.transport().processes().is_rejected()
    }

    /// The earlier policies that the cluster keeps, oldest first, without their text and terms.
    pub fn policy_history(&self) -> Vec<PolicyDocument> {
        let state = self.inner.router.meta_state();
        state.summary.history.versions.iter().map(|(policy, _)| policy.clone()).collect()
    }

    /// Reads an earlier policy; `None` if it is not kept.
    ///
    /// # Errors
    /// `NoLeader` if no reachable node has its text.
    pub async fn earlier_policy(
        &self,
        version: u64,
    ) -> Result<Option<PolicyDocument>, SubmitError> {
        self.inner.router.earlier_policy(version).await
    }
}
