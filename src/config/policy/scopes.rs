//! The scopes that follow from a policy alone. Others contain a part of a request, such as its
//! caller or its sub-account.

use std::collections::{BTreeSet, HashSet};

use protocol::Scope;

use super::reserved::{ANONYMOUS_CREDENTIAL, SESSION_PREFIX};
use crate::config::{KeyScope, Policy, RouteMatch};

impl Policy {
    /// This policy, and then those that it has replaced and whose records may remain.
    pub(crate) fn with_former(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.former.policies().iter().map(|former| &*former.policy))
    }

    /// Up to `limit` scopes of the active and the former policies, for one tenant and one operation
    /// if those are given.
    pub(crate) fn known_scopes(
        &self,
        tenant: Option<&str>,
        operation: Option<&str>,
        limit: usize,
    ) -> HashSet<Scope> {
        let fixed = self.with_former().flat_map(Self::fixed_tenants);
        let all = fixed.chain(self.tenants.iter().map(|listed| &*listed.name));
        let tenants = tenant.map_or_else(|| all.take(limit).collect(), |tenant| vec![tenant]);

        let mut names = BTreeSet::from_iter(operation.map(str::to_owned));
        self.add_linked_names(&mut names);
        let routes = Vec::from_iter(self.with_former().flat_map(|it| it.known_routes(&names)));

        let mut scopes = HashSet::new();
        for tenant in tenants {
            for scope in routes.iter().flat_map(|route| self.scopes_of(tenant, route)) {
                if scopes.len() == limit {
                    return scopes;
                }
                scopes.insert(scope);
            }
        }
        scopes
    }

    /// The operations with these names, or without any names all that have known scopes.
    fn known_routes(&self, names: &BTreeSet<String>) -> Vec<RouteMatch<'_>> {
        if !names.is_empty() {
            return names.iter().map(|name| self.of_record(name)).collect();
        }

        let mut routes = Vec::from_iter(self.operations.iter().map(|it| self.of_listed(it)));
        if self.unlisted.scope == KeyScope::Account {
            routes.push(self.of_unlisted(String::new()));
        }
        routes.retain(|route| route.settings.scope_by.is_empty());

        let services = self.services.names().into_iter().map(Some).chain([None]);
        let in_service = |service| routes.iter().map(move |route| route.clone().within(service));
        services.flat_map(in_service).collect()
    }

    fn scopes_of(&self, tenant: &str, route: &RouteMatch<'_>) -> Vec<Scope> {
        // These two stand for all callers that share their keys.
        let mut credentials = vec![ANONYMOUS_CREDENTIAL, SESSION_PREFIX];
        if let Some(listed) = self.tenant(tenant) {
            credentials.extend(listed.credentials.iter().map(|credential| &*credential.name));
        }
        credentials.dedup_by_key(|credential| route.key_space(credential));

        let homes = self.former.homes(tenant).map(|(home, _)| home).chain([self.home_of(tenant)]);
        let mut scopes = Vec::new();
        for set in homes.flat_map(|home| self.sets.all(self.sets.of_home(home))) {
            for credential in &credentials {
                let scope = route.scope(tenant, credential, Vec::new());
                scopes.push(Scope { home: set.clone(), ..scope });
            }
        }
        scopes
    }
}
