//! Writes the lines that tell two requests apart, after one has got the other's response.
//!
//! `scope_by` and `isolate` give a request other keys, so a wrong guess runs a retry again. A
//! compared header only gets it a 422. In doubt, the lines therefore compare.

use std::collections::BTreeSet;

use http::header::{AUTHORIZATION, COOKIE, HOST};
use http::{HeaderMap, HeaderName};
use protocol::policy::check_compared_header;

use super::Subject;
use super::callers::{header_source, passthrough};
use super::headers::{is_credential, is_forgery_token, may_vary, mentions};
use super::lines::{defaults, list};
use crate::auth::tenant::cookies;
use crate::config::{CredentialSource, Field, Isolate, KeyScope, OperationSettings, Source};

/// Keeps a request with the `other` headers from getting the response to one with the `first`.
pub(super) fn separate(
    subject: Subject<'_>,
    first: &HeaderMap,
    other: &HeaderMap,
) -> Option<String> {
    let added = other.keys().filter(|name| !first.contains_key(*name));
    let names = first.keys().chain(added);
    let changed = names.filter(|name| first.get_all(*name) != other.get_all(*name));
    let (secret, plain): (Vec<_>, Vec<_>) = changed
        .partition(|name| is_credential(name, subject.policy) || is_forgery_token(name.as_str()));
    if secret.is_empty() {
        return read_headers(subject, plain);
    }

    // The credential explains the difference. What came with it may be the time of its signature.
    let mut tables = Vec::new();
    if subject.policy.auth.delegates() {
        let headers = secret.iter().copied().filter(|name| **name != COOKIE);
        let mut sources = Vec::from_iter(headers.map(header_source));
        sources.extend(changed_cookies(first, other));
        tables.extend(passthrough(subject, &sources));
    }
    if secret.iter().any(|name| is_verified(subject, name)) {
        tables.extend(isolate(subject));
    }
    (!tables.is_empty()).then(|| tables.join("\n"))
}

/// Whether oncegate itself can name a caller by this header.
fn is_verified(subject: Subject<'_>, name: &HeaderName) -> bool {
    let policy = subject.policy;
    let auth = &policy.auth;
    let mut api_keys = policy.tenants.iter().flat_map(|tenant| &tenant.credentials);
    let has_api_keys = api_keys.any(|key| key.gateway);
    (name == AUTHORIZATION && (has_api_keys || policy.auth.jwt.is_some()))
        || (name == auth.api_key_header() && has_api_keys)
        || auth.trusted_caller() == Some(name)
}

fn isolate(subject: Subject<'_>) -> Option<String> {
    const LINE: &str = "isolate = \"credential\"";

    // A natural key would run once for each caller, and a guest's once more after signing in.
    let suits = |route: &OperationSettings| {
        route.isolate == Isolate::Tenant
            && route.keys.natural.is_empty()
            && route.callers.tenant.is_none()
    };
    if subject.settings.scope == KeyScope::Route {
        return suits(subject.settings).then(|| subject.operation(LINE));
    }

    // Routes that share their keys must change together, and that includes the jobs of workers.
    let mut api_keys = subject.policy.tenants.iter().flat_map(|tenant| &tenant.credentials);
    let has_workers = api_keys.any(|key| key.claims);
    (!has_workers && subject.holds_everywhere(suits)).then(|| defaults(LINE))
}

/// Scopes keys by a header that selects an account, or else compares the headers.
fn read_headers(subject: Subject<'_>, names: Vec<&HeaderName>) -> Option<String> {
    let (varying, steady): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| *name != HOST && may_vary(name.as_str()));

    // Of several headers, any one may be the cause.
    if let [name] = steady[..]
        && !mentions(name.as_str(), &["method", "override"])
        && let Some(lines) = scope_by(subject, name)
    {
        return Some(lines);
    }
    compare(subject, if steady.is_empty() { &varying } else { &steady })
}

fn scope_by(subject: Subject<'_>, name: &HeaderName) -> Option<String> {
    let settings = subject.settings;
    let added = Source::Field(Field::Header(name.clone()));
    let fields = settings.scope_by.iter().chain([&added]).map(Source::to_string);
    let line = format!("scope_by = {}", list(fields));

    // Another route's natural key or event would run once for each value of the header.
    let suits = |route: &OperationSettings| {
        route.scope_by == settings.scope_by && route.keys.natural.is_empty() && !route.is_webhook()
    };
    if subject.holds_everywhere(suits) {
        return Some(defaults(&line));
    }

    // Routes that share their keys must change together.
    (settings.scope == KeyScope::Route).then(|| subject.operation(&line))
}

fn compare(subject: Subject<'_>, names: &[&HeaderName]) -> Option<String> {
    let names = names.iter().map(|name| name.as_str());
    let added = Vec::from_iter(names.filter(|name| check_compared_header(name).is_ok()));
    if added.is_empty() {
        return None;
    }

    let rules = &subject.settings.fingerprint;
    let mut lines = vec![format!("fingerprint.headers = {}", list(rules.headers().chain(added)))];

    // An operation's table replaces that of `[defaults]`, so the lines repeat its other rules.
    let only = rules.only_places().unwrap_or_default().iter().map(ToString::to_string).collect();
    for (setting, parts) in [("ignore", subject.settings.ignored_parts()), ("only", only)] {
        if !parts.is_empty() {
            lines.push(format!("fingerprint.{setting} = {}", list(parts)));
        }
    }
    let has_same_table = |route: &OperationSettings| {
        route.fingerprint == *rules && route.ignored == subject.settings.ignored
    };
    Some(subject.widest(&lines.join("\n"), has_same_table))
}

fn changed_cookies(first: &HeaderMap, other: &HeaderMap) -> Vec<CredentialSource> {
    let first = BTreeSet::from_iter(cookies(first));
    let other = BTreeSet::from_iter(cookies(other));
    let names = first.symmetric_difference(&other).map(|(name, _)| String::from_utf8_lossy(name));
    names.map(|name| CredentialSource::Cookie(name.into_owned())).collect()
}
