//! The operations whose scopes follow from the policy alone.

use std::collections::BTreeSet;

use crate::config::{KeyScope, Policy, RouteMatch};

impl Policy {
    /// The operations with these names, or without any names all that have known scopes.
    pub(crate) fn known_routes(&self, names: &BTreeSet<String>) -> Vec<RouteMatch<'_>> {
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
}
