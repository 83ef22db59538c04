//! Finds the policy changes that would let lost requests escape from a quarantine.
//!
//! Suppose that an operator has opened the tenant `acme`, while `globex` is still closed. A new
//! policy moves an API key from `globex` to `acme`. If the holder of that API key now retries a
//! request that the backup lacks, the retry arrives in an open tenant and runs again. The same
//! happens if an open operation takes over the requests of a closed operation.
//!
//! `policy apply` refuses such a change. The alternative would be to close the open tenant or
//! operation again, but that would block all its other callers.

use std::collections::BTreeSet;

use cluster::meta::{EndedScope, Quarantine};

use super::endings::Endings;
use crate::config::OperationSettings;
use crate::schemes::ClusterPolicy;
use crate::schemes::{MoveTo, PolicyChange, TenantSource};

/// A quarantine and its partial endings, against which a policy change is checked.
///
/// Every policy that is passed to these methods must have its `precedents` computed, because an
/// ending is traced through renames with them.
pub(crate) struct Escapes {
    pub(crate) quarantine: Quarantine,
    pub(crate) scopes: Vec<EndedScope>,
}

impl Escapes {
    /// Whether the quarantine has ended for some tenant or operation, but not for the whole
    /// cluster.
    pub(crate) fn is_partly_open(&self) -> bool {
        self.quarantine.ended.is_none() && !self.scopes.is_empty()
    }

    /// Whether some ending covers only one tenant, so that it matters which tenant a caller has.
    pub(crate) fn separates_tenants(&self) -> bool {
        self.is_partly_open() && self.scopes.iter().any(|scope| scope.tenant.is_some())
    }

    /// Whether `operation` is still in quarantine for `tenant`. An empty `tenant` asks whether it
    /// may be in quarantine for any tenant.
    pub(crate) fn is_closed(
        &self,
        policy: &ClusterPolicy,
        tenant: &str,
        operation: &OperationSettings,
    ) -> bool {
        self.endings(policy).of(tenant, operation, &operation.name).is_none()
    }

    /// Returns the names of the closed operations whose requests `change` would give to an
    /// operation that an ending names.
    pub(crate) fn operations(&self, change: &PolicyChange<'_>) -> BTreeSet<String> {
        let mut escaping = BTreeSet::new();
        for scope in &self.scopes {
            let is_named = |new: &&OperationSettings| scope.operation.as_ref() == Some(&new.name);
            let Some(new) = change.new.with_unlisted().find(is_named) else { continue };
            let tenant = scope.tenant.as_deref().unwrap_or_default();
            let stays_open = !self.is_closed(change.new, tenant, new);

            for old in change.sources(new) {
                // An operation in shadow mode protects no HTTP requests, but its workers get real
                // grants. Those workers reach `new` if it declares the old name.
                let has_keys = old.is_enforced() || new.former_names().contains(&old.name);
                // An operation that was opened and has become closed again is one of its own
                // sources. Counting it would refuse every later edit, although it stays closed.
                let was_opened = self.scopes.iter().any(|ended| ended.covers(tenant, &old.name));
                let is_closed = self.is_closed(change.old, tenant, old);
                if has_keys && is_closed && (stays_open || !was_opened) {
                    escaping.insert(old.name.clone());
                }
            }
        }
        escaping
    }

    /// Returns the closed tenants whose callers `moves` would give to a tenant that is open under
    /// `policy`. Each is described for an error message, as "tenant acme" or "any tenant".
    pub(crate) fn tenants(&self, policy: &ClusterPolicy, moves: &[MoveTo<'_>]) -> BTreeSet<String> {
        let endings = self.endings(policy);
        let opened = BTreeSet::from_iter(self.scopes.iter().filter_map(|it| it.tenant.as_deref()));

        // An operation that applies to all services can be opened in one service alone. So check
        // each service-prefixed name that an ending has, besides the policy's own names.
        let names = self.scopes.iter().filter_map(|scope| scope.operation.as_deref());
        let mut routes = Vec::from_iter(policy.with_unlisted().map(|it| (it, it.name.as_str())));
        for name in BTreeSet::from_iter(names) {
            let route = policy.of_record(name);
            if route.listed && route.settings.name != name && route.name == name {
                routes.push((&**route.settings, name));
            }
        }

        let mut escaping = BTreeSet::new();
        let distinct = moves.iter().map(|(moved, only)| (moved.from, moved.to, *only));
        for (from, to, only) in BTreeSet::from_iter(distinct) {
            let escapes = |&(operation, route): &(&OperationSettings, &str)| {
                let is_open = |tenant: &str| endings.of(tenant, operation, route).is_some();
                // A tenant that comes from a token or a header could be any of the opened tenants.
                let may_be_open = || match to {
                    TenantSource::Fixed(tenant) => is_open(tenant),
                    _ => opened.iter().any(|tenant| is_open(tenant)),
                };
                only.is_none_or(|name| name == operation.name)
                    && !is_open(fixed(from).unwrap_or_default())
                    && may_be_open()
            };
            if routes.iter().any(escapes) {
                let described = fixed(from).map(|tenant| format!("tenant {tenant}"));
                escaping.insert(described.unwrap_or_else(|| "any tenant".to_owned()));
            }
        }
        escaping
    }

    fn endings<'a>(&'a self, policy: &'a ClusterPolicy) -> Endings<'a> {
        Endings { quarantine: &self.quarantine, scopes: &self.scopes, policy }
    }
}

/// Returns the tenant's name, unless each request supplies it.
fn fixed(source: TenantSource<'_>) -> Option<&str> {
    match source {
        TenantSource::Fixed(tenant) => Some(tenant),
        TenantSource::Claim(_) | TenantSource::Header(_) => None,
    }
}
