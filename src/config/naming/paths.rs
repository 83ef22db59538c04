//! The other paths under which a former policy may have stored a request.

use http::Method;

use super::PolicyChange;
use super::former::FormerPolicy;
use crate::config::{OperationSettings, Policy, Route, parse_unlisted, spelling};

/// The most unusual spellings that one request looks up in one former naming.
const LOOKUPS_MAX: usize = 16;

impl FormerPolicy {
    /// The paths, besides `sent`, at which the first attempt of a request may have arrived.
    pub(crate) fn other_paths(
        &self,
        active: &Policy,
        service: Option<&str>,
        method: &Method,
        sent: &str,
    ) -> Vec<String> {
        if !active.routes.merges_spellings {
            return Vec::new();
        }
        let route = active.matching_in(service, method, sent);
        let canonical = route.path.as_deref().unwrap_or(sent);
        let spell = |to: &Route| route.operation.route.as_ref()?.respell(canonical, to, true);
        let aliases = route.settings.aliases.iter().filter_map(spell);
        let is_same = |path: &String| active.is_same_path(service, method, sent, path);
        let mut paths = Vec::new();
        for path in [canonical.to_owned()].into_iter().chain(aliases) {
            paths.push(path.clone());
            if !self.policy.routes.merges_spellings {
                paths.extend(spelling::usual(&path).filter(is_same));
            }
            let unusual = self.spellings.get(&spelling::outline(&path)).into_iter().flatten();
            paths.extend(unusual.filter(|it| is_same(it)).take(LOOKUPS_MAX).cloned());
        }
        let change = PolicyChange { old: &self.policy, new: active };
        paths.extend(change.moved_from(route.settings).and_then(spell));
        paths.retain(|it| it != sent);
        paths.sort_unstable();
        paths.dedup();
        paths
    }

    /// The path in a record's operation, if [`Self::other_paths`] has to be told of it.
    pub(crate) fn unusual_spelling(&self, active: &Policy, operation: &str) -> Option<String> {
        let route = self.policy.of_record(operation);
        let (method, path) = parse_unlisted(route.name_in_policy()).filter(|_| !route.listed)?;
        let canonical = active.matching_in(route.service, &method, path).path?;
        spelling::usual(&canonical).all(|it| it != path).then(|| path.to_owned())
    }
}

impl<'a> PolicyChange<'a> {
    /// The former route of `new`, if it has kept its name and no other operation has either route.
    fn moved_from(&self, new: &OperationSettings) -> Option<&'a Route> {
        let old = &self.old.operations[*self.old.by_name.get(&new.name)?];
        let (from, to) = old.route.as_ref().zip(new.route.as_ref()).filter(|it| it.0 != it.1)?;
        let is_taken = |policy: &Policy, route: &Route| {
            let others = policy.listed().filter(|it| it.name != new.name);
            let mut others = others.filter(|it| it.service == new.service);
            others.any(|it| it.routes().any(|it| it.ambiguous_with(route)))
        };
        (!is_taken(self.new, from) && !is_taken(self.old, to)).then_some(from)
    }

    /// A warning for each operation that may have moved without taking its keys along.
    pub(crate) fn move_warnings(&self) -> Vec<String> {
        fn only_in<'p>(policy: &'p Policy, other: &Policy) -> Vec<&'p Route> {
            let is_kept = |route: &Route| {
                let mut routes = other.listed().flat_map(OperationSettings::routes);
                routes.any(|it| it.ambiguous_with(route))
            };
            let protected = policy.listed().filter(|it| !it.is_exempt);
            let unknown = protected.filter(|it| !other.by_name.contains_key(&it.name));
            unknown.filter_map(|it| it.route.as_ref()).filter(|it| !is_kept(it)).collect()
        }
        let added = only_in(self.new, self.old);
        let warning = |old: &Route| {
            let similar = added.iter().filter(|it| it.method() == old.method());
            let new = similar.min_by_key(|it| strsim::levenshtein(it.path(), old.path()))?;
            (!new.shares_spelling(old)).then(|| {
                format!(
                    "\"{old}\" was removed and \"{new}\" was added; if the handler has moved, a \
                     retry at the new path executes again, unless the new operation has \
                     \"aliases\" = [\"{old}\"]"
                )
            })
        };
        only_in(self.old, self.new).into_iter().filter_map(warning).collect()
    }
}
