//! Sorts a request's headers by what they mean to the policy, and probably to the API.

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName};
use protocol::policy::check_compared_header;

use crate::auth::tenant::{cookies, may_hold_credential};
use crate::config::{CredentialSource, Ignored, OperationSettings, Policy};
use crate::net::header_roles::{Role, is_session_cookie};

/// The headers that clients send by themselves, apart from those that no policy can compare.
const ROUTINE: [&str; 9] = [
    "cache-control",
    "content-length",
    "dnt",
    "origin",
    "pragma",
    "priority",
    "referer",
    "upgrade-insecure-requests",
    "user-agent",
];
const ROUTINE_PREFIXES: [&str; 2] = ["accept", "sec-"];

/// Parts of the names of headers that a client may write anew for each attempt.
const ATTEMPT_WORDS: [&str; 10] = [
    "attempt",
    "correlation",
    "date",
    "deadline",
    "expir",
    "request",
    "retr",
    "seq",
    "time",
    "trace",
];

/// How the names of headers with the ID of an action end. Proxies add the last one too.
const ID_ENDINGS: [&str; 8] = [
    "payment-id",
    "transaction-id",
    "operation-id",
    "invocation-id",
    "client-token",
    "deduplication-id",
    "message-id",
    "request-id",
];

/// How many letters of a header's name can be wrong in a near miss.
const TYPOS_MAX: usize = 2;

/// A longer name stays out of the advice.
pub(super) const NAME_BYTES_MAX: usize = 64;

/// The application's headers in which a retry can differ, and still get a replay.
pub(crate) fn unread<'h>(
    headers: &'h HeaderMap,
    policy: &Policy,
    operation: &OperationSettings,
) -> Vec<&'h str> {
    let is_compared = |name: &HeaderName| {
        let role = Role::of_header(name.as_str());
        matches!(role, Some(Role::Credential | Role::Account | Role::DryRun))
            && !operation.ignored.contains(&Ignored::Header(name.clone()))
    };
    let is_read = |name: &HeaderName| {
        operation.read_headers().any(|read| read == name)
            || operation.fingerprint.headers().any(|compared| compared == name.as_str())
            || identifies_caller(name, policy)
            || is_compared(name)
    };
    let names = headers.keys().filter(|name| !is_read(name)).map(HeaderName::as_str);
    let mut unread = Vec::from_iter(names.filter(|name| !is_routine(name)));

    // Most cookies mean nothing, but if none is listed, the session's may be misnamed.
    let sources = policy.auth.delegated_sources();
    let is_listed = |name: &[u8]| {
        may_hold_credential(sources, name) || is_session_cookie(&String::from_utf8_lossy(name))
    };
    if headers.contains_key(COOKIE) && !cookies(headers).any(|(name, _)| is_listed(name)) {
        unread.push("cookie");
    }
    unread
}

fn is_routine(name: &str) -> bool {
    check_compared_header(name).is_err()
        || ROUTINE.contains(&name)
        || ROUTINE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether a header may differ between a request and its retry, as far as its name shows.
pub(super) fn may_vary(name: &str) -> bool {
    is_routine(name) || mentions(name, &ATTEMPT_WORDS)
}

fn identifies_caller(name: &HeaderName, policy: &Policy) -> bool {
    let auth = &policy.auth;
    let has_api_keys = policy.tenants.iter().any(|tenant| !tenant.credentials.is_empty());
    let is_from_proxy = policy.auth.trusted_header.as_ref().is_some_and(|proxy| {
        proxy.name == *name || proxy.secret.as_ref().is_some_and(|secret| secret.header == *name)
    });
    auth.delegated_sources().contains(&CredentialSource::Header(name.to_string()))
        || (has_api_keys && name == auth.api_key_header())
        || is_from_proxy
        || auth.trusted_caller() == Some(name)
}

/// Whether a header holds a secret, which `scope_by` would copy into records. Unless the policy
/// lists the header, its name decides.
pub(super) fn is_credential(name: &HeaderName, policy: &Policy) -> bool {
    let has_telling_name =
        matches!(Role::of_header(name.as_str()), Some(Role::Credential | Role::Signature));
    name == AUTHORIZATION || name == COOKIE || identifies_caller(name, policy) || has_telling_name
}

/// Whether a header guards a session against forged requests. It names no caller.
pub(super) fn is_forgery_token(name: &str) -> bool {
    Role::of_header(name) == Some(Role::ForgeryToken)
}

/// Whether `text` contains one of these lowercase words, in any case.
pub(crate) fn mentions(text: &str, words: &[&str]) -> bool {
    let text = text.to_lowercase();
    words.iter().any(|word| text.contains(word))
}

/// The header of a request without a key that was probably meant as one.
pub(crate) fn misspelled_key<'h>(
    headers: &'h HeaderMap,
    operation: &OperationSettings,
) -> Option<&'h HeaderName> {
    headers.keys().find(|name| is_near_miss(name, &operation.headers))
}

/// The header of a request without a key that may hold an ID which its client repeats.
pub(super) fn likely_id(headers: &HeaderMap) -> Option<&str> {
    let names = || headers.keys().map(HeaderName::as_str).filter(|it| it.len() <= NAME_BYTES_MAX);
    ID_ENDINGS.iter().find_map(|ending| names().find(|name| name.ends_with(ending)))
}

fn is_near_miss(name: &HeaderName, accepted: &[HeaderName]) -> bool {
    let name = without_prefix(name);
    let resembles = |accepted: &str| {
        // This runs for every header of a request without a key, so the cheap tests come first.
        name.len().abs_diff(accepted.len()) <= TYPOS_MAX
            && name.bytes().next() == accepted.bytes().next()
            && strsim::osa_distance(name, accepted) <= TYPOS_MAX
    };
    let names_a_key = name.len() <= NAME_BYTES_MAX
        && ["key", "token", "id", "ency"].iter().any(|ending| name.ends_with(ending))
        && name.contains("idempoten");
    names_a_key || accepted.iter().map(without_prefix).any(resembles)
}

fn without_prefix(name: &HeaderName) -> &str {
    name.as_str().strip_prefix("x-").unwrap_or(name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_miss_is_a_typo_or_another_name_for_a_key() {
        let accepted = [HeaderName::from_static("idempotency-key")];
        let is_near = |name| is_near_miss(&HeaderName::from_static(name), &accepted);
        for name in ["x-idempotency-key", "idempotency_key", "idempotancy-key", "idempotence-id"] {
            assert!(is_near(name), "{name}");
        }
        for name in ["x-request-id", "x-api-key", "if-none-match", "idempotency-attempt"] {
            assert!(!is_near(name), "{name}");
        }
    }
}
