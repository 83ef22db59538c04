//! Keeps a new credential away from records that its tenant shared before an operation was
//! isolated.
//!
//! Suppose that the credentials `alice` and `bob` share the keys of `payments`. The operator sets
//! `isolate = "credential"`, and later adds `carol`. Alice or Bob may still retry a key from before
//! the change, so both must find the shared records through the previous key scheme. Carol has been
//! isolated since she was added, so she cannot have such a retry. If she sends one of the old keys,
//! she must not get its response.
//!
//! Each previous key scheme therefore lists the credentials that were added after it, and notes
//! which of them have ever shared an operation's keys.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use super::changes::{owned, owners};
use super::precedents::may_overlap;
use super::{ApiKeyOwner, ClusterPolicy, PolicyChange, SchemeHistory};
use crate::config::{Isolate, OperationSettings, Route};

/// The credentials that were added after one previous key scheme was replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Isolation {
    /// Oldest first.
    added: Vec<ApiKeyOwner>,
    /// For each isolated operation of the active policy, how many credentials at the start of
    /// `added` once shared its keys. A missing entry means none.
    sharing: BTreeMap<String, usize>,
}

impl Isolation {
    pub(super) fn is_empty(&self) -> bool {
        self.added.is_empty()
    }

    /// Whether a credential is known never to have shared the keys of `operation`, which is an
    /// operation of the active policy. It then must not see this scheme's shared records.
    pub(crate) fn excludes(
        &self,
        tenant: &str,
        credential: &str,
        operation: &OperationSettings,
    ) -> bool {
        let mut isolated = self.added.iter().skip(self.sharing(operation));
        isolated.any(|it| it.tenant == tenant && it.credential == credential)
    }

    /// Returns how many credentials at the start of `added` have shared the keys of `operation`.
    fn sharing(&self, operation: &OperationSettings) -> usize {
        match isolates(operation) {
            true => self.sharing.get(&operation.name).copied().unwrap_or(0),
            false => self.added.len(),
        }
    }
}

impl PolicyChange<'_> {
    /// Updates the [`Isolation`] of every scheme in `history`, whose last entry must be this
    /// change.
    pub(super) fn record_isolation(&self, history: &mut SchemeHistory) {
        if history.namings.iter().all(|naming| naming.rules.is_none()) {
            return;
        }
        let successions = self.isolated_successions();
        let mut added =
            if successions.is_empty() { Vec::new() } else { self.added_credentials(history) };
        for naming in history.namings.iter_mut().rev() {
            // A credential that was removed and now returns may have records in the scheme that had
            // it, and in older ones. It is not new to those schemes.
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

    /// Returns the credentials that this change adds to tenants which may already have records.
    fn added_credentials(&self, history: &SchemeHistory) -> Vec<ApiKeyOwner> {
        let [before, after] =
            [self.old, self.new].map(|it| BTreeSet::from_iter(owners(it).into_values()));
        let mut tenants: HashSet<_> = history.namings.iter().flat_map(|it| it.tenants()).collect();
        tenants.extend(self.old.tenants.iter().map(|it| Some(&*it.name)));
        let mut policies =
            self.old.previous.policies().iter().map(|it| &*it.policy).chain([self.old]);
        // If a policy has admitted callers without an API key, assume that any tenant has records.
        let is_any = policies.any(|it| {
            let is_external = it.auth.jwt.is_some() || it.auth.trusted_header.is_some();
            is_external || it.auth.delegates() || !it.unverified_tenants().is_empty()
        });
        let added = after.difference(&before);
        added.filter(|(tenant, _)| is_any || tenants.contains(&Some(*tenant))).map(owned).collect()
    }

    /// Returns each isolated operation of the new policy, with the operations of the old policy
    /// whose requests it may take over.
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

/// Returns the operations of `policy`. Each comes with the shape of its route, which is the route
/// without parameter names, and with whether `other` lacks an operation for the same requests.
fn routes<'a>(
    policy: &'a ClusterPolicy,
    other: &ClusterPolicy,
) -> Vec<(&'a OperationSettings, Option<String>, bool)> {
    let shape = |it: &OperationSettings| it.route.as_ref().map(Route::shape);
    let requests = |it: &OperationSettings| {
        (Vec::from_iter(it.routes().map(|it| (it.shape(), it.has_rest()))), it.service.clone())
    };
    let known: HashSet<_> = other.with_unlisted().map(requests).collect();
    policy.with_unlisted().map(|it| (it, shape(it), !known.contains(&requests(it)))).collect()
}

fn isolates(operation: &OperationSettings) -> bool {
    operation.isolate == Isolate::Credential
}
