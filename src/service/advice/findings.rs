//! Says which of a route's counts need attention.
//!
//! The catalogue knows only so many causes. These rules ask for none: they name each way in which
//! the counts can show a second effect, a lost effect or a failed client.

use std::collections::BTreeSet;

use http::header::SET_COOKIE;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::counts::Counts;
use super::responses::FLY_REPLAY;
use crate::config::OperationSettings;
use crate::problem::Code;

/// Declines and validation errors. They are outcomes, which a retry is meant to get again.
const ORDINARY_ERRORS: [u16; 9] = [400, 402, 403, 409, 410, 412, 413, 415, 422];

/// The errors that a client meets although all is well.
const ORDINARY_REFUSALS: [Code; 2] = [Code::KeyInProgress, Code::ReplayRedirect];

const UNPROTECTED: &str = "Each retry of such a request runs again. Let clients send a key with a \
    POST or PATCH, and set required = true once they all do. If a second run does no harm, give \
    the operation protect = false.";
const REPEATED: &str = "Unless two callers chose the same key, a retry had a new token or \
    signature, and ran twice. Under \"stable\" and \"mixed\", each credential has its own keys. \
    Use credentials = \"rotating\", or JWTs or forward auth if such retries need their replay.";
const REFUSED: &str = "These clients got oncegate's error in place of the API's response. \
    docs/reference/errors.md explains each code.";
const UNKNOWN_OUTCOME: &str = "The API crashed, timed out or sent an error that may follow an \
    effect. Such a key stays blocked unless \"on_unknown\" or a reconciler recovers it, and \
    `oncegate records list` says who acts next.";
const REPLAYED_ERROR: &str = "Retries get this error until their keys expire, even once its cause \
    is gone. If the API never sends it after an effect, release it with a \"store\" rule. \
    `oncegate records export --status STATUS` lists the keys, and docs/guides/advice.md says how \
    to free them.";
const INCOMPLETE_REPLAY: &str = "A client whose first response was lost never gets these headers. \
    If it needs one that holds no credential, add that to \"store_headers\". Set-Cookie can never \
    be stored.";

/// A fact about a route that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RouteFinding)]
pub(crate) struct Finding {
    /// The kind of fact, such as `unprotected`.
    pub(crate) code: String,
    /// What was seen on this route.
    pub(crate) seen: String,
    /// What this kind means for clients, and what to do. It is the same for every route.
    pub(crate) meaning: String,
}

/// Leaves out what the route's present `settings` have cured, because counts outlive a policy.
pub(super) fn of(counts: &Counts, settings: Option<&OperationSettings>) -> Vec<Finding> {
    let has = |test: fn(&OperationSettings) -> bool| settings.is_some_and(test);
    if has(|settings| settings.is_exempt) {
        return Vec::new();
    }

    let mut findings = Vec::new();
    let mut add = |code: &str, seen: String, meaning: &str| {
        findings.push(Finding { code: code.to_owned(), seen, meaning: meaning.to_owned() });
    };

    let unprotected = counts.unprotected.saturating_sub(counts.turned_away);
    if unprotected > 0 && !has(requires_key) {
        let seen = format!("{unprotected} of {} requests ran unprotected", counts.requests);
        add("unprotected", seen, UNPROTECTED);
    }
    if counts.repeated > 0 {
        let seen = "a key ran again with the same request and another credential";
        add("repeated", format!("{seen} ({})", counts.repeated), REPEATED);
    }
    if let Some(refusals) = refusals(counts) {
        add("refused", refusals, REFUSED);
    }

    // A request that resumes is expected to lose attempts. If it fails, its client is refused.
    if counts.unknown > 0 && !has(|settings| settings.resume.is_some()) {
        let seen = format!("{} of {} executions had no outcome", counts.unknown, counts.executions);
        add("unknown-outcome", seen, UNKNOWN_OUTCOME);
    }
    if let Some(errors) = replayed_errors(counts) {
        add("replayed-error", format!("retries got {errors}"), REPLAYED_ERROR);
    }
    if let Some(headers) = needed_headers(counts, settings) {
        add("incomplete-replay", format!("replays lacked {headers}"), INCOMPLETE_REPLAY);
    }
    findings
}

/// `[defaults]` can require a key of a `PUT`, or of a route that `protect = "listed"` leaves out,
/// to no effect.
fn requires_key(settings: &OperationSettings) -> bool {
    settings.required && settings.route.is_some() && !settings.protocol.has_envelope()
}

fn refusals(counts: &Counts) -> Option<String> {
    let is_ordinary = |code: &str| ORDINARY_REFUSALS.iter().any(|known| known.name() == code);
    let refusals = counts.refusals.iter().filter(|(code, _)| !is_ordinary(code));
    joined(refusals.map(|(code, count)| format!("{code} ({count})")))
}

fn replayed_errors(counts: &Counts) -> Option<String> {
    let errors = counts.replayed().filter(|(status, _)| *status >= 400);
    let unusual = errors.filter(|(status, _)| !ORDINARY_ERRORS.contains(status));
    joined(unusual.map(|(status, counts)| format!("a stored {status} ({})", counts.replayed)))
}

fn needed_headers(counts: &Counts, settings: Option<&OperationSettings>) -> Option<String> {
    let is_stored_now = |name: &str| {
        settings.zip(name.parse().ok()).is_some_and(|(route, name)| route.stores_header(&name))
    };
    let needs_cookie = counts.replayed().any(|(_, counts)| counts.with_new_cookie > 0);

    let mut headers: BTreeSet<&str> = counts.omitted_headers();
    headers.retain(|name| !is_stored_now(name) && (needs_cookie || *name != SET_COOKIE.as_str()));

    // It has advice of its own. If it were stored, the edge would send every retry on again.
    headers.remove(FLY_REPLAY);
    joined(headers.into_iter().map(str::to_owned))
}

fn joined(parts: impl Iterator<Item = String>) -> Option<String> {
    Some(Vec::from_iter(parts).join(", ")).filter(|text| !text.is_empty())
}
