//! Compares a policy with the routes that an API really has.

use std::ops::Range;
use std::path::Path;

use http::HeaderMap;
use http::header::HOST;
use toml::de::DeTable;

use super::keys::advice;
use super::{Api, Endpoint};
use crate::config::policy::route_lists;
use crate::config::syntax::diagnostic::Diagnostics;
use crate::config::{Diagnostic, Policy, Route, RouteMatch, Severity};

/// Reports each `match` that fits no route of `apis`, and each keyed route that is not protected.
/// `text` is the source of `policy`.
pub(crate) fn check(apis: &[Api], file: &Path, text: &str, policy: &Policy) -> Vec<Diagnostic> {
    let endpoints = || apis.iter().flat_map(|api| &api.endpoints);
    let known: Vec<&Route> = endpoints().flat_map(Endpoint::routes).collect();
    let diagnostics = Diagnostics::new(file, text);
    for (at, route) in listed_routes(text).unwrap_or_default() {
        if !known.iter().any(|it| it.overlaps(&route)) {
            let hint = nearest(&route, &known).map(|it| format!("; did you mean \"{it}\"?"));
            let hint = hint.unwrap_or_default();
            let message = format!("\"{route}\" fits no route of the OpenAPI document{hint}");
            diagnostics.error(&at, "unknown-route", message);
        }
    }
    let mut findings = diagnostics.conclude(Some(())).map_or_else(|it| it.findings, |it| it.1);
    for endpoint in endpoints().filter(|it| it.key.is_declared()) {
        let Some((severity, why)) = gap(policy, endpoint) else { continue };
        let (severity, takes) = match endpoint.key.is_inferred {
            true => (Severity::Warning, "seems to take"),
            false => (severity, "takes"),
        };
        let message = format!("\"{}\" {takes} an idempotency key, but {why}", endpoint.label);
        let finding = Diagnostic::of_file(file, "unprotected-route", message);
        findings.push(Diagnostic { severity, ..finding });
    }
    for message in endpoints().filter_map(|it| unread_suggestion(policy, it)) {
        let finding = Diagnostic::of_file(file, "unprotected-route", message);
        findings.push(Diagnostic { severity: Severity::Warning, ..finding });
    }
    findings
}

/// Points out a possible key, unless the policy has decided where the endpoint's key is.
fn unread_suggestion(policy: &Policy, endpoint: &Endpoint) -> Option<String> {
    let route = endpoint.routes().next()?;
    let sources = &endpoint.key.suggestions;
    let (first, settings) = (sources.first()?, operation(policy, route, &endpoint.host).settings);
    let mut headers = sources.iter().filter_map(|it| it.strip_prefix("header:"));
    let is_decided = settings.required
        || settings.is_exempt
        || !(settings.keys.client.is_empty() && settings.keys.natural.is_empty())
        || headers.any(|name| settings.reads_key_in(name));
    (!is_decided).then(|| format!("{}: {}", endpoint.label, advice(first)))
}

/// Every route of a valid policy, with its source span.
fn listed_routes(text: &str) -> Option<Vec<(Range<usize>, Route)>> {
    let mut root = DeTable::parse(text).ok()?.into_inner();
    route_lists::expand(&mut root);
    let routes = root.get("operation")?.get_ref().as_array()?.iter().map(|operation| {
        let matched = operation.get_ref().get("match")?;
        Some((matched.span(), Route::parse(matched.get_ref().as_str()?).ok()?))
    });
    routes.collect()
}

/// The route that differs only by a few letters, by its method or by a prefix.
fn nearest<'a>(route: &Route, known: &[&'a Route]) -> Option<&'a Route> {
    let shape = route.shape();
    let distances = known.iter().map(|it| (strsim::levenshtein(&shape, &it.shape()), *it));
    let similar = distances.filter(|(distance, it)| {
        *distance <= 3 || it.path() == route.path() || it.resembles(route)
    });
    similar.min_by_key(|(distance, _)| *distance).map(|(_, it)| it)
}

/// Why the policy ignores an endpoint's key. It is only a warning if the policy asks for that or
/// cannot change it.
fn gap(policy: &Policy, endpoint: &Endpoint) -> Option<(Severity, String)> {
    match &endpoint.routes {
        Ok(routes) => routes.list.iter().find_map(|route| route_gap(policy, endpoint, route)),
        Err(why) => Some((Severity::Warning, (*why).to_owned())),
    }
}

fn route_gap(policy: &Policy, endpoint: &Endpoint, route: &Route) -> Option<(Severity, String)> {
    let matched = operation(policy, route, &endpoint.host);
    let (settings, key) = (matched.settings, &endpoint.key);
    if !matched.listed && !policy.honours(&matched) {
        let why = "\"protect\" is \"listed\" and no operation matches it; add it to a \"match\"";
        return Some((Severity::Error, why.to_owned()));
    }
    if !settings.is_enforced() {
        let setting = if settings.is_exempt { "protect = false" } else { "mode = \"shadow\"" };
        return Some((Severity::Warning, format!("its operation has {setting}")));
    }
    let header = key.headers.iter().find(|it| !settings.reads_key_in(it));
    let read: Vec<_> = settings.keys.client.iter().map(ToString::to_string).collect();
    let field = key.fields.iter().find(|it| !read.contains(it));
    let (name, setting) = header.zip(Some("headers")).or(field.zip(Some("key_from")))?;
    let why = format!("the policy does not read it; add \"{name}\" to \"{setting}\"");
    settings.keys.natural.is_empty().then_some((Severity::Error, why))
}

/// The operation that receives a route's requests, whatever the values of its parameters.
fn operation<'a>(policy: &'a Policy, route: &Route, host: &str) -> RouteMatch<'a> {
    let headers: HeaderMap = host.parse().ok().map(|host| (HOST, host)).into_iter().collect();
    let matched = policy.matching_request(route.method(), route.path(), &headers);
    if matched.listed || matched.service.is_some() {
        return matched;
    }
    // A document often lacks the production host that selects its service.
    let services = policy.services.names().into_iter();
    let mut own = services.map(|it| policy.matching_in(Some(it), route.method(), route.path()));
    own.find(|it| it.listed).unwrap_or(matched)
}
