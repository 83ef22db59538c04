//! Finds the operations whose handlers a lenient router gives a request of another route.
//!
//! Servlet containers serve `/pay;v=1` as `/pay`. WSGI and ASGI servers decode `/v1%2Fpay` before
//! it is routed, and JavaScript's `URL` reads `\` as `/`. Other APIs tell such paths apart, so they
//! cannot share records. The request keeps its own, and takes on the other operation's precautions.

use http::{HeaderMap, Method};
use protocol::RecordPolicy;

use crate::config::route::RequestPath;
use crate::config::{Isolate, OperationSettings, Policy, Route, RouteMatch};

/// The other operations that a request may reach.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lookalikes<'a> {
    /// That of its path without `;` parameters.
    pub(crate) without_parameters: Option<&'a OperationSettings>,
    /// That of its path with a slash for each `%2F` and backslash.
    pub(crate) with_slashes: Option<&'a OperationSettings>,
}

impl<'a> Lookalikes<'a> {
    fn enforced(self) -> impl Iterator<Item = &'a OperationSettings> {
        let all = self.without_parameters.into_iter().chain(self.with_slashes);
        all.filter(|operation| operation.is_enforced())
    }

    /// Whether one of them lets no credential get another's response.
    pub(crate) fn isolate(self) -> bool {
        self.enforced().any(|operation| operation.isolate == Isolate::Credential)
    }
}

impl RouteMatch<'_> {
    /// Whether the request may reach the handler of an operation with `money`.
    pub(crate) fn may_move_money(&self) -> bool {
        self.settings.money || self.lookalikes.enforced().any(|operation| operation.money)
    }

    /// The terms of the request's record, which lasts as long as any lookalike's would.
    pub(crate) fn record_policy(&self) -> RecordPolicy {
        let own = self.settings.record_policy();
        // Only a natural key may be kept forever.
        let others = self.lookalikes.enforced().filter(|other| other.keys.natural.is_empty());
        let retentions = others.map(|other| other.record_policy().retention);
        let expires = |operation: &OperationSettings| operation.on_unknown.expires_requests();
        RecordPolicy {
            retention: retentions.fold(own.retention, Ord::max),
            expires_unknown: expires(self.settings) && self.lookalikes.enforced().all(expires),
            ..own
        }
    }
}

impl Policy {
    /// The lookalikes of a request whose `path` has matched `own`.
    pub(super) fn lookalikes(
        &self,
        own: &RouteMatch<'_>,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Lookalikes<'_> {
        if !path.contains([';', '%', '\\']) {
            return Lookalikes::default();
        }
        Lookalikes {
            without_parameters: self.without_parameters(own, method, path, headers),
            with_slashes: self.with_slashes(own, method, path, headers),
        }
    }

    fn without_parameters(
        &self,
        own: &RouteMatch<'_>,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<&OperationSettings> {
        let is_declared = || own.settings.routes().any(|listed| listed.path().contains(';'));
        if !path.contains(';') || is_declared() {
            return None;
        }
        let bare_path = format!("/{}", bare_segments(path).join("/"));
        let service = self.services.select(&bare_path, headers);
        other_operation(
            &self.route_of(service, method, &bare_path, Some(headers)).within(service),
            own,
        )
    }

    fn with_slashes(
        &self,
        own: &RouteMatch<'_>,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<&OperationSettings> {
        let plain_path = path.replace("%2F", "/").replace("%2f", "/").replace('\\', "/");
        if plain_path == path {
            return None;
        }
        let service = self.services.select(path, headers);
        let other = other_operation(&self.matching_in(service, method, &plain_path), own)?;

        // `/files/a%2Fb` belongs to `/files/{name}`, even if a catch-all would match `/files/a/b`.
        let precedence = |operation: &OperationSettings, path: &str| {
            let path = RequestPath::new(path);
            let routes = operation.routes().filter(|listed| listed.may_be_of(method, &path));
            routes.map(Route::precedence).max()
        };
        (precedence(other, &plain_path) > precedence(own.settings, path)).then_some(other)
    }
}

fn other_operation<'a>(
    found: &RouteMatch<'a>,
    own: &RouteMatch<'_>,
) -> Option<&'a OperationSettings> {
    let is_other = found.listed && found.name != own.name && !found.settings.is_exempt;
    is_other.then_some(&**found.settings)
}

/// The segments of `path` that are not empty, without their `;` parameters.
pub(crate) fn bare_segments(path: &str) -> Vec<&str> {
    let segments = path.split('/').filter_map(|segment| segment.split(';').next());
    segments.filter(|segment| !segment.is_empty()).collect()
}
