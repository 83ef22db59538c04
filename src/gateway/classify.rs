//! Decides which requests are protected.
//!
//! Upstream responses are classified in `config::storage`.

use http::{HeaderMap, Method};

use super::headers::KEY;
use crate::config::{Policy, RouteMatch};
use crate::service::naming::key::brings_key;

/// How the gateway handles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteAction {
    /// Execute once per key.
    Protect,
    /// Pass through without storing anything.
    Pass,
    /// Pass through because the optional key is absent.
    PassKeyless,
    /// Pass through, and tell the client that its key was ignored.
    PassIgnoringKey,
}

impl RouteAction {
    /// Whether the method and route support idempotency keys.
    pub(crate) fn uses_keys(self) -> bool {
        matches!(self, Self::Protect | Self::PassKeyless)
    }
}

/// Matches a request to an operation and selects its action.
///
/// Only `POST` and `PATCH` are protected. `GET`, `HEAD` and `OPTIONS` need no key; for any
/// other method the client is told that its key was ignored. A listed operation protects a request
/// if it has a key, requires one or uses a natural key. Unlisted routes do the same if the policy's
/// `protect` setting covers them. An exempt operation protects nothing.
pub(crate) fn action<'a>(
    policy: &'a Policy,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> (RouteMatch<'a>, RouteAction) {
    let matched = policy.matching_request(method, path, headers);
    let keyed = brings_key(headers, &matched.operation.headers);
    match *method {
        Method::POST | Method::PATCH => {}
        Method::GET | Method::HEAD | Method::OPTIONS => {
            return (matched, RouteAction::Pass);
        }
        _ if keyed || has_any_key(policy, path, headers) => {
            return (matched, RouteAction::PassIgnoringKey);
        }
        _ => return (matched, RouteAction::Pass),
    }
    let honoured = policy.honours(&matched);
    let natural = !matched.operation.natural_key.is_empty();
    let action = match (keyed || natural, honoured) {
        (true, true) => RouteAction::Protect,
        (true, false) if keyed => RouteAction::PassIgnoringKey,
        (true, false) => RouteAction::Pass,
        (false, true) if matched.operation.required => RouteAction::Protect,
        (false, true) => RouteAction::PassKeyless,
        (false, false) => RouteAction::Pass,
    };
    (matched, action)
}

/// Whether the request has `Idempotency-Key`, or the key header of an operation on its path.
fn has_any_key(policy: &Policy, path: &str, headers: &HeaderMap) -> bool {
    let keyed = policy.operations().iter().filter(|it| brings_key(headers, &it.headers));
    let mut routes = keyed.filter_map(|operation| operation.route.as_ref());
    headers.contains_key(KEY) || routes.any(|route| route.is_of(route.method(), path))
}
