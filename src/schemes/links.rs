//! Follows the `former_names` of operations from one policy to the next.
//!
//! Suppose that old workers claim jobs as `payouts`, and new workers as `transfers`. The operator
//! declares `former_names = ["payouts"]` on `transfers`, which *links* the two names into one
//! operation. The records from before that declaration keep their names. A request must therefore
//! look under both names in every older key scheme.
//!
//! The link must outlast the declaration. Otherwise, removing the line from the policy would hide
//! records that requests could find until then. So the declarations of replaced policies count too,
//! and the census keeps a replaced policy while its declarations lead to any record.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterPolicy, PolicyChange, PreviousPolicy, SchemeEnd};
use crate::config::{OperationSettings, RouteMatch};

/// A second name under which a replaced policy may have stored an operation's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkedName {
    pub(crate) name: String,
    /// The end of the last key scheme under which the two names were separate operations.
    pub(crate) since: SchemeEnd,
}

impl ClusterPolicy {
    /// Whether this policy or a replaced one declares any `former_names`.
    pub(crate) fn links_names(&self) -> bool {
        self.with_former().any(|policy| !policy.by_former_name.is_empty())
    }

    /// Returns the names that the policies after `former` have linked to `name`, directly or
    /// through other names. The name that was linked earliest comes first.
    pub(crate) fn linked_names(&self, name: &str, former: &PreviousPolicy) -> Vec<LinkedName> {
        let replaced = self.previous.policies().iter().take_while(|it| it.id >= former.id);
        let changes = self.with_former().zip(replaced);

        // Walk from the newest policy to the oldest. A request must find every record that it would
        // have found under the previous policy, so each name found so far brings in its own links.
        let mut links = BTreeMap::<String, SchemeEnd>::new();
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

    /// Adds to `names` every name that this policy links to one of them.
    pub(crate) fn add_linked_names(&self, names: &mut BTreeSet<String>) {
        let linked = Vec::from_iter(names.iter().flat_map(|name| self.names_of(name)));
        names.extend(linked);
    }

    /// Follows `name` through the `former_names` of each replaced policy, oldest first, and returns
    /// the listed operation that it leads to in this policy.
    pub(super) fn declared_successor(&self, name: &str) -> Option<RouteMatch<'_>> {
        let mut name = name.to_owned();
        for former in self.previous.policies().iter().rev() {
            name = former.policy.current_name(&name).into_owned();
        }
        self.named(&name).filter(|route| route.listed)
    }
}

impl<'a> PolicyChange<'a> {
    /// Whether some operation name leads to `old` under the old policy and to `new` under the new
    /// policy. A worker that keeps sending that name then moves from `old` to `new`.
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

    /// Returns the names that are former names in either policy, and that lead to a different
    /// operation after the change.
    pub(super) fn redirected_names(&self) -> Vec<&'a String> {
        let old = self.old;
        let new = self.new;
        let declared = old.by_former_name.keys().chain(new.by_former_name.keys());
        let now_listed = new.by_name.keys().filter(|name| old.is_former_name(name));

        let is_redirected = |name: &&String| old.of_record(name).name != new.of_record(name).name;
        declared.chain(now_listed).filter(is_redirected).collect()
    }
}
