//! Writes the lines of a policy that cure a finding. They name headers, and never show a value.

use std::collections::BTreeSet;

use http::header::{COOKIE, HOST};
use http::{HeaderMap, HeaderName};
use serde_json::Value;

use super::body::mentions;
use super::headers::{is_credential, is_forgery_token};
use super::template::Template;
use crate::auth::tenant::cookies;
use crate::config::{CredentialSource, Field, ForwardTenant, Source};

pub(super) const ANSWERS_FROM: &str = "--set gateway.answers_from=proxy    # for dev and serve\n\
    --answers-from proxy                # for this command";

/// Leaves it to the API to judge a request with these headers.
pub(super) fn admit(template: &Template<'_>, headers: &HeaderMap) -> String {
    let sent = credentials(template, headers);
    let mut tables = Vec::new();
    if !sent.is_empty() || template.policy.auth_options.forward.is_some() {
        tables.push(passthrough(template, &sent));
    }
    // It is a guest's, or has its credential in the query or the body.
    if sent.is_empty() || template.settings.callers.tenant.is_some() {
        tables.push(format!("{}\ntenant = {}", operation(template), quoted(tenant(template))));
    }
    tables.join("\n")
}

/// Keeps a request with the `other` headers from getting the response to one with the `first`.
pub(super) fn separate(template: &Template<'_>, first: &HeaderMap, other: &HeaderMap) -> String {
    let added = other.keys().filter(|name| !first.contains_key(*name));
    let names = first.keys().chain(added);
    let changed = names.filter(|name| first.get_all(*name) != other.get_all(*name));
    let (secret, plain): (Vec<_>, Vec<_>) = changed
        .partition(|name| is_credential(name, template.policy) || is_forgery_token(name.as_str()));

    let mut tables = Vec::new();
    if !secret.is_empty() && template.policy.auth_options.delegates() {
        let headers = secret.into_iter().filter(|name| **name != COOKIE);
        let mut sources = Vec::from_iter(headers.map(header_source));
        sources.extend(changed_cookies(first, other));
        tables.push(passthrough(template, &sources));
    } else if !secret.is_empty() {
        tables.push(format!("{}\nisolate = \"credential\"", operation(template)));
    }
    if !plain.is_empty() {
        tables.push(read_headers(template, &plain));
    }
    tables.join("\n")
}

/// Scopes keys by the headers that select an account, and compares those that override a method.
fn read_headers(template: &Template<'_>, names: &[&HeaderName]) -> String {
    let settings = &template.settings;
    let (compared, scoped): (Vec<&HeaderName>, Vec<_>) =
        names.iter().copied().partition(|name| mentions(name.as_str(), &["method", "override"]));

    let mut lines = vec!["[defaults]    # or the operation, if it has the setting".to_owned()];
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
    lines.join("\n")
}

/// Rotating passthrough, with the policy's credentials and the `added` ones.
pub(super) fn passthrough(template: &Template<'_>, added: &[CredentialSource]) -> String {
    let auth = &template.policy.auth_options;
    let sources = BTreeSet::from_iter(auth.delegated_sources().iter().chain(added));
    let from = list(sources.into_iter().map(|source| match source {
        CredentialSource::Header(name) => format!("header:{name}"),
        CredentialSource::Cookie(name) => format!("cookie:{name}"),
        CredentialSource::AllCookies => "header:cookie".to_owned(),
    }));
    let note = if auth.forward.is_some() { "    # in place of [auth.forward]" } else { "" };
    let tenant = quoted(tenant(template));
    format!(
        "[auth.passthrough]{note}\ntenant = {tenant}\nfrom = {from}\ncredentials = \"rotating\""
    )
}

/// The headers and cookies of a request that may identify its caller.
fn credentials(template: &Template<'_>, headers: &HeaderMap) -> Vec<CredentialSource> {
    let names = headers.keys().filter(|name| {
        let is_key = template.settings.headers.contains(name);
        let names_nobody = is_key || is_forgery_token(name.as_str());
        **name != COOKIE && is_credential(name, template.policy) && !names_nobody
    });
    let mut sources = Vec::from_iter(names.map(header_source));

    // If the policy knows the session's cookie, the others are preferences and the like.
    let listed = template.policy.auth_options.delegated_sources().iter();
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

fn header_source(name: &HeaderName) -> CredentialSource {
    CredentialSource::Header(name.to_string())
}

/// The tenant of the policy's users. Guests need the same one, so that a retry that has gained a
/// session cookie does not run again.
fn tenant<'a>(template: &Template<'a>) -> &'a str {
    let auth = &template.policy.auth_options;
    match (&auth.passthrough, auth.forward.as_ref().map(|forward| &forward.tenant)) {
        (Some(passthrough), _) => &passthrough.tenant,
        (None, Some(ForwardTenant::Fixed(tenant))) => tenant,
        _ => "app",
    }
}

fn operation(template: &Template<'_>) -> String {
    format!("[[operation]]\nmatch = {}", quoted(&template.route()))
}

fn list(texts: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(texts.map(|text| quoted(&text))).join(", "))
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}
