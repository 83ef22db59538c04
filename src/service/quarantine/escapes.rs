//! Finds the policy changes that would send requests from a closed part of a quarantine to an open
//! one, where a request that the backup lacks would execute again.
//!
//! Such a change is refused. Closing the open part instead would stop its other callers.

use std::collections::BTreeSet;

use cluster::meta::{EndedScope, Quarantine};

use super::endings::Endings;
use crate::config::naming::{MoveTo, PolicyChange, TenantSource};
use crate::config::{OperationSettings, Policy};

/// A quarantine, and the parts of it that have ended. Policies need their precedents here.
pub(crate) struct Escapes {
    pub(crate) quarantine: Quarantine,
    pub(crate) scopes: Vec<EndedScope>,
}

impl Escapes {
    pub(crate) fn is_partly_open(&self) -> bool {
        self.quarantine.ended.is_none() && !self.scopes.is_empty()
    }

    /// Whether some tenants are open where others may not be.
    pub(crate) fn separates_tenants(&self) -> bool {
        self.is_partly_open() && self.scopes.iter().any(|scope| scope.tenant.is_some())
    }

    /// Whether the operation is closed for `tenant`, or for any tenant if that is empty.
    pub(crate) fn is_closed(
        &self,
        policy: &Policy,
        tenant: &str,
        operation: &OperationSettings,
    ) -> bool {
        self.endings(policy).of(tenant, operation, &operation.name).is_none()
    }

    /// The closed operations whose requests would go to an open one.
    pub(crate) fn operations(&self, change: &PolicyChange<'_>) -> BTreeSet<String> {
        let mut escaping = BTreeSet::new();
        for scope in &self.scopes {
            let is_named = |new: &&OperationSettings| scope.operation.as_ref() == Some(&new.name);
            let Some(new) = change.new.with_unlisted().find(is_named) else { continue };
            let tenant = scope.tenant.as_deref().unwrap_or_default();
            let stays_open = !self.is_closed(change.new, tenant, new);

            for old in change.sources(new) {
                // Workers get real grants in shadow mode too.
                let has_keys = old.is_enforced() || new.former_names().contains(&old.name);
                // An operation that is closed again is its own source, and must stay editable.
                let was_opened = self.scopes.iter().any(|ended| ended.covers(tenant, &old.name));
                let is_closed = self.is_closed(change.old, tenant, old);
                if has_keys && is_closed && (stays_open || !was_opened) {
                    escaping.insert(old.name.clone());
                }
            }
        }
        escaping
    }

    /// Describes the closed tenants whose callers `moves` would give to an open one of `policy`.
    pub(crate) fn tenants(&self, policy: &Policy, moves: &[MoveTo<'_>]) -> BTreeSet<String> {
        let endings = self.endings(policy);
        let opened = BTreeSet::from_iter(self.scopes.iter().filter_map(|it| it.tenant.as_deref()));

        // An operation of all services can be opened in one of them.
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

    fn endings<'a>(&'a self, policy: &'a Policy) -> Endings<'a> {
        Endings { quarantine: &self.quarantine, scopes: &self.scopes, policy }
    }
}

fn fixed(source: TenantSource<'_>) -> Option<&str> {
    match source {
        TenantSource::Fixed(tenant) => Some(tenant),
        TenantSource::Claim(_) | TenantSource::Header(_) => None,
    }
}
