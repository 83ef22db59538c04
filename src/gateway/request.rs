//! Validates the headers that a protected request depends on.

use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

use super::headers::{IGNORED, KEY, STATUS, connection_options};
use crate::config::OperationSettings;
use crate::problem::Problem;
use crate::request::naming::key::{brings_key, sent_key};

/// Headers that `Connection` must not list. Stripping them would make the forwarded request differ
/// from the one that was authenticated and fingerprinted.
const ESSENTIAL: [HeaderName; 6] =
    [AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST];

/// What every response to a protected request says about its key header: that a natural key
/// overrides it, or the key itself for clients that expect this as confirmation.
pub(crate) fn key_receipt(
    headers: &HeaderMap,
    operation: &OperationSettings,
) -> Option<(HeaderName, HeaderValue)> {
    if !operation.keys.natural.is_empty() {
        return brings_key(headers, operation).then_some((STATUS, IGNORED));
    }
    let key = operation.echo_key.then(|| sent_key(headers, operation))?;
    key.ok().map(|key| (KEY, key.raw))
}

/// Rejects a request whose `Connection` lists a header that the claim or the upstream depends on.
pub(crate) fn refuse_hidden(
    headers: &HeaderMap,
    operation: &OperationSettings,
) -> Result<(), Problem> {
    let scopes = |name: &HeaderName| operation.scope_by.iter().any(|it| it.header() == Some(name));
    let essential = |name: &HeaderName| {
        let mut compared = operation.fingerprint.headers();
        ESSENTIAL.contains(name)
            || operation.reads_key_in(name)
            || scopes(name)
            || compared.any(|compared| name == compared)
    };
    match connection_options(headers).find(essential) {
        Some(name) => Err(Problem::invalid(format!("the Connection header must not list {name}"))),
        None => Ok(()),
    }
}

/// Rejects `Content-Type` lines that differ, since the gateway and the upstream might use different
/// ones. A client that sets the type both by default and for its call sends the same line twice.
pub(crate) fn reject_duplicate_content_type(headers: &HeaderMap) -> Result<(), Problem> {
    let mut lines = headers.get_all(CONTENT_TYPE).iter();
    let first = lines.next();
    match lines.find(|line| Some(*line) != first) {
        Some(_) => Err(Problem::invalid("more than one Content-Type")),
        None => Ok(()),
    }
}

/// The request target in origin form, as it goes upstream.
pub(crate) fn target(head: &Parts) -> Uri {
    head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from)
}

#[cfg(test)]
mod tests;
