//! Writes the lines that admit callers or tell them apart. They name headers, never values.

use std::collections::BTreeSet;

use http::header::{COOKIE, HOST};
use http::{HeaderMap, HeaderName};

use super::Subject;
use super::headers::{NAME_BYTES_MAX, is_credential, is_forgery_token, mentions};
use super::lines::{defaults, list, quoted};
use crate::auth::tenant::cookies;
use crate::config::{CredentialSource, Field, ForwardTenant, Policy, Rotation, Source};

/// Parts of the names of cookies that hold a session.
const SESSION_WORDS: [&str; 7] = ["auth", "jwt", "logged", "login", "sess", "sid", "token"];

/// How many of a stranger's headers and cookies are named.
const LIKELY_MAX: usize = 8;

pub(super) const ALL_COOKIES: &str = "header:cookie";

/// Leaves it to the API to judge a request with these headers.
pub(super) fn admit(subject: Subject<'_>, headers: &HeaderMap) -> String {
    let sent = credentials(subject, headers);
    let mut tables = Vec::new();
    if !sent.is_empty() || subject.policy.auth_options.forward.is_some() {
        tables.push(passthrough(subject, &sent));
    }
    // It is a guest's, or has its credential in the query or the body.
    if sent.is_empty() || subject.settings.callers.tenant.is_some() {
        tables.push(admit_guests(subject));
    }
    tables.join("\n")
}

pub(super) fn admit_guests(subject: Subject<'_>) -> String {
    subject.operation(&format!("tenant = {}", quoted(tenant(subject))))
}

/// Adds [`likely_credentials`] to `from`, and leaves the mode of authentication as it is. `None` if
/// no line is certain to tell the callers apart, and to recognize their retries.
pub(super) fn extend_from(policy: &Policy, sent: &[String]) -> Option<String> {
    let is_cookie = |name: &&String| name.starts_with("cookie:");
    let has_all_cookies = sent.iter().any(|name| name == ALL_COOKIES);
    let may_lack_headers = sent.iter().filter(|name| !is_cookie(name)).count() >= LIKELY_MAX;

    // With stable credentials, a retry in which any of them has changed would run again.
    let is_stable = policy.auth_options.rotation() == Some(Rotation::Stable);
    if may_lack_headers || (is_stable && (has_all_cookies || sent.len() > 1)) {
        return None;
    }

    let mode = if policy.auth_options.forward.is_some() { "forward" } else { "passthrough" };
    let added = sent.iter().filter(|name| !(has_all_cookies && is_cookie(name)));
    let from = list(listed(policy).iter().chain(added));
    Some(format!("[auth.{mode}]    # keep its other settings\nfrom = {from}"))
}

/// The entries of `from`.
pub(super) fn listed(policy: &Policy) -> Vec<String> {
    policy.auth_options.delegated_sources().iter().map(source_name).collect()
}

/// The entries that `from` may lack for a request. No name proves which of several cookies holds
/// the session, and a wrong guess would give one user another's response. So the list then has
/// [`ALL_COOKIES`], and the single cookies are only hints.
pub(super) fn likely_credentials(subject: Subject<'_>, headers: &HeaderMap) -> Vec<String> {
    let names = BTreeSet::from_iter(credentials(subject, headers).iter().map(source_name));
    let (mut cookies, mut likely): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| name.starts_with("cookie:"));

    let is_plain = |name: &String| {
        name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if cookies.len() > 1 || !cookies.iter().all(is_plain) {
        likely.push(ALL_COOKIES.to_owned());
    }

    cookies.sort_by_key(|name| !mentions(name, &SESSION_WORDS));
    likely.into_iter().chain(cookies).filter(is_plain).take(LIKELY_MAX).collect()
}

/// Keeps a request with the `other` headers from getting the response to one with the `first`.
pub(super) fn separate(subject: Subject<'_>, first: &HeaderMap, other: &HeaderMap) -> String {
    let added = other.keys().filter(|name| !first.contains_key(*name));
    let names = first.keys().chain(added);
    let changed = names.filter(|name| first.get_all(*name) != other.get_all(*name));
    let (secret, plain): (Vec<_>, Vec<_>) = changed
        .partition(|name| is_credential(name, subject.policy) || is_forgery_token(name.as_str()));

    let mut tables = Vec::new();
    if !secret.is_empty() && subject.policy.auth_options.delegates() {
        let headers = secret.into_iter().filter(|name| **name != COOKIE);
        let mut sources = Vec::from_iter(headers.map(header_source));
        sources.extend(changed_cookies(first, other));
        tables.push(passthrough(subject, &sources));
    } else if !secret.is_empty() {
        tables.push(subject.operation("isolate = \"credential\""));
    }
    if !plain.is_empty() {
        tables.push(read_headers(subject, &plain));
    }
    tables.join("\n")
}

/// Scopes keys by the headers that select an account, and compares those that override a method.
fn read_headers(subject: Subject<'_>, names: &[&HeaderName]) -> String {
    let settings = &subject.settings;
    let (compared, scoped): (Vec<&HeaderName>, Vec<_>) =
        names.iter().copied().partition(|name| mentions(name.as_str(), &["method", "override"]));

    let mut lines = Vec::new();
    if !scoped.is_empty() {
        let added = scoped.into_iter().map(|name| Source::Field(Field::Header(name.clone())));
        let fields = settings.scope_by.iter().cloned().chain(added).map(|field| {
            if field.header() == Some(&HOST) { "host".to_owned() } else { field.to_string() }
        });
        lines.push(format!("scope_by = {}", list(fields)));
    }
    if !compared.is_empty() {
        let added = compared.into_iter().map(HeaderName::as_str);
        let headers = settings.fingerprint.headers().chain(added).map(str::to_owned);
        lines.push(format!("fingerprint.headers = {}", list(headers)));
    }
    defaults(&lines.join("\n"))
}

/// Rotating passthrough, with the policy's credentials and the `added` ones.
pub(super) fn passthrough(subject: Subject<'_>, added: &[CredentialSource]) -> String {
    let auth = &subject.policy.auth_options;
    let sources = BTreeSet::from_iter(auth.delegated_sources().iter().chain(added));
    let from = list(sources.into_iter().map(source_name));
    let note = if auth.forward.is_some() { "    # in place of [auth.forward]" } else { "" };
    let tenant = quoted(tenant(subject));
    format!(
        "[auth.passthrough]{note}\ntenant = {tenant}\nfrom = {from}\ncredentials = \"rotating\""
    )
}

/// The headers and cookies of a request that may identify its caller.
fn credentials(subject: Subject<'_>, headers: &HeaderMap) -> Vec<CredentialSource> {
    let names = headers.keys().filter(|name| {
        let is_key = subject.settings.headers.contains(name);
        let names_nobody = is_key || is_forgery_token(name.as_str());
        **name != COOKIE && is_credential(name, subject.policy) && !names_nobody
    });
    let mut sources = Vec::from_iter(names.map(header_source));

    // If the policy knows the session's cookie, the others are preferences and the like.
    let listed = subject.policy.auth_options.delegated_sources().iter();
    let known = listed.filter(|source| cookies(headers).any(|(name, _)| source.reads_cookie(name)));
    let known = Vec::from_iter(known.cloned());
    if known.is_empty() {
        let names = cookies(headers).map(|(name, _)| String::from_utf8_lossy(name).into_owned());
        sources.extend(names.filter(|name| !is_forgery_token(name)).map(CredentialSource::Cookie));
    }
    sources.extend(known);
    sources
}

fn changed_cookies(first: &HeaderMap, other: &HeaderMap) -> Vec<CredentialSource> {
    let first = BTreeSet::from_iter(cookies(first));
    let other = BTreeSet::from_iter(cookies(other));
    let names = first.symmetric_difference(&other).map(|(name, _)| String::from_utf8_lossy(name));
    names.map(|name| CredentialSource::Cookie(name.into_owned())).collect()
}

fn source_name(source: &CredentialSource) -> String {
    match source {
        CredentialSource::Header(name) => format!("header:{name}"),
        CredentialSource::Cookie(name) => format!("cookie:{name}"),
        CredentialSource::AllCookies => ALL_COOKIES.to_owned(),
    }
}

fn header_source(name: &HeaderName) -> CredentialSource {
    CredentialSource::Header(name.to_string())
}

/// The tenant of the policy's users. Guests need the same one, so that a retry that has gained a
/// session cookie does not run again.
fn tenant(subject: Subject<'_>) -> &str {
    let auth = &subject.policy.auth_options;
    match (&auth.passthrough, auth.forward.as_ref().map(|forward| &forward.tenant)) {
        (Some(passthrough), _) => &passthrough.tenant,
        (None, Some(ForwardTenant::Fixed(tenant))) => tenant,
        _ => "app",
    }
}
