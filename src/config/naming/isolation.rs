//! Keeps a new credential away from the records that its tenant shared before an operation was
//! isolated.
//!
//! Any credential that has shared an operation's keys may retry one of them, so it must still find
//! the record. A credential that has been isolated since it was added cannot have such a retry.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use super::changes::{owned, owners};
use super::precedents::may_overlap;
use super::{ApiKeyOwner, NamingHistory, PolicyChange};
use crate::config::{Isolate, Operation, OperationSettings, Policy, Route};

/// The credentials that were added after a former naming ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Isolation {
    /// Oldest first.
    added: Vec<ApiKeyOwner>,
    /// For an isolated operation of the active policy, how many of them once shared its keys.
    sharing: BTreeMap<String, usize>,
}

impl Isolation {
    pub(super) fn is_empty(&self) -> bool {
        self.added.is_empty()
    }

    /// Whether a credential has never shared the keys of `operation`, which is an active one.
    pub(crate) fn excludes(&self, tenant: &str, credential: &str, operation: &Operation) -> bool {
        let mut isolated = self.added.iter().skip(self.sharing(operation));
        isolated.any(|it| it.tenant == tenant && it.credential == credential)
    }

    fn sharing(&self, operation: &Operation) -> usize {
        match isolates(operation) {
            true => self.sharing.get(&operation.name).copied().unwrap_or(0),
            false => self.added.len(),
        }
    }
}

impl PolicyChange<'_> {
    /// Updates the [`Isolation`] of every naming in `history`, which ends with this change.
    pub(super) fn record_isolation(&self, history: &mut NamingHistory) {
        if history.namings.iter().all(|naming| naming.rules.is_none()) {
            return;
        }
        let successions = self.isolated_successions();
        let mut added =
            if successions.is_empty() { Vec::new() } else { self.added_credentials(history) };
        for naming in history.namings.iter_mut().rev() {
            // A credential that returns after its removal is not new to this naming or older ones.
            let known: HashSet<_> = naming.api_keys.iter().flat_map(|it| &it.before).collect();
            added.retain(|it| !known.contains(it));
            let Some(rules) = &mut naming.rules else { continue };
            let sharing = successions.iter().filter_map(|(new, predecessors)| {
                let count = predecessors.iter().map(|it| rules.isolation.sharing(it)).max()?;
                (count > 0).then(|| (new.name.clone(), count))
            });
            rules.isolation.sharing = sharing.collect();
            rules.isolation.added.extend(added.iter().cloned());
        }
    }

    /// The new credentials of the tenants that may already have records.
    fn added_credentials(&self, history: &NamingHistory) -> Vec<ApiKeyOwner> {
        let [before, after] =
            [self.old, self.new].map(|it| BTreeSet::from_iter(owners(it).into_values()));
        let mut tenants: HashSet<_> = history.namings.iter().flat_map(|it| it.tenants()).collect();
        tenants.extend(self.old.tenants.iter().map(|it| Some(&*it.name)));
        let mut policies =
            self.old.former.policies().iter().map(|it| &*it.policy).chain([self.old]);
        let is_any = policies.any(|it| {
            let is_external = it.auth.jwt.is_some() || it.auth.trusted_header.is_some();
            is_external || it.auth_options.delegates() || !it.unverified_tenants().is_empty()
        });
        let added = after.difference(&before);
        added.filter(|(tenant, _)| is_any || tenants.contains(&Some(*tenant))).map(owned).collect()
    }

    /// Each isolated operation of the new policy, with the old ones whose requests it may take.
    fn isolated_successions(&self) -> Vec<(&OperationSettings, Vec<&OperationSettings>)> {
        let (old, new) = (routes(self.old, self.new), routes(self.new, self.old));
        let isolated = new.iter().filter(|(it, ..)| isolates(it));
        let successions = isolated.map(|(new, new_shape, is_added)| {
            let predecessors = old.iter().filter(|(old, old_shape, is_removed)| {
                self.shares_name(old, new)
                    || old_shape == new_shape
                    || ((*is_added || *is_removed) && may_overlap(old, new))
            });
            (*new, predecessors.map(|(old, ..)| *old).collect())
        });
        successions.collect()
    }
}

/// The operations of `policy`, each with its route's shape and whether `other` lacks that route.
fn routes<'a>(
    policy: &'a Policy,
    other: &Policy,
) -> Vec<(&'a OperationSettings, Option<String>, bool)> {
    let shape = |it: &OperationSettings| it.route.as_ref().map(Route::shape);
    let requests = |it: &OperationSettings| {
        (Vec::from_iter(it.routes().map(|it| (it.shape(), it.has_rest()))), it.service.clone())
    };
    let known: HashSet<_> = other.with_unlisted().map(requests).collect();
    policy.with_unlisted().map(|it| (it, shape(it), !known.contains(&requests(it)))).collect()
}

fn isolates(operation: &Operation) -> bool {
    operation.isolate == Isolate::Credential
}
