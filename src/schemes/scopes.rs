//! The scopes that follow from a policy alone. Others contain a part of a request, such as its
//! caller or its sub-account.

use std::collections::{BTreeSet, HashSet};

use protocol::Scope;

use super::ClusterPolicy;
use crate::config::RouteMatch;
use crate::config::policy::reserved::{ANONYMOUS_CREDENTIAL, SESSION_PREFIX};

impl ClusterPolicy {
    /// This policy, and then those that it has replaced and whose records may remain.
    pub(crate) fn with_former(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.previous.policies().iter().map(|former| &*former.policy))
    }

    /// Up to `limit` scopes of the active and the former policies, for one tenant and one operation
    /// if those are given.
    pub(crate) fn known_scopes(
        &self,
        tenant: Option<&str>,
        operation: Option<&str>,
        limit: usize,
    ) -> HashSet<Scope> {
        let fixed = self.with_former().flat_map(|policy| policy.fixed_tenants());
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

    fn scopes_of(&self, tenant: &str, route: &RouteMatch<'_>) -> Vec<Scope> {
        // These two stand for all callers that share their keys.
        let mut credentials = vec![ANONYMOUS_CREDENTIAL, SESSION_PREFIX];
        if let Some(listed) = self.tenant(tenant) {
            credentials.extend(listed.credentials.iter().map(|credential| &*credential.name));
        }
        credentials.dedup_by_key(|credential| route.key_space(credential));

        let homes = self.previous.homes(tenant).map(|(home, _)| home).chain([self.home_of(tenant)]);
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
