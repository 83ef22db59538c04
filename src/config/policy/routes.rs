//! Chooses the operation of a path, and gives the path its canonical form.

use std::cell::LazyCell;
use std::sync::Arc;

use http::{HeaderMap, Method};

use crate::config::route::{RequestPath, variant};
use crate::config::{Isolate, Mode, OperationSettings, Policy, Protect, Route, RouteMatch, Source};
use crate::net::listener::validate::TARGET_BYTES_MAX;
use crate::protocols::Protocol;

/// Every `match` and alias of a policy, the most specific first.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    entries: Vec<Entry>,
    /// Whether two routes [cross](Route::crosses), so that the first match may not be the best.
    pub(crate) has_crossing: bool,
    /// Whether the variants of a path are one request. In a cluster, its naming history says so;
    /// see `policy::path_variants`.
    pub(crate) merges_spellings: bool,
    /// Whether a variant of a more specific route wins over a catch-all that matches the path as
    /// it stands. The naming history says that too.
    pub(crate) ranks_spellings: bool,
}

#[derive(Clone, Debug)]
struct Entry {
    route: Route,
    is_alias: bool,
    /// An index into the policy's operations.
    operation: usize,
    service: Option<String>,
    /// The operation without what makes it laxer than the defaults, if anything does.
    strict: Option<Arc<OperationSettings>>,
}

impl Entry {
    fn crosses(&self, other: &Self) -> bool {
        self.service == other.service && self.route.crosses(&other.route)
    }

    /// Its precedence among the routes that `path` is a variant of.
    fn rank(&self, path: &str) -> impl Ord + use<> {
        let (literals, suffixes, is_fixed, length) = self.route.precedence();
        let has_slash = self.route.path().ends_with('/');
        let [literals, length] = [literals, length].map(|count| count - usize::from(has_slash));
        let ends_alike = has_slash == path.ends_with('/');
        (literals, suffixes, is_fixed, length, self.service.is_some(), ends_alike)
    }
}

impl Routes {
    pub(super) fn new(operations: &[OperationSettings], defaults: &OperationSettings) -> Self {
        let mut entries = Vec::new();
        for (operation, settings) in operations.iter().enumerate() {
            let is_open = settings.callers.tenant.is_some() && defaults.callers.tenant.is_none();
            let strict = (is_open || settings.is_observed()).then(|| {
                let mut strict = settings.clone();
                (strict.mode, strict.callers.needs_credential) = (Mode::Enforce, is_open);
                Arc::new(strict)
            });
            entries.extend(settings.routes().enumerate().map(|(position, route)| Entry {
                route: route.clone(),
                is_alias: position > 0,
                operation,
                service: settings.service.clone(),
                strict: strict.clone(),
            }));
        }
        entries.sort_by_key(|it| std::cmp::Reverse((it.route.precedence(), it.service.is_some())));
        let crosses = |(at, one): (usize, &Entry)| entries[..at].iter().any(|it| it.crosses(one));
        let has_crossing = entries.iter().enumerate().any(crosses);
        Self { entries, has_crossing, merges_spellings: true, ranks_spellings: true }
    }

    /// Whether [`Self::ranks_spellings`] can make a difference to any request.
    pub(crate) fn has_route_within_catch_all(&self) -> bool {
        self.entries.iter().filter(|entry| entry.route.has_rest()).any(|catch_all| {
            self.entries.iter().any(|other| {
                other.operation != catch_all.operation
                    && other.route.shares_spelling(&catch_all.route)
            })
        })
    }

    pub(super) fn disable_rest(&mut self) {
        self.entries.iter_mut().for_each(|it| it.route.disable_rest());
    }

    /// The best of the matching entries. `rank` must not depend on their order in the policy.
    fn best<'a, T: Ord>(
        matching: impl Iterator<Item = &'a Entry> + Clone,
        rank: impl Fn(&'a Entry) -> T,
    ) -> Option<&'a Entry> {
        let loses = |own: &Entry| {
            matching.clone().any(|it| it.crosses(own) && it.route.is_narrower_first(&own.route))
        };
        let winners = matching.clone().filter(|it| !loses(it));
        winners.max_by_key(|it| (rank(it), it.route.shape()))
    }
}

impl Policy {
    /// Whether any variant of `path` belongs to a listed route, of any method or service.
    pub(crate) fn lists_path(&self, path: &str) -> bool {
        let path = RequestPath::new(path);
        self.routes.entries.iter().any(|Entry { route, .. }| route.may_be_of(route.method(), &path))
    }

    /// The operation of a request in `service`, which may be one that applies to all services.
    pub(super) fn route_of<'a>(
        &'a self,
        service: Option<&str>,
        method: &Method,
        path: &str,
        headers: Option<&HeaderMap>,
    ) -> RouteMatch<'a> {
        let (routes, wanted) = (&self.routes, LazyCell::new(|| RequestPath::new(path)));
        let merges = routes.merges_spellings && path.starts_with('/');
        let entries = routes.entries.iter().filter(|it| {
            it.route.method() == method
                && it.service.as_deref().is_none_or(|it| Some(it) == service)
        });
        let mut exact = entries.clone().filter(|it| it.route.matches(method, &wanted));
        let exact = match routes.has_crossing {
            true => Routes::best(exact, |it| (it.route.precedence(), it.service.is_some())),
            false => exact.next(),
        };
        let respelled = entries.filter(|it| {
            merges && !self.operations[it.operation].is_exempt && it.route.has_spelling(&wanted)
        });
        let rank = |entry: &Entry| entry.rank(path);
        // The route of server actions stands for all pages, which another operation's path is not.
        let exact = exact.filter(|own| {
            self.operations[own.operation].protocol() != Protocol::ServerAction
                || !respelled
                    .clone()
                    .any(|it| it.operation != own.operation && rank(it) > rank(own))
        });

        // Many routers serve `/v1/pay/` with the handler of `/v1/pay`, so `/v1/{*rest}` must not
        // take it.
        let catch_all = exact.filter(|own| routes.ranks_spellings && own.route.has_rest());
        let specific = catch_all.and_then(|own| {
            Routes::best(respelled.clone().chain([own]), rank).filter(|best| {
                best.operation != own.operation
                    && rank(best) != rank(own)
                    && !best.route.matches(method, &wanted)
            })
        });
        let outranked = specific.and(catch_all).map(|own| &*self.operations[own.operation]);
        let exact = exact.filter(|_| specific.is_none());

        let Some(entry) = exact.or(specific).or_else(|| Routes::best(respelled, rank)) else {
            let own = (merges && !variant::is_plain(path)).then(|| variant::of_unlisted(path));
            let own = own.filter(|it| it != path && it.len() <= TARGET_BYTES_MAX);
            let name = [method.as_str(), " ", own.as_deref().unwrap_or(path)].concat();
            return RouteMatch { path: own, ..self.of_unlisted(name) };
        };
        let (settings, is_respelled) = (&self.operations[entry.operation], exact.is_none());
        let may_differ = is_respelled || entry.is_alias || (merges && !variant::is_plain(path));
        let own = settings.route.as_ref().filter(|_| may_differ);
        let respell = |to| entry.route.respell(path, to, settings.names_by_path());
        let own = own.and_then(|to| respell(to).or_else(|| respell(&entry.route)));
        // Another variant must not evade what the catch-all or the defaults would demand of it.
        let is_strict = headers.filter(|_| is_respelled).is_some_and(|headers| match outranked {
            Some(catch_all) => {
                catch_all.may_protect(headers)
                    && (settings.is_observed() || catch_all.callers.tenant.is_none())
            }
            None => self.protect == Protect::Keyed && self.defaults().may_protect(headers),
        });
        let settings = entry.strict.as_ref().filter(|_| is_strict).unwrap_or(settings);
        RouteMatch { path: own.filter(|it| it != path), is_respelled, ..self.of_listed(settings) }
    }
}

impl OperationSettings {
    /// Whether it may protect a request with these headers.
    fn may_protect(&self, headers: &HeaderMap) -> bool {
        let reads_fields = !(self.keys.client.is_empty() && self.keys.natural.is_empty());
        let has_key = self.headers.iter().any(|name| headers.contains_key(name));
        self.is_enforced() && (has_key || reads_fields || self.required)
    }

    /// Whether it keeps apart callers that a record's name or fingerprint would otherwise mix.
    pub(crate) fn separates_callers(&self) -> bool {
        self.isolate == Isolate::Credential
            || self.scope_by.iter().any(|source| source.header().is_some())
    }

    /// Its `match`, followed by its aliases.
    pub(crate) fn routes(&self) -> impl Iterator<Item = &Route> {
        self.route.iter().chain(&self.aliases)
    }

    /// Whether record names depend on a route parameter.
    pub(crate) fn names_by_path(&self) -> bool {
        let mut sources = self.scope_by.iter().chain(&self.keys.natural).chain(&self.keys.client);
        sources.any(|it| matches!(it, Source::Path(_)))
    }
}
