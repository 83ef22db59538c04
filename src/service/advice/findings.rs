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
use super::site::Site;
use crate::config::OperationSettings;
use crate::problem::Code;
use crate::protocols::effect::exact_rule;

/// Declines and validation errors. They are outcomes, which a retry is meant to get again.
const ORDINARY_ERRORS: [u16; 9] = [400, 402, 403, 409, 410, 412, 413, 415, 422];

/// The errors that a client meets although all is well.
const ORDINARY_REFUSALS: [Code; 2] = [Code::KeyInProgress, Code::ReplayRedirect];

const UNPROTECTED: &str = "Each retry of such a request runs again. Would a second run do harm? If \
    so, let clients send a key, and set required = true in the route's [[operation]] once they all \
    do. If not, give it protect = false in place of its other settings. See \
    docs/concepts/keys.md#require-a-key.";
const UNPROTECTABLE: &str = "No policy protects a PUT or a DELETE, so each retry runs again, even \
    with a key. Would a second run do harm? If so, send the request as a POST, or claim its key in \
    the handler. If not, let its clients send no key. See docs/guides/workers.md.";
const LATE_RELEASE: &str = "A 503 frees the key, but Spring, Go's TimeoutHandler and \
    connect-timeout send one while the handler goes on. The retry then runs it again. Can this \
    route's handler still have an effect when its 503 is sent? If so, set money = true in its \
    [[operation]], and remove any on_unknown = \"expire\" there. Or set store = \
    { \"503\" = \"unknown\" }, beside the \"store\" rules that it has or inherits. \
    Such a key is then blocked, and its client gets an error, so also give the handler more time. \
    If the handler has ended, let the API add Idempotency-Outcome: retryable to that response. See \
    docs/guides/advice.md#timeouts-that-look-like-refusals.";
const REPEATED: &str = "Unless two callers chose the same key, a retry had a new token or \
    signature, and ran twice. Under \"stable\" and \"mixed\", each credential has its own keys. \
    Use credentials = \"rotating\", or JWTs or forward auth if such retries need their replay.";
const REFUSED: &str = "These clients got oncegate's error in place of the API's response. \
    docs/reference/errors.md explains each code.";
const UNKNOWN_OUTCOME: &str = "The API crashed, timed out, closed the connection or sent an error \
    that may follow an effect. Such a key stays blocked unless \"on_unknown\" or a reconciler \
    recovers it, and `oncegate records list` says who acts next.";
const LOST_ON_REUSE: &str = "The API closed a connection that had served an earlier request, and \
    kept listening. Servers do that when work fails after its response, such as a background \
    task, but also when a handler panics or a worker dies. Does the API's log show work that \
    failed after its response? If so, catch its errors. Or restart each gateway with \
    upstream_idle_timeout = \"0s\", and from then on drain each server before you stop it. See \
    docs/guides/upstreams.md#reused-connections.";
const REPLAYED_ERROR: &str = "Retries get this error until their keys expire, even once its cause \
    is gone. Is it a 4xx that the route sends only when nothing ran? If so, set store = \
    { \"STATUS\" = \"release\" } in its [[operation]]. A 5xx may follow an effect, so let the API \
    add Idempotency-Outcome: retryable where it does not. See \
    docs/guides/advice.md#refusals-that-were-stored, also for the keys that have it.";
const INCOMPLETE_REPLAY: &str = "A client whose first response was lost never gets these headers. \
    Does it need one that holds no credential? If so, add that to store_headers = [\"NAME\"]. \
    Set-Cookie can never be stored. See docs/concepts/replay.md#what-is-stored.";

/// A fact about a route that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RouteFinding)]
pub(crate) struct Finding {
    /// The kind of fact, such as `unprotected`.
    pub(crate) code: String,
    /// What was seen on this route.
    pub(crate) seen: String,
    /// What this kind means for clients, and what to check. It names no route.
    pub(crate) meaning: String,
}

/// Whether the counts need attention, whatever the route's settings are.
pub(super) fn has_any(site: &Site, counts: &Counts) -> bool {
    !of(site, counts, None).is_empty()
}

/// Leaves out what the route's present `settings` cure, or declare to be intended.
pub(super) fn of(
    site: &Site,
    counts: &Counts,
    settings: Option<&OperationSettings>,
) -> Vec<Finding> {
    let has = |test: fn(&OperationSettings) -> bool| settings.is_some_and(test);
    if has(|settings| settings.is_exempt) {
        return Vec::new();
    }

    let mut findings = Vec::from_iter(late_release(counts, settings));
    let mut add = |code: &str, seen: String, meaning: &str| {
        findings.push(Finding { code: code.to_owned(), seen, meaning: meaning.to_owned() });
    };

    let unprotected = counts.unprotected.saturating_sub(counts.turned_away);
    if unprotected > 0 && !has(requires_key) {
        let seen = format!("{unprotected} of {} requests ran unprotected", counts.requests);
        add("unprotected", seen, if site.is_protectable() { UNPROTECTED } else { UNPROTECTABLE });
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
        if counts.lost_on_reuse > 0 {
            let seen = "a request was lost on a reused connection";
            add("lost-on-reuse", format!("{seen} ({})", counts.lost_on_reuse), LOST_ON_REUSE);
        }
    }
    if let Some(errors) = replayed_errors(counts) {
        add("replayed-error", format!("retries got {errors}"), REPLAYED_ERROR);
    }
    if let Some(headers) = needed_headers(counts, settings) {
        add("incomplete-replay", format!("replays lacked {headers}"), INCOMPLETE_REPLAY);
    }
    findings
}

/// The one finding that is a question, and stays until the route's `settings` answer it.
pub(super) fn late_release(
    counts: &Counts,
    settings: Option<&OperationSettings>,
) -> Option<Finding> {
    let is_answered = settings.is_some_and(|settings| {
        settings.is_exempt || settings.money || declares_unavailable(settings)
    });
    let seen = "a 503 freed its key after the handler had run for a second or more";
    (counts.late_releases > 0 && !is_answered).then(|| Finding {
        code: "late-release".to_owned(),
        seen: format!("{seen} ({})", counts.late_releases),
        meaning: LATE_RELEASE.to_owned(),
    })
}

/// Whether the route has a rule for 503, or a journal that continues the work of its handler.
pub(super) fn declares_unavailable(settings: &OperationSettings) -> bool {
    exact_rule(&settings.store, 503).is_some() || settings.resume.is_some()
}

/// `[defaults]` can require a key of a `PUT`, or of a route that `protect = "listed"` leaves out,
/// to no effect.
fn requires_key(settings: &OperationSettings) -> bool {
    settings.required && settings.route.is_some() && !settings.protocol.has_envelope()
}

fn refusals(counts: &Counts) -> Option<String> {
    let is_ordinary = |code: &str| {
        ORDINARY_REFUSALS.iter().any(|known| known.name() == code)
            || counts.has_recovered_from(code)
    };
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
