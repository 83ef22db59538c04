//! Follows `former_names` from one policy to the next.
//!
//! A declaration joins two names into one operation, but the records from before it stay where they
//! are. A request must therefore look under both names in every older naming. That must outlast the
//! declaration, or removing the line would lose keys that it had found. So a former policy's
//! declarations count too, and the census keeps that policy for the records that they lead to.

use std::collections::{BTreeMap, BTreeSet};

use super::{FormerPolicy, NamingEnd, PolicyChange};
use crate::config::{OperationSettings, Policy, RouteMatch};

/// Another name under which a former policy may have stored an operation's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkedName {
    pub(crate) name: String,
    /// The end of the last naming under which the two names were apart.
    pub(crate) since: NamingEnd,
}

impl Policy {
    /// Whether this policy or a former one has `former_names`.
    pub(crate) fn links_names(&self) -> bool {
        self.with_former().any(|policy| !policy.by_former_name.is_empty())
    }

    /// The names that the policies after `former` have joined to `name`, the earliest link first.
    pub(crate) fn linked_names(&self, name: &str, former: &FormerPolicy) -> Vec<LinkedName> {
        let replaced = self.former.policies().iter().take_while(|it| it.id >= former.id);
        let changes = self.with_former().zip(replaced);

        // Newest first: a request finds whatever it would have found under the policy before.
        let mut links = BTreeMap::<String, NamingEnd>::new();
        for (policy, replaced) in changes.filter(|(it, _)| !it.by_former_name.is_empty()) {
            let own = (name.to_owned(), replaced.end());
            for (known, since) in links.clone().into_iter().chain([own]) {
                for other in policy.names_of(&known).into_iter().filter(|other| other != name) {
                    let earliest = links.entry(other).or_insert(since);
                    *earliest = since.min(*earliest);
                }
            }
        }

        let links = links.into_iter().map(|(name, since)| LinkedName { name, since });
        let mut links = Vec::from_iter(links);
        links.sort_by_key(|link| link.since);
        links
    }

    /// Adds the names that this policy joins to any of `names`.
    pub(crate) fn add_linked_names(&self, names: &mut BTreeSet<String>) {
        let linked = Vec::from_iter(names.iter().flat_map(|name| self.names_of(name)));
        names.extend(linked);
    }

    /// The listed operation that the declarations of former policies lead to from `name`.
    pub(super) fn declared_successor(&self, name: &str) -> Option<RouteMatch<'_>> {
        let mut name = name.to_owned();
        for former in self.former.policies().iter().rev() {
            name = former.policy.current_name(&name).into_owned();
        }
        self.named(&name).filter(|route| route.listed)
    }
}

impl<'a> PolicyChange<'a> {
    /// Whether a worker that named `old` may now get `new`, by the same name.
    pub(super) fn shares_name(&self, old: &OperationSettings, new: &OperationSettings) -> bool {
        let leads_to_both = |name: &String| {
            let before = self.old.of_record(name);
            before.settings.name == old.name
                && self.old.honours(&before)
                && self.new.of_record(name).settings.name == new.name
        };
        old.name == new.name
            || old.former_names().iter().chain(new.former_names()).any(leads_to_both)
    }

    /// The former names, in either policy, that the change gives to another operation.
    pub(super) fn redirected_names(&self) -> Vec<&'a String> {
        let old = self.old;
        let new = self.new;
        let declared = old.by_former_name.keys().chain(new.by_former_name.keys());
        let now_listed = new.by_name.keys().filter(|name| old.is_former_name(name));

        let is_redirected = |name: &&String| old.of_record(name).name != new.of_record(name).name;
        declared.chain(now_listed).filter(is_redirected).collect()
    }
}
