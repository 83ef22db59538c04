//! Finds a request's likely credentials, and writes the lines with which `verify` admits its
//! caller. Both name headers, never values.
//!
//! A credential can be part of a record's name. If a line makes something a credential that changes
//! between attempts, or that a guest gains between them, the retry gets another record and runs
//! again. Only rotating passthrough keeps all such attempts in one key space, where a changed
//! credential gets 422.

use std::collections::BTreeSet;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName};

use super::Subject;
use super::headers::{NAME_BYTES_MAX, is_credential, is_forgery_token};
use super::lines::{list, quoted, table_of};
use crate::auth::tenant::{cookies, may_hold_credential};
use crate::config::{
    CredentialSource, ForwardTenant, Isolate, OperationSettings, Policy, Rotation,
};
use crate::net::header_roles::{is_routine_cookie, is_session_cookie};

/// How many of a stranger's headers and cookies are named.
const LIKELY_MAX: usize = 8;

pub(super) const ALL_COOKIES: &str = "header:cookie";

/// Leaves it to the API to judge a request with these headers.
pub(super) fn admit(subject: Subject<'_>, headers: &HeaderMap) -> Option<String> {
    let sent = credentials(subject, headers);
    if !sent.is_empty() {
        return passthrough(subject, &sent);
    }

    // It is a guest's, or has its credential in the query or the body.
    if may_admit_guests(subject) {
        return Some(guest_table(subject));
    }
    let may_rotate = subject.policy.auth.delegates() && subject.settings.isolate == Isolate::Tenant;
    passthrough(subject, &[]).filter(|_| may_rotate)
}

/// Whether the route can get a `tenant`, with the mode of authentication as it is.
pub(super) fn may_admit_guests(subject: Subject<'_>) -> bool {
    let auth = &subject.policy.auth;
    let settings = subject.settings;
    let keeps_record = match auth.rotation() {
        Some(Rotation::Rotating) => settings.isolate == Isolate::Tenant,
        // Guests have keys of their own, and a browser gains a cookie without being asked. Under
        // forward auth, the advice beside this one may list such a cookie.
        _ => {
            let reads_cookies = auth.delegated_sources().iter().any(CredentialSource::is_cookie);
            !reads_cookies && auth.forward.is_none() && settings.keys.natural.is_empty()
        }
    };
    keeps_record && !vouches(settings)
}

fn guest_table(subject: Subject<'_>) -> String {
    subject.operation(&format!(
        "tenant = {}    # if it issues tokens, add max_snapshot = \"0B\"",
        quoted(tenant(subject))
    ))
}

/// Whether the API relies on the gateway to have verified the caller.
fn vouches(settings: &OperationSettings) -> bool {
    settings.forward.tenant_header.is_some() || !settings.forward.authorization
}

/// What `from` lacks of the credentials that a refused request has `sent`. `None` if the policy
/// would now admit that request.
pub(super) fn unlisted<'a>(subject: Subject<'_>, sent: &'a [String]) -> Option<Vec<&'a String>> {
    let listed = listed(subject.policy);
    if sent.iter().any(|name| listed.contains(name)) {
        return None;
    }
    let callers = &subject.settings.callers;
    if callers.tenant.is_none() {
        return Some(sent.iter().collect());
    }

    // A request with one of these headers is never a guest's. Its cookies are beside the point, and
    // as credentials they would tie each guest's retries to them.
    let headers = [&AUTHORIZATION, subject.policy.auth.api_key_header()];
    let is_refused = headers.iter().any(|name| sent.contains(&format!("header:{name}")));
    let is_header = |name: &&String| name.starts_with("header:") && *name != ALL_COOKIES;
    (is_refused && !callers.ignores_credentials).then(|| sent.iter().filter(is_header).collect())
}

/// The entries of `from`.
pub(super) fn listed(policy: &Policy) -> Vec<String> {
    policy.auth.delegated_sources().iter().map(source_name).collect()
}

/// The entries that `from` may lack for a request. [`ALL_COOKIES`] stands for cookies whose names
/// are not shown, or of which any may hold the session.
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

    cookies.sort_by_key(|name| !is_session_cookie(name.trim_start_matches("cookie:")));
    likely.into_iter().chain(cookies).filter(is_plain).take(LIKELY_MAX).collect()
}

/// Rotating passthrough, with the policy's credentials and the `added` ones. `None` if some route
/// needs what the present mode gives it.
pub(super) fn passthrough(subject: Subject<'_>, added: &[CredentialSource]) -> Option<String> {
    let auth = &subject.policy.auth;
    let merges_tenants =
        auth.forward.iter().any(|forward| matches!(forward.tenant, ForwardTenant::Header(_)));
    let suits = |route: &OperationSettings| {
        let isolates_guests =
            route.callers.anonymous_tenant().is_some() && route.isolate == Isolate::Credential;
        // A natural key would run once more, in the tenant of the new callers.
        let splits_natural_key = !auth.delegates()
            && !route.keys.natural.is_empty()
            && !route.callers.ignores_credentials;
        !(vouches(route) || isolates_guests || splits_natural_key)
    };
    if merges_tenants || !subject.holds_everywhere(suits) {
        return None;
    }

    let sources = BTreeSet::from_iter(auth.delegated_sources().iter().chain(added));
    let from = list(sources.into_iter().map(source_name));
    let note = if auth.forward.is_some() { "    # in place of [auth.forward]" } else { "" };
    let tenant = tenant(subject);
    let tenant_line = format!("tenant = {}", quoted(tenant));
    let mut tables = vec![format!(
        "[auth.passthrough]{note}\n{tenant_line}\nfrom = {from}\ncredentials = \"rotating\""
    )];

    // A guest of another tenant would run again once its retry has one of these credentials.
    for route in subject.policy.with_unlisted().filter(|route| !route.is_exempt) {
        if route.callers.anonymous_tenant().is_some_and(|guests| guests != tenant) {
            tables.push(table_of(route, &tenant_line));
        }
    }
    Some(tables.join("\n"))
}

/// The headers and cookies of a request that may identify its caller.
fn credentials(subject: Subject<'_>, headers: &HeaderMap) -> Vec<CredentialSource> {
    let names = headers.keys().filter(|name| {
        let is_key = subject.settings.reads_key_in(name);
        let names_nobody = is_key || is_forgery_token(name.as_str());
        **name != COOKIE && is_credential(name, subject.policy) && !names_nobody
    });
    let mut sources = Vec::from_iter(names.map(header_source));

    // If the policy knows the session's cookie, the others are preferences and the like.
    let listed = subject.policy.auth.delegated_sources().iter();
    let known = listed.filter(|source| {
        cookies(headers).any(|(name, _)| may_hold_credential(std::slice::from_ref(source), name))
    });
    let known = Vec::from_iter(known.cloned());
    if known.is_empty() {
        let names = cookies(headers).map(|(name, _)| String::from_utf8_lossy(name).into_owned());
        sources.extend(names.filter(|name| !is_routine_cookie(name)).map(CredentialSource::Cookie));
    }
    sources.extend(known);
    sources
}

fn source_name(source: &CredentialSource) -> String {
    match source {
        CredentialSource::Header(name) => format!("header:{name}"),
        CredentialSource::Cookie(name) => format!("cookie:{name}"),
        CredentialSource::AllCookies => ALL_COOKIES.to_owned(),
    }
}

pub(super) fn header_source(name: &HeaderName) -> CredentialSource {
    CredentialSource::Header(name.to_string())
}

/// The tenant of the policy's users. Guests need the same one, so that a retry that has gained a
/// session cookie does not run again.
pub(super) fn tenant(subject: Subject<'_>) -> &str {
    let auth = &subject.policy.auth;
    match (&auth.passthrough, auth.forward.as_ref().map(|forward| &forward.tenant)) {
        (Some(passthrough), _) => &passthrough.tenant,
        (None, Some(ForwardTenant::Fixed(tenant))) => tenant,
        _ => "app",
    }
}
