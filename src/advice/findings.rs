//! Says which of a route's counts need attention.
//!
//! The catalogue knows only so many causes. These rules ask for none: they name each way in which
//! the counts can show a second effect, a lost effect or a failed client.

mod texts;

use std::collections::BTreeSet;

use http::header::SET_COOKIE;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::counts::Counts;
use crate::config::{Mode, OperationSettings};
use crate::problem::Code;
use crate::request::site::Site;

/// Declines and validation errors. They are outcomes, which a retry is meant to get again.
const ORDINARY_ERRORS: [u16; 9] = [400, 402, 403, 409, 410, 412, 413, 415, 422];

/// The errors that a client meets although all is well.
const ORDINARY_REFUSALS: [Code; 2] = [Code::KeyInProgress, Code::ReplayRedirect];

/// A fact about a route that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RouteFinding)]
pub(crate) struct Finding {
    /// The kind of fact, such as `unprotected`.
    pub(crate) code: String,
    /// What was seen on this route.
    pub(crate) seen: String,
    /// `cost`, `remedy` and `manual` as one text. It names no route.
    pub(crate) meaning: String,
    /// What this kind costs clients.
    pub(crate) cost: String,
    /// What only the user can know, and what to do if it is so.
    pub(crate) remedy: String,
    /// The page and the section of the manual that explain it.
    pub(crate) manual: String,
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

    let mut findings = Vec::new();
    // Shadow mode gives every client the API's own response.
    let is_shadow = has(|settings| settings.mode == Mode::Shadow);
    let mood = if is_shadow { "predicted for enforcement: " } else { "" };

    let unprotected = counts.unprotected.saturating_sub(counts.turned_away);
    if unprotected > 0 && !has(requires_key) {
        let seen = format!("{unprotected} of {} requests ran unprotected", counts.requests);
        let text = if site.is_protectable() { texts::UNPROTECTED } else { texts::UNPROTECTABLE };
        findings.push(text.finding(seen));
    }
    if counts.repeated > 0 {
        let seen = "a key ran again with the same request and another credential";
        findings.push(texts::REPEATED.finding(format!("{seen} ({})", counts.repeated)));
    }
    if let Some(refusals) = refusals(counts) {
        findings.push(texts::REFUSED.finding(format!("{mood}{refusals}")));
    }

    // A request that resumes is expected to lose attempts. If it fails, its client is refused.
    if counts.unknown > 0 && !has(|settings| settings.resume().is_some()) {
        let seen = format!("{} of {} executions had no outcome", counts.unknown, counts.executions);
        findings.push(texts::UNKNOWN_OUTCOME.finding(format!("{mood}{seen}")));
        if counts.lost_on_reuse > 0 {
            let seen = "a request was lost on a reused connection";
            findings
                .push(texts::LOST_ON_REUSE.finding(format!("{seen} ({})", counts.lost_on_reuse)));
        }
    }
    if let Some(errors) = replayed_errors(counts) {
        findings.push(texts::REPLAYED_ERROR.finding(format!("{mood}retries got {errors}")));
    }
    if let Some(headers) = needed_headers(counts, settings) {
        findings.push(texts::INCOMPLETE_REPLAY.finding(format!("{mood}replays lacked {headers}")));
    }
    if let Some(references) = settings.and_then(|it| unmatched_references(counts, it)) {
        let seen = format!("no request had {references} ({} checked)", counts.with_references);
        findings.push(texts::UNMATCHED_REFERENCE.finding(seen));
    }
    findings
}

/// The finding for a money route without requests. `others` are the routes that had some.
pub(super) fn idle_money_route<'a>(
    site: &Site,
    mut others: impl Iterator<Item = &'a Site>,
) -> Finding {
    let mut seen = "no request has matched this route".to_owned();
    let has_prefix =
        |other: &&Site| other.method == site.method && other.path.ends_with(&site.path);
    if let Some(similar) = others.find(has_prefix) {
        seen += &format!(", but some went to {similar}");
    }
    texts::IDLE_MONEY_ROUTE.finding(seen)
}

/// The finding for a money route whose payments have stopped, as `seen` describes.
pub(crate) fn stopped_payments(seen: String) -> Finding {
    texts::STOPPED_PAYMENTS.finding(seen)
}

fn unmatched_references(counts: &Counts, settings: &OperationSettings) -> Option<String> {
    let names = settings.references.iter().map(|reference| &reference.name);
    let unmatched = names.filter(|name| !counts.found_references.contains(*name));
    joined(unmatched.cloned()).filter(|_| counts.with_references > 0)
}

/// `[defaults]` can require a key of a `PUT`, or of a route that `protect = "listed"` leaves out,
/// to no effect.
fn requires_key(settings: &OperationSettings) -> bool {
    settings.required && settings.route.is_some() && !settings.protocol().has_envelope()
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
    joined(headers.into_iter().map(str::to_owned))
}

fn joined(parts: impl Iterator<Item = String>) -> Option<String> {
    Some(Vec::from_iter(parts).join(", ")).filter(|text| !text.is_empty())
}
