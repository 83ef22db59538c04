//! Selects the response to a retry, for both the gateway and the claims API.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{CONTENT_LOCATION, LOCATION};
use http::{HeaderName, HeaderValue};
use protocol::command::Replay;
use protocol::response::{BodySummary, StoredBody, StoredResponse};

use crate::config::ReplayMode;
use crate::problem::{Code, Problem};

/// Marks a replayed response.
pub(crate) const REPLAYED: HeaderName = crate::protocols::REPLAYED;

/// Seconds until the key expires.
pub(crate) const EXPIRES: HeaderName = HeaderName::from_static("idempotency-expires");

/// Marks a response that has a newer revision.
pub(crate) const STALE: HeaderName = HeaderName::from_static("idempotency-stale");

/// The response to a retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplayResponse {
    /// The selected revision, with its complete body.
    pub response: StoredResponse,
    /// Whether to mark the response as stale.
    pub stale: bool,
}

impl ReplayResponse {
    /// Selects the response for `mode`.
    ///
    /// # Errors
    ///
    /// `replay-redirect` in redirect mode if a successful outcome has a `Location`;
    /// `response-not-replayable` if the body was not stored.
    pub(crate) fn by(mode: ReplayMode, replay: Replay) -> Result<Self, Problem> {
        let there = if mode == ReplayMode::Redirect { resource(&replay) } else { None };
        let Replay { response: first, newest, .. } = replay;
        let stale = mode == ReplayMode::SnapshotFreshness && newest.is_some();
        let response = match (mode, newest) {
            (ReplayMode::Latest, Some(newest)) => newest,
            (ReplayMode::Redirect, _) => match there {
                Some(there) => return Err(redirect(&first, there)),
                None => first,
            },
            _ => first,
        };
        if matches!(response.body, StoredBody::Whole(_)) {
            return Ok(Self { response, stale });
        }
        let problem = not_replayable(&response);
        Err(if stale { problem.header(STALE, HeaderValue::from_static("true")) } else { problem })
    }
}

/// Whether the revision was captured from a client's read rather than submitted by the upstream
/// service. Captured revisions have a `Content-Location`.
pub(crate) fn was_seen(revision: &StoredResponse) -> bool {
    revision.headers.iter().any(|header| header.name == CONTENT_LOCATION.as_str())
}

/// Hides a revision captured from another client's read. Its existence may still be reported.
pub(crate) fn without_looks(mode: ReplayMode, replay: Replay) -> Replay {
    let visible =
        |newest: &StoredResponse| mode == ReplayMode::SnapshotFreshness || !was_seen(newest);
    Replay { newest: replay.newest.filter(visible), ..replay }
}

/// The `Location` of a successful outcome, preferring the newest revision.
pub(crate) fn resource(replay: &Replay) -> Option<HeaderValue> {
    let first = &replay.response;
    let there = replay.newest.as_ref().and_then(location).or_else(|| location(first));
    there.filter(|_| (200..300).contains(&first.status))
}

/// The response's `Location` header.
fn location(response: &StoredResponse) -> Option<HeaderValue> {
    let location = response.headers.iter().find(|header| header.name == LOCATION.as_str())?;
    HeaderValue::from_bytes(&location.value).ok()
}

fn redirect(first: &StoredResponse, there: HeaderValue) -> Problem {
    let detail = "the request was executed; see the Location header for the result";
    Problem::new(Code::ReplayRedirect, detail)
        .member("status_of_response", first.status)
        .header(LOCATION, there)
}

/// Describes a completed request whose response body was not stored.
fn not_replayable(response: &StoredResponse) -> Problem {
    let mut problem = Problem::new(
        Code::ResponseNotReplayable,
        "the request was executed; its response was not kept (this route keeps none, or it was too \
         large, too slow, erased, an error page while storage was short, imported without its \
         request, or lost in a restore), and cannot be replayed",
    )
    .member("status_of_response", response.status);
    if let StoredBody::Measured(measure) = &response.body {
        problem = problem.member("bytes_of_response", measure.bytes);
        problem = problem.member("digest_of_response", digest_text(measure));
    }
    match location(response) {
        Some(there) => problem.header(LOCATION, there),
        None => problem,
    }
}

/// Formats the digest of an omitted body according to RFC 9530.
pub(crate) fn digest_text(measure: &BodySummary) -> String {
    format!("sha-256=:{}:", BASE64.encode(measure.sha256))
}

#[cfg(test)]
mod tests;
