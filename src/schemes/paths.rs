//! Finds the other paths under which a previous key scheme may have stored a request.
//!
//! A record's name can include the request's path, and a retry may use a different path than the
//! first attempt did. Suppose that a cluster of feature version 8 stored `POST /Pay/7/` under
//! exactly that path. Today, that path is a variant of the route `POST /pay/{id}`. A retry to
//! `/pay/7` must find the old record, or the payment runs again. The same is true if the first
//! attempt used an alias, or a route that the operation has since left.
//!
//! A path has too many variants to try them all. A request tries the usual ones, such as the path
//! with a trailing slash. The census collects the unusual ones that records really have, in
//! [`FoundVariants`], and a request tries those too.

use std::collections::BTreeSet;

use http::Method;

use super::previous::PreviousPolicy;
use super::{ClusterPolicy, PolicyChange, PreviousRules};
use crate::config::{OperationSettings, RequestPath, Route, RouteMatch, parse_unlisted, variant};

/// The maximum number of patterns, and of unusual variants, that are tried for one path in one
/// previous key scheme.
const LOOKUPS_MAX: usize = 16;

/// The maximum number of leading segments that are tried as an application's root path. This bounds
/// the work for a record whose path has very many segments.
const ROOT_SEGMENTS_MAX: usize = 16;

/// The size at which a previous key scheme stops collecting patterns. The same limit applies
/// separately to whole paths. A record whose variant is left out is still found by a retry that
/// uses the same variant.
const SPELLINGS_BYTES_MAX: usize = 32 << 10;

impl PreviousPolicy {
    /// Returns the paths, besides `sent`, at which the first attempt of a request may have arrived
    /// under this replaced policy.
    pub(crate) fn other_paths(
        &self,
        active: &ClusterPolicy,
        service: Option<&str>,
        method: &Method,
        sent: &str,
    ) -> Vec<String> {
        if !active.routes.merges_spellings {
            return Vec::new();
        }
        let route = active.matching_in(service, method, sent);
        let canonical = route.path.as_deref().unwrap_or(sent);
        let spell = |to: &Route| route.settings.route.as_ref()?.respell(canonical, to, true);
        let aliases = route.settings.aliases.iter().filter_map(spell);
        let is_same = |path: &String| active.is_same_path(service, method, sent, path);
        let mut paths = Vec::new();
        for path in [canonical.to_owned()].into_iter().chain(aliases) {
            paths.push(path.clone());
            if !self.policy.routes.merges_spellings {
                paths.extend(variant::usual(&path).filter(is_same));
            }
            if route.listed && active.routes.ranks_spellings && !self.policy.routes.ranks_spellings
            {
                let caught = self.caught_spellings(service, method, &path);
                paths.extend(caught.into_iter().filter(is_same));
            }
            let patterns = self.patterns_of(method);
            for pattern in patterns
                .filter(|it| variant::fill(it, &path).is_some_and(|it| is_same(&it)))
                .take(LOOKUPS_MAX)
            {
                paths.extend(
                    variant::usual(&path)
                        .filter_map(|it| variant::fill(pattern, &it))
                        .filter(is_same),
                );
            }
            let unusual = self.spellings.get(&variant::outline(&path)).into_iter().flatten();
            paths.extend(unusual.filter(|it| is_same(it)).take(LOOKUPS_MAX).cloned());
        }
        // The operation may also have had a different route, under its own name or a linked one.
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

    /// Returns variants of `path` that this policy gave to a different operation than the path's
    /// own, usually a catch-all route.
    ///
    /// One variant is enough to find a catch-all's record, unless the record's name includes the
    /// rest of the path.
    fn caught_spellings(&self, service: Option<&str>, method: &Method, path: &str) -> Vec<String> {
        let operation_of = |path: &str| self.policy.matching_in(service, method, path).settings;
        let own = operation_of(path);
        let decoded = RequestPath::new(path);
        let others = self.policy.listed().filter(|other| other.name != own.name);
        let routes = others.flat_map(OperationSettings::routes);
        let catch_alls = routes.filter(|route| route.has_rest() && route.matches(method, &decoded));

        let mut spellings =
            Vec::from_iter(catch_alls.filter_map(|route| route.spelling_in_rest(path)));
        // The most common variant adds or omits the trailing slash.
        spellings.push(path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned));
        spellings.retain(|spelling| operation_of(spelling).name != own.name);
        spellings
    }

    fn patterns_of<'a>(&'a self, method: &'a Method) -> impl Iterator<Item = &'a str> {
        self.patterns.iter().filter_map(|it| it.strip_prefix(method.as_str())?.strip_prefix(' '))
    }

    /// Whether this scheme's records show that a client sent requests of `route` to a path which
    /// did not belong to that route at the time.
    pub(crate) fn was_respelled(&self, route: &Route) -> bool {
        self.patterns_of(route.method()).any(|it| route.pattern_of(it).is_some())
    }
}

/// The path variants that the census has found in the records of one previous key scheme.
/// [`PreviousPolicy::other_paths`] needs them to find those records.
#[derive(Default)]
pub(crate) struct FoundVariants {
    /// Variants of listed routes, with `{}` for each parameter, such as `POST /Pay/{}/`.
    patterns: BoundedSet,
    /// Whole paths that neither a usual variant nor a pattern produces.
    paths: BoundedSet,
}

/// A set that ignores insertions once its texts have reached [`SPELLINGS_BYTES_MAX`].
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

impl FoundVariants {
    /// Notes the path variant in a record's `operation` name, if `former` stored the record as an
    /// unlisted route. One pattern covers any number of records.
    pub(crate) fn add(&mut self, former: &PreviousPolicy, active: &ClusterPolicy, operation: &str) {
        let stored = former.policy.of_record(operation);
        let unlisted = parse_unlisted(stored.name_in_policy()).filter(|_| !stored.listed);
        let Some((method, path)) = unlisted else { return };
        // The application may be mounted under a root path such as `/api`, so that middleware
        // routed only the rest of the path. The record does not show the root, so try each prefix.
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
        let filled = |usual: &str| variant::fill(pattern.as_ref()?, usual);
        if variant::usual(canonical).all(|it| filled(&it).unwrap_or(it) != path) {
            self.paths.insert(path);
        }
    }

    /// Replaces the variants in `rules` with the ones that were found.
    pub(crate) fn note_in(&self, rules: &mut PreviousRules) {
        rules.spellings.clone_from(&self.paths.texts);
        rules.patterns.clone_from(&self.patterns.texts);
    }
}

impl<'a> PolicyChange<'a> {
    /// Returns the route that `new` had under `name` in the old policy, if its route has changed.
    ///
    /// Returns `None` if a different operation of the same service now has the old route, or used
    /// to have the new route.
    fn moved_from(&self, name: &str, new: &OperationSettings) -> Option<&'a Route> {
        let old = self.old.listed_as(name)?;
        let (from, to) = old.route.as_ref().zip(new.route.as_ref()).filter(|it| it.0 != it.1)?;
        let is_taken = |policy: &ClusterPolicy, own: &OperationSettings, route: &Route| {
            let others = policy.listed().filter(|it| it.name != own.name);
            let mut others = others.filter(|it| it.service == own.service);
            others.any(|it| it.routes().any(|it| it.ambiguous_with(route)))
        };
        (!is_taken(self.new, new, from) && !is_taken(self.old, old, to)).then_some(from)
    }

    /// Returns a warning for each route that may have moved without its keys. That is suspected if
    /// one operation is removed and another with the same method is added, and neither a name nor
    /// an alias connects them.
    pub(crate) fn move_warnings(&self) -> Vec<String> {
        fn only_in<'p>(policy: &'p ClusterPolicy, other: &ClusterPolicy) -> Vec<&'p Route> {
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
