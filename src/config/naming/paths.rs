//! The other paths under which a former policy may have stored a request.

use std::collections::BTreeSet;

use http::Method;

use super::former::FormerPolicy;
use super::{FormerRules, PolicyChange};
use crate::config::{
    OperationSettings, Policy, RequestPath, Route, RouteMatch, parse_unlisted, spelling,
};

/// The most unusual spellings that one request looks up in one former naming.
const LOOKUPS_MAX: usize = 16;

/// Bounds the work for a record whose path has very many segments.
const ROOT_SEGMENTS_MAX: usize = 16;

/// Bounds the patterns, and the single paths, that a former naming lists. A record under a further
/// one is found by a retry that spells its path in the same way.
const SPELLINGS_BYTES_MAX: usize = 32 << 10;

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
            if route.listed && active.routes.ranks_spellings && !self.policy.routes.ranks_spellings
            {
                let caught = self.caught_spellings(service, method, &path);
                paths.extend(caught.into_iter().filter(is_same));
            }
            let patterns = self.patterns_of(method);
            for pattern in patterns
                .filter(|it| spelling::fill(it, &path).is_some_and(|it| is_same(&it)))
                .take(LOOKUPS_MAX)
            {
                paths.extend(
                    spelling::usual(&path)
                        .filter_map(|it| spelling::fill(pattern, &it))
                        .filter(is_same),
                );
            }
            let unusual = self.spellings.get(&spelling::outline(&path)).into_iter().flatten();
            paths.extend(unusual.filter(|it| is_same(it)).take(LOOKUPS_MAX).cloned());
        }
        let change = PolicyChange { old: &self.policy, new: active };
        let links = active.linked_names(&route.name, self);
        let names = links.iter().map(|link| &link.name).chain([&route.settings.name]);
        let moved = names.filter_map(|name| change.moved_from(name, route.settings));
        paths.extend(moved.filter_map(spell));
        paths.retain(|it| it != sent);
        paths.sort_unstable();
        paths.dedup();
        paths
    }

    /// Spellings of `path` that this policy gave to a catch-all instead of the path's own route.
    /// One is enough to find a catch-all's record, unless the rest of the path is in its name.
    fn caught_spellings(&self, service: Option<&str>, method: &Method, path: &str) -> Vec<String> {
        let operation_of = |path: &str| self.policy.matching_in(service, method, path).settings;
        let own = operation_of(path);
        let decoded = RequestPath::new(path);
        let others = self.policy.listed().filter(|other| other.name != own.name);
        let routes = others.flat_map(OperationSettings::routes);
        let catch_alls = routes.filter(|route| route.has_rest() && route.matches(method, &decoded));

        let mut spellings =
            Vec::from_iter(catch_alls.filter_map(|route| route.spelling_in_rest(path)));
        // The most common other spelling adds or omits the trailing slash.
        spellings.push(path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned));
        spellings.retain(|spelling| operation_of(spelling).name != own.name);
        spellings
    }

    fn patterns_of<'a>(&'a self, method: &'a Method) -> impl Iterator<Item = &'a str> {
        self.patterns.iter().filter_map(|it| it.strip_prefix(method.as_str())?.strip_prefix(' '))
    }

    /// Whether some client sent the requests of `route` to a path that was not its own then.
    pub(crate) fn was_respelled(&self, route: &Route) -> bool {
        self.patterns_of(route.method()).any(|it| route.pattern_of(it).is_some())
    }
}

/// What [`FormerPolicy::other_paths`] must be told to find a naming's records.
#[derive(Default)]
pub(crate) struct FoundSpellings {
    patterns: BoundedSet,
    paths: BoundedSet,
}

#[derive(Default)]
struct BoundedSet {
    texts: BTreeSet<String>,
    bytes: usize,
}

impl BoundedSet {
    fn insert(&mut self, text: &str) {
        if self.bytes < SPELLINGS_BYTES_MAX && self.texts.insert(text.to_owned()) {
            self.bytes += text.len();
        }
    }
}

impl FoundSpellings {
    /// Adds the spelling in a record's `operation`. One pattern covers any number of records.
    pub(crate) fn add(&mut self, former: &FormerPolicy, active: &Policy, operation: &str) {
        let stored = former.policy.of_record(operation);
        let unlisted = parse_unlisted(stored.name_in_policy()).filter(|_| !stored.listed);
        let Some((method, path)) = unlisted else { return };
        // Middleware may have routed the path below a root, which the record does not show.
        for (root, _) in path.match_indices('/').take(ROOT_SEGMENTS_MAX + 1) {
            let route = active.matching_in(stored.service, &method, &path[root..]);
            if root == 0 || route.listed {
                self.add_path(&route, &method, &path[root..]);
            }
        }
    }

    fn add_path(&mut self, route: &RouteMatch<'_>, method: &Method, path: &str) {
        let Some(canonical) = &route.path else { return };
        let pattern = route.settings.routes().find_map(|it| it.pattern_of(path));
        if let Some(pattern) = &pattern {
            self.patterns.insert(&format!("{method} {pattern}"));
        }
        let filled = |usual: &str| spelling::fill(pattern.as_ref()?, usual);
        if spelling::usual(canonical).all(|it| filled(&it).unwrap_or(it) != path) {
            self.paths.insert(path);
        }
    }

    pub(crate) fn note_in(&self, rules: &mut FormerRules) {
        rules.spellings.clone_from(&self.paths.texts);
        rules.patterns.clone_from(&self.patterns.texts);
    }
}

impl<'a> PolicyChange<'a> {
    /// The route that `new` had under `name`, if no other operation has either route.
    fn moved_from(&self, name: &str, new: &OperationSettings) -> Option<&'a Route> {
        let old = self.old.listed_as(name)?;
        let (from, to) = old.route.as_ref().zip(new.route.as_ref()).filter(|it| it.0 != it.1)?;
        let is_taken = |policy: &Policy, own: &OperationSettings, route: &Route| {
            let others = policy.listed().filter(|it| it.name != own.name);
            let mut others = others.filter(|it| it.service == own.service);
            others.any(|it| it.routes().any(|it| it.ambiguous_with(route)))
        };
        (!is_taken(self.new, new, from) && !is_taken(self.old, old, to)).then_some(from)
    }

    /// A warning for each operation that may have moved without taking its keys along.
    pub(crate) fn move_warnings(&self) -> Vec<String> {
        fn only_in<'p>(policy: &'p Policy, other: &Policy) -> Vec<&'p Route> {
            let is_kept = |route: &Route| {
                let mut routes = other.listed().flat_map(OperationSettings::routes);
                routes.any(|it| it.ambiguous_with(route))
            };
            let protected = policy.listed().filter(|it| !it.is_exempt);
            let is_known =
                |name: &String| other.by_name.contains_key(name) || other.is_former_name(name);
            let unknown = protected
                .filter(|it| !is_known(&it.name) && !it.former_names().iter().any(is_known));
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
