//! Client operations on the audit log, sealed constants and partly ended quarantines.

use std::time::Instant;

use bytes::Bytes;

use super::Client;
use crate::codec;
use crate::control::queries::{Answer, Query};
use crate::error::SubmitError;
use crate::meta::{
    AnnexChange, AuditId, ChangeOutcome, EndedScope, MetaCommand, Refusal, StoredConstant,
};
use crate::raft::RecordPage;
use crate::types::ShardId;

/// The size of a page of [`Client::audit_entries`].
const AUDIT_PAGE_BYTES: usize = 128 << 10;

impl Client {
    /// Stores entries of the audit log, replacing those with the same IDs, or removes them if
    /// `None`. The entries are opaque to the cluster, and together must be below 1 MiB.
    ///
    /// # Errors
    /// As [`Client::change`]; the call is safe to repeat.
    pub async fn write_audit(
        &self,
        entries: Vec<(AuditId, Option<Bytes>)>,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        self.change_annex(0, AnnexChange::Audit(entries), deadline).await
    }

    /// The next entries of the audit log that are older than `before`, newest first. Empty at the
    /// end of the log.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn audit_entries(
        &self,
        before: Option<AuditId>,
        deadline: Instant,
    ) -> Result<Vec<(AuditId, Bytes)>, SubmitError> {
        let after = before.map(|id| id.name().into());
        let page = self.records_after(ShardId::META, after, 0, AUDIT_PAGE_BYTES, deadline).await?;
        let entry = |(name, stored): &(Bytes, Bytes)| {
            AuditId::from_name(name).zip(codec::decode(codec::AUDIT_ENTRY, stored).ok())
        };
        page.entries.iter().map(entry).collect::<Option<_>>().ok_or(SubmitError::Lost)
    }

    /// A page of a group's stored records after a name, from a leader that has applied an index.
    pub(crate) async fn records_after(
        &self,
        shard: ShardId,
        after: Option<Bytes>,
        applied: u64,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<RecordPage, SubmitError> {
        let query = Query::Records { after, applied, bytes_max };
        match self.inner.control.queries.ask(shard, &query, deadline).await? {
            Answer::Records(page) => Ok(page),
            _ => Err(SubmitError::Lost),
        }
    }

    /// The local copy of a [constant](Client::constant) in either form, and the metadata version
    /// that it was read at.
    pub fn stored_constant(&self, name: &str) -> (Option<StoredConstant>, u64) {
        let state = self.inner.router.meta_state();
        let plain = state.summary.extension.constants.get(name).copied().map(StoredConstant::Plain);
        let sealed = || state.summary.annex.sealed.get(name).cloned().map(StoredConstant::Sealed);
        (plain.or_else(sealed), state.version)
    }

    /// Creates a constant or changes its form, provided that the metadata is still at `version`.
    /// Returns once the local copy shows the change, or what prevented it.
    ///
    /// # Errors
    /// As [`Client::change`].
    pub async fn store_constant(
        &self,
        version: u64,
        (name, value): (&str, StoredConstant),
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let change = AnnexChange::Constant(name.to_owned(), value);
        let outcome = self.change_annex(version, change, deadline).await?;
        if let Ok(version) | Err(Refusal::Stale(version)) = outcome {
            self.await_version(version, deadline).await?;
        }
        Ok(outcome)
    }

    /// Ends the quarantine for a tenant or an operation.
    ///
    /// # Errors
    /// As [`Client::change`]; the call is safe to repeat. Gets [`Refusal::TooLong`] beyond
    /// [`ENDED_SCOPES_MAX`](crate::meta::ENDED_SCOPES_MAX).
    pub async fn end_quarantine_for(
        &self,
        scope: EndedScope,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let outcome = self.extend(0, MetaCommand::EndScope(scope), deadline).await?;
        if let Ok(version) = outcome {
            self.await_version(version, deadline).await?;
        }
        Ok(outcome)
    }

    /// Passes to `read` the local copy of the latest quarantine, and its scopes that have ended.
    /// Cheap enough to call for every request.
    pub fn with_quarantine<T>(
        &self,
        read: impl FnOnce(&crate::meta::Quarantine, &[EndedScope]) -> T,
    ) -> Option<T> {
        let state = self.inner.router.meta_state();
        let (quarantine, ended) = (state.quarantine.as_ref()?, &state.summary.annex.ended[..]);
        let is_current = ended.first().is_some_and(|scope| scope.epoch == quarantine.epoch);
        Some(read(quarantine, if is_current { ended } else { &[] }))
    }

    async fn change_annex(
        &self,
        base: u64,
        change: AnnexChange,
        deadline: Instant,
    ) -> Result<ChangeOutcome, SubmitError> {
        self.extend(base, MetaCommand::Annex(change), deadline).await
    }
}
