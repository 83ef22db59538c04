//! A policy together with what its cluster knows about it.
//!
//! The text of a policy says how to name a new record, but not where a retry's record is. That also
//! depends on the policies before it, on the shard sets and on a restore. Code that names or reads
//! records therefore takes a [`ClusterPolicy`], and code that only needs settings takes a
//! [`Policy`].

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use super::{Precedents, PreviousSchemes, SetNames};
use crate::auth::tenant::Tenants;
use crate::config::Policy;

/// A parsed policy, and the cluster's state about it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPolicy {
    pub(super) parsed: Policy,
    /// The version of the key scheme.
    pub(super) naming: u64,
    /// How earlier policies named the records that may still exist.
    pub(crate) previous: Arc<PreviousSchemes>,
    /// The shard sets of its homes.
    pub(crate) sets: SetNames,
    /// After a restore, how each operation compares with the policies since the backup.
    pub(crate) precedents: Precedents,
}

impl ClusterPolicy {
    /// Sets the version of the key scheme; see [`PolicyDocument`](cluster::meta::PolicyDocument).
    pub(crate) fn named_by(self, naming: u64) -> Self {
        Self { naming, ..self }
    }

    /// The version of the key scheme.
    pub(crate) fn naming_version(&self) -> u64 {
        self.naming
    }

    /// The shard set that gets the new records of `tenant`.
    pub(crate) fn set_of(&self, tenant: &str) -> Option<&str> {
        self.sets.of_home(self.home_of(tenant))
    }

    /// Identifies callers as this policy does, and as those that it has replaced did.
    pub(crate) fn authenticator(&self) -> Tenants {
        let replaced = self.previous.policies().iter().map(|former| &former.policy.parsed);
        Tenants::new(&self.parsed, replaced, self.previous.suspended_keys.clone())
    }
}

/// The policy of a cluster that has had no other, and has never been resharded or restored.
impl From<Policy> for ClusterPolicy {
    fn from(parsed: Policy) -> Self {
        Self {
            parsed,
            naming: 0,
            previous: Arc::default(),
            sets: SetNames::default(),
            precedents: Precedents::default(),
        }
    }
}

impl Deref for ClusterPolicy {
    type Target = Policy;

    fn deref(&self) -> &Policy {
        &self.parsed
    }
}

impl DerefMut for ClusterPolicy {
    fn deref_mut(&mut self) -> &mut Policy {
        &mut self.parsed
    }
}
