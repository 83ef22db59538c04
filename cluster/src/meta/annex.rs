//! Metadata of feature version 7 that concerns recovery: sealed constants, the parts of a
//! quarantine that have ended, and writes to the audit log.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::Timestamp;
use serde::{Deserialize, Serialize};

use super::{QuarantineEnd, Refusal, Summary};

/// The most tenants and operations whose quarantine can end on its own. Replicas must agree on it.
pub const ENDED_SCOPES_MAX: usize = 1000;

/// Constants that the edge has encrypted, by name. A name is never also a plain constant.
pub(crate) type SealedConstants = BTreeMap<String, Bytes>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Annex {
    pub(crate) sealed: SealedConstants,
    pub(crate) ended: Vec<EndedScope>,
}

/// The stored form of a [constant](crate::Client::constant).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredConstant {
    /// The value.
    Plain([u8; 32]),
    /// The value, encrypted with a key that the cluster does not have.
    Sealed(Bytes),
}

/// A tenant, an operation, or one tenant's operation, whose quarantine has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedScope {
    /// The restore epoch of the quarantine.
    pub epoch: u8,
    /// `None` stands for all tenants.
    pub tenant: Option<String>,
    /// `None` stands for all operations.
    pub operation: Option<String>,
    /// Who ended it.
    pub end: QuarantineEnd,
}

impl EndedScope {
    /// See the fields.
    pub fn new(
        epoch: u8,
        tenant: Option<String>,
        operation: Option<String>,
        end: QuarantineEnd,
    ) -> Self {
        Self { epoch, tenant, operation, end }
    }

    /// Whether the scope includes this tenant's operation.
    pub fn covers(&self, tenant: &str, operation: &str) -> bool {
        self.tenant.as_ref().is_none_or(|it| it == tenant)
            && self.operation.as_ref().is_none_or(|it| it == operation)
    }
}

/// Identifies an entry of the audit log, and orders it by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditId {
    /// When the entry was made, in cluster time.
    pub at: Timestamp,
    /// Tells apart the entries of one millisecond.
    pub serial: u64,
}

impl AuditId {
    /// Entries share the meta group's store with policy chunks, whose names are digests.
    pub(crate) const PREFIX: &[u8] = b"audit\0";

    /// See the fields.
    pub const fn new(at: Timestamp, serial: u64) -> Self {
        Self { at, serial }
    }

    /// The name in the store. The newest entry sorts first.
    pub(crate) fn name(self) -> Vec<u8> {
        [Self::PREFIX, &(!self.at.as_millis()).to_be_bytes(), &(!self.serial).to_be_bytes()]
            .concat()
    }

    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        let (at, serial) = name.strip_prefix(Self::PREFIX)?.split_first_chunk()?;
        let at = Timestamp::from_millis(!u64::from_be_bytes(*at));
        Some(Self { at, serial: !u64::from_be_bytes(serial.try_into().ok()?) })
    }
}

/// The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AnnexChange {
    /// Stores a constant in place of any other form of it, unless the metadata has changed at all.
    Constant(String, StoredConstant),
    EndScope(EndedScope),
    /// Stores entries of the audit log, or removes them if `None`. Changes no metadata.
    Audit(Vec<(AuditId, Option<Bytes>)>),
}

impl Summary {
    /// Applies a change that was proposed at version `base`.
    pub(super) fn apply_annex(&mut self, base: u64, change: AnnexChange) -> Result<(), Refusal> {
        match change {
            AnnexChange::Audit(_) => return Ok(()),
            AnnexChange::Constant(..) if base != self.meta.version => {
                return Err(Refusal::Stale(self.meta.version));
            }
            AnnexChange::Constant(name, StoredConstant::Plain(value)) => {
                self.annex.sealed.remove(&name);
                self.extension.constants.insert(name, value);
            }
            AnnexChange::Constant(name, StoredConstant::Sealed(envelope)) => {
                self.extension.constants.remove(&name);
                self.annex.sealed.insert(name, envelope);
            }
            AnnexChange::EndScope(scope) => self.end_scope(scope, Timestamp::ZERO)?,
        }
        self.meta.version += 1;
        Ok(())
    }

    /// Applies [`MetaCommand::EndScope`](super::MetaCommand::EndScope).
    pub(super) fn end_scope_under_active_policy(
        &mut self,
        scope: EndedScope,
    ) -> Result<(), Refusal> {
        let active_since = self.meta.policy.as_ref().map_or(Timestamp::ZERO, |policy| policy.at);
        self.end_scope(scope, active_since)?;
        self.meta.version += 1;
        Ok(())
    }

    /// Records an ending, unless the same scope already has one from the time `since` or later.
    fn end_scope(&mut self, scope: EndedScope, since: Timestamp) -> Result<(), Refusal> {
        if self.meta.quarantine.as_ref().is_none_or(|it| it.epoch != scope.epoch) {
            return Err(Refusal::State);
        }
        let ended = &mut self.annex.ended;
        ended.retain(|it| it.epoch == scope.epoch);

        let is_repeated = ended.iter().any(|earlier| {
            earlier.tenant == scope.tenant
                && earlier.operation == scope.operation
                && earlier.end.at >= since
        });
        if is_repeated {
            return Ok(());
        }
        if ended.len() == ENDED_SCOPES_MAX {
            return Err(Refusal::TooLong);
        }
        ended.push(scope);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_names_sort_newest_first_and_decode() {
        let id = |at, serial| AuditId::new(Timestamp::from_millis(at), serial);
        let ids = [id(u64::MAX, 0), id(256, 7), id(256, 6), id(255, u64::MAX), id(0, 0)];
        assert!(ids.map(AuditId::name).is_sorted());
        assert_eq!(ids.map(|it| AuditId::from_name(&it.name())), ids.map(Some));
        assert_eq!(AuditId::from_name(&[AuditId::PREFIX, &[0; 26]].concat()), None);
    }
}
