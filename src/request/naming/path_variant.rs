//! The path by which a request is read and compared. The upstream gets the one that was sent.

use crate::config::RouteMatch;
use crate::config::variant::decode_non_ascii;
use crate::request::input::HttpRequest;
use crate::schemes::ClusterPolicy;

/// What replaces the target of a request. The default replaces nothing.
#[derive(Clone, Default)]
pub(crate) struct PathVariant {
    /// The target with the canonical path of its operation.
    canonical: Option<String>,
    /// The targets that the fingerprint of a former record may cover, the most likely first.
    pub(super) former: Vec<String>,
    /// Whether that fingerprint may also cover a variant that is not among them.
    pub(crate) is_uncertain: bool,
    /// See [`RouteMatch::is_respelled`].
    pub(crate) is_respelled: bool,
}

impl HttpRequest {
    /// Adopts the canonical path of `route`, which is this request's.
    pub(crate) fn spell(&mut self, route: &RouteMatch<'_>) {
        let canonical = route.path.as_deref().map(|path| self.target_at(path));
        self.variant =
            PathVariant { canonical, is_respelled: route.is_respelled, ..PathVariant::default() };
    }

    /// Like [`Self::spell`], for the request in a call that names the operation `named`.
    pub(super) fn spell_in_call(&mut self, policy: &ClusterPolicy, named: &RouteMatch<'_>) {
        if named.has_route() {
            self.spell(&policy.matching_in(named.service, &self.method, self.path()));
        }
    }

    /// The target that fields are read from.
    pub(crate) fn canonical_target(&self) -> &str {
        self.variant.canonical.as_deref().unwrap_or(&self.target)
    }

    /// The target in the fingerprint.
    pub(crate) fn compared_target(&self) -> &str {
        self.variant.former.first().map_or(self.canonical_target(), String::as_str)
    }

    /// The request with each further target that a stored fingerprint may cover.
    pub(crate) fn with_other_targets(&self) -> Vec<Self> {
        let mut targets = Vec::from_iter(self.variant.former.iter().skip(1).cloned());
        // An import may have the letters of its query decoded.
        if let Some((path, query)) = self.compared_target().split_once('?') {
            let decoded = decode_non_ascii(query).filter(|it| it != query);
            targets.extend(decoded.map(|query| format!("{path}?{query}")));
        }
        let with = |target| PathVariant { former: vec![target], ..self.variant.clone() };
        targets.into_iter().map(|it| Self { variant: with(it), ..self.clone() }).collect()
    }

    /// The same request, sent to another path.
    pub(super) fn at(&self, path: &str) -> Self {
        Self { target: self.target_at(path), variant: PathVariant::default(), ..self.clone() }
    }

    pub(super) fn target_at(&self, path: &str) -> String {
        [path, &self.target[self.path().len()..]].concat()
    }

    /// The request's operation in `policy`.
    pub(crate) fn route<'a>(&self, policy: &'a ClusterPolicy) -> RouteMatch<'a> {
        let matching = |path: &str| policy.matching_request(&self.method, path, &self.headers);
        let mut route = self.matched(policy);
        let Some(path) = &self.route_path else { return route };
        let whole = self.framework.as_ref().and_then(|it| it.whole_path(policy, &route, path));
        let named = matching(whole.as_deref().unwrap_or(self.path()));
        (route.name, route.service, route.path) = (named.name, named.service, named.path.or(whole));
        route
    }

    /// The operation whose settings apply. Unlike [`Self::route`], it may not name the record.
    pub(super) fn matched<'a>(&self, policy: &'a ClusterPolicy) -> RouteMatch<'a> {
        let path = self.route_path.as_deref().unwrap_or(self.path());
        policy.matching_request(&self.method, path, &self.headers)
    }
}
