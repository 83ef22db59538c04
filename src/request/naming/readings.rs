//! The operations that a policy may have given a request, under each path that it may have had.

use http::Method;

use super::call::Call;
use super::record::Subject;
use crate::config::{RouteMatch, parse_unlisted};
use crate::request::input::HttpRequest;
use crate::schemes::{ClusterPolicy, LinkedName, PreviousPolicy, SchemeEnd};

/// An operation that may have protected a request.
pub(super) struct Reading<'a> {
    pub(super) route: RouteMatch<'a>,
    /// The request as a former policy spelled it.
    pub(super) request: Option<HttpRequest>,
    /// Whether it assumes that the first attempt had another path than this one.
    pub(super) is_other_path: bool,
    /// If the operation is another of the request's names, [since when](LinkedName::since).
    pub(super) linked_since: Option<SchemeEnd>,
}

/// The readings of the request by the active policy, or by its former policy number `index`.
pub(super) fn readings<'a>(
    active: &'a ClusterPolicy,
    index: Option<usize>,
    subject: &Subject,
) -> Vec<Reading<'a>> {
    let former = index.map(|index| &active.previous.policies()[index]);
    let own = |route| Reading { route, request: None, is_other_path: false, linked_since: None };
    let mut readings = match (subject, former) {
        (Subject::Request(request), None) => vec![own(request.route(active))],
        (Subject::Call(call), None) => Vec::from_iter(active.named(&call.operation).map(own)),
        (Subject::Request(request), Some(former)) => of_request(active, former, request),
        (Subject::Call(call), Some(former)) => of_call(active, former, call),
    };
    readings.retain(|it| former.map_or(active, |it| &it.policy).honours(&it.route));
    readings
}

/// A former policy chose among the framework's paths itself.
pub(super) fn of_request<'a>(
    active: &ClusterPolicy,
    former: &'a PreviousPolicy,
    request: &HttpRequest,
) -> Vec<Reading<'a>> {
    let other_paths = |path: &str| {
        let service = active.services.select(path, &request.headers);
        former.other_paths(active, service, &request.method, path)
    };
    let (own, others): (_, Vec<_>) = match &request.framework {
        None => {
            let others = other_paths(request.path()).into_iter().map(|it| request.at(&it));
            (vec![request.clone()], others.collect())
        }
        Some(framework) => {
            let others = framework.at_other_paths(other_paths).into_iter();
            let others = others.flat_map(|it| it.readings(&former.policy, request));
            (framework.readings(&former.policy, request), others.collect())
        }
    };
    let first_other = own.len();
    let readings = own.into_iter().chain(others).enumerate().map(|(position, mut request)| {
        let route = request.route(&former.policy);
        request.spell(&route);
        let is_other_path = position >= first_other;
        Reading { route, request: Some(request), is_other_path, linked_since: None }
    });
    let mut readings = Vec::from_iter(readings);

    // The gateway shares its keys with the workers of its operation, under any of their names.
    if active.links_names() {
        let links = active.linked_names(&request.route(active).name, former);
        add_linked(&mut readings, &former.policy, &links, |route| {
            let mut request = request.clone();
            request.spell(&route);
            Reading { route, request: Some(request), is_other_path: false, linked_since: None }
        });
    }
    readings
}

/// Adds a reading for each of the `links` that leads to a further operation of `policy`.
fn add_linked<'a>(
    readings: &mut Vec<Reading<'a>>,
    policy: &'a ClusterPolicy,
    links: &[LinkedName],
    reading: impl Fn(RouteMatch<'a>) -> Reading<'a>,
) {
    for link in links {
        let Some(route) = policy.named(&link.name) else { continue };
        if readings.iter().any(|known| !known.is_other_path && known.route.name == route.name) {
            continue;
        }

        for other_path in readings.iter_mut().filter(|known| known.route.name == route.name) {
            other_path.linked_since = Some(link.since);
        }
        // Other paths come last, where they are merged into the reading with the same record.
        let position = readings.iter().take_while(|known| !known.is_other_path).count();
        readings.insert(position, Reading { linked_since: Some(link.since), ..reading(route) });
    }
}

/// The call may have been written for the former policy or for the active one.
fn of_call<'a>(
    active: &ClusterPolicy,
    former: &'a PreviousPolicy,
    call: &Call,
) -> Vec<Reading<'a>> {
    let policy = &*former.policy;
    let reading = |route: RouteMatch<'a>, path: Option<&str>| {
        let mut request = call.request().map(|it| it.at(path.unwrap_or(it.path())));
        request.iter_mut().for_each(|it| it.spell_in_call(policy, &route));
        Reading { route, request, is_other_path: path.is_some(), linked_since: None }
    };
    let mut readings = Vec::from_iter(policy.named(&call.operation).map(|it| reading(it, None)));
    let links = active.linked_names(&call.operation, former);

    if let Some(successor) = active.named(&call.operation).filter(RouteMatch::has_route) {
        for (route, path) in by_route(active, former, call, &successor) {
            if path.is_some() || readings.iter().all(|known| known.route.name != route.name) {
                let since = || routed_since(active, former, call, &successor);
                let linked_since = path.is_none().then(since);
                readings.push(Reading { linked_since, ..reading(route, path.as_deref()) });
            }
        }
    }

    add_linked(&mut readings, policy, &links, |route| reading(route, None));
    readings
}

/// The end of the last naming, from `former` on, in which the call's name did not have the route of
/// its `successor`.
fn routed_since(
    active: &ClusterPolicy,
    former: &PreviousPolicy,
    call: &Call,
    successor: &RouteMatch<'_>,
) -> SchemeEnd {
    let lacks_route = |later: &&PreviousPolicy| {
        let named = later.policy.named(&call.operation);
        named.is_none_or(|named| named.settings.route != successor.settings.route)
    };
    let mut newest_first = active.previous.policies().iter().take_while(|it| it.id > former.id);
    newest_first.find(lacks_route).unwrap_or(former).end()
}

/// The former operations with the route of the call's `successor`, and then those with another path
/// of it, each with that path.
fn by_route<'a>(
    active: &ClusterPolicy,
    former: &'a PreviousPolicy,
    call: &Call,
    successor: &RouteMatch<'_>,
) -> Vec<(RouteMatch<'a>, Option<String>)> {
    let policy = &*former.policy;
    let service = successor.service.and_then(|it| policy.services.names().get(it).copied());
    let pattern = successor.settings.route.as_ref().map(|it| (it.method().clone(), it.path()));
    let same_route = pattern.as_ref().map(|(method, it)| policy.matching_in(service, method, it));
    // The name of a service that the policy lacks is not part of the operation's name.
    let unprefixed = successor.service.and_then(|_| policy.named(successor.name_in_policy()));
    let routes = [same_route, unprefixed, call.route_of_request(policy, service)];
    let mut routes = Vec::from_iter(routes.into_iter().flatten().map(|route| (route, None)));

    let sent: Option<(Method, &str)> = call.request().map(|it| (it.method.clone(), it.path()));
    let named = || parse_unlisted(active.services.split(&call.operation).1);
    if let Some((method, sent)) = sent.or_else(named).or(pattern) {
        for path in former.other_paths(active, successor.service, &method, sent) {
            routes.push((policy.matching_in(service, &method, &path), Some(path)));
        }
    }
    routes
}
