//! The routes that a policy gives a request whose framework routes by another path than its target.

use std::cmp::Reverse;
use std::sync::Arc;

use http::{HeaderMap, Method, Uri};

use crate::config::{Route, RouteMatch};
use crate::request::input::HttpRequest;
use crate::schemes::ClusterPolicy;

/// How an application routes one request, as its middleware reports it.
#[derive(Clone)]
pub(crate) struct Framework {
    /// The target that the middleware received.
    pub(crate) received: Uri,
    /// The path as the application's routes are written, if it is another one.
    pub(crate) path: Option<String>,
    pub(crate) ignore_case: Option<bool>,
    pub(crate) ignore_trailing_slash: Option<bool>,
}

/// The target as the routes of one policy spell it.
#[derive(Default)]
pub(crate) struct PathVariants {
    /// The variant of the most specific route, unless the received target has that route.
    pub(crate) listed: Option<Uri>,
    /// Spellings that may have been the listed one until a more specific route was added. A policy
    /// change keeps a previous key scheme for them only if the two routes resemble each other.
    pub(crate) outranked: Vec<Uri>,
}

impl Framework {
    /// Whether the middleware said nothing about its routing.
    pub(crate) fn is_guess(&self) -> bool {
        self.path.is_none() && self.ignore_case.is_none() && self.ignore_trailing_slash.is_none()
    }

    pub(crate) fn spellings(
        &self,
        policy: &ClusterPolicy,
        method: &Method,
        headers: &HeaderMap,
    ) -> PathVariants {
        let matching = |path: &str| policy.matching_request(method, path, headers);
        let route_of = |path: &str| matching(path).settings.route.as_ref();
        let received = self.received.path();
        let path = self.path.as_deref().unwrap_or(received);
        let routes = policy.listed().flat_map(|it| it.routes());
        let all = routes.filter_map(|route| {
            let spelling = self.respell(path, route.path())?;
            let is_new = spelling != received && route.is_of(method, &spelling);
            Some((is_new.then(|| route_of(&spelling))??, spelling))
        });
        let mut all: Vec<_> = all.collect();
        if all.is_empty() && path != received {
            let respelled = route_of(path).filter(|_| matching(path).is_respelled);
            all.extend(respelled.map(|route| (route, path.to_owned())));
        }
        all.sort_by_cached_key(|(route, path)| Reverse((route.precedence(), path.clone())));
        all.dedup();
        let Some((best, path)) = all.first() else { return PathVariants::default() };
        let own = route_of(received).filter(|own| own.precedence() >= best.precedence());
        // If the application vouches for a variant, it counts as the listed one.
        let own = own.filter(|own| own != best || !matching(received).is_respelled);
        let winner: &Route = own.unwrap_or(best);
        let outranked = all.iter().filter(|(it, _)| *it != winner && !it.resembles(winner));
        PathVariants {
            listed: self.target(path).filter(|_| own.is_none()),
            outranked: outranked.filter_map(|(_, path)| self.target(path)).collect(),
        }
    }

    /// Every form in which `policy` may have stored `request`.
    pub(super) fn readings(
        &self,
        policy: &ClusterPolicy,
        request: &HttpRequest,
    ) -> Vec<HttpRequest> {
        let reading = |uri: &Uri, routed: Option<&Uri>| HttpRequest {
            target: uri.path_and_query().map_or("/", |it| it.as_str()).to_owned(),
            route_path: routed.map(|it| it.path().to_owned()),
            framework: Some(Arc::new(self.clone())),
            ..request.clone()
        };
        let spellings = self.spellings(policy, &request.method, &request.headers);
        let (received, mut readings) = (reading(&self.received, None), Vec::new());
        if let Some(uri) = &spellings.listed {
            readings.push(reading(uri, None));
            if self.path.is_some() && readings[0].route(policy).settings.keys.natural.is_empty() {
                readings.push(reading(&self.received, Some(uri)));
            }
        }
        readings.insert(if self.is_guess() { 0 } else { readings.len() }, received);
        readings.extend(spellings.outranked.iter().map(|uri| reading(uri, None)));
        readings
    }

    /// The prefix that the application's routes lack.
    fn root(&self) -> Option<&str> {
        self.received.path().strip_suffix(self.path.as_ref()?)
    }

    /// The received path, with the canonical form of `route` below the root. `path` matched it.
    pub(crate) fn whole_path(
        &self,
        policy: &ClusterPolicy,
        route: &RouteMatch<'_>,
        path: &str,
    ) -> Option<String> {
        let root = self.root().filter(|_| policy.routes.merges_spellings)?;
        Some([root, route.path.as_deref().unwrap_or(path)].concat())
    }

    /// What the middleware would report for the `others` of its whole path and of its routed one.
    pub(super) fn at_other_paths(&self, others: impl Fn(&str) -> Vec<String>) -> Vec<Self> {
        let (root, mut paths) = (self.root(), others(self.received.path()));
        if let Some((root, path)) = root.zip(self.path.as_deref()) {
            paths.extend(others(path).iter().map(|it| [root, it].concat()));
            paths.sort_unstable();
            paths.dedup();
        }
        let at = |whole: &String| {
            let below = |root| whole.strip_prefix(root).map(str::to_owned);
            let path = root.map_or(self.path.clone(), below);
            Some(Self { received: self.target(whole)?, path, ..*self })
        };
        paths.iter().filter_map(at).collect()
    }

    /// The received target with another path.
    pub(crate) fn target(&self, path: &str) -> Option<Uri> {
        let mut target = Some(path).filter(|it| !it.contains(['?', '#']))?.to_owned();
        target.extend(self.received.query().into_iter().flat_map(|query| ["?", query]));
        target.parse().ok()
    }

    /// Gives the fixed parts of `path` the case and trailing slash of `pattern`, where the
    /// application ignores those. Parameters keep their case.
    fn respell(&self, path: &str, pattern: &str) -> Option<String> {
        let ignores_case = self.ignore_case.unwrap_or(self.is_guess());
        let (mut path, mut ending) = (path, "");
        if self.ignore_trailing_slash.unwrap_or(self.is_guess()) {
            path = path.strip_suffix('/').unwrap_or(path);
            ending = if pattern.ends_with('/') { "/" } else { "" };
        }
        let (mut patterns, mut spelling) = (pattern.split('/').skip(1), String::new());
        for segment in path.split('/').skip(1) {
            let (parameter, fixed) = match patterns.next() {
                None => (segment, ""),
                Some(pattern) => match pattern.split_once('}') {
                    Some((_, suffix)) => {
                        (segment.get(..segment.len().checked_sub(suffix.len())?)?, suffix)
                    }
                    None => ("", pattern),
                },
            };
            let sent = &segment[parameter.len()..];
            if sent != fixed && !(ignores_case && sent.eq_ignore_ascii_case(fixed)) {
                return None;
            }
            spelling.extend(["/", parameter, fixed]);
        }
        Some(spelling + ending)
    }
}
