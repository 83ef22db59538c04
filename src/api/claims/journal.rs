//! The marker in the calls of workers and middleware.

use std::time::Instant;

use http::HeaderMap;
use protocol::command::Grant;
use protocol::journal::{
    Expectation, Journal, Marker, has_flag, is_database_id, is_marker, parameter, word,
};
use protocol::{Record, RecordName, StoredResponse};
use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};
use crate::protocols::effect::journal::JOURNAL;
use crate::request::naming::GRANT;
use crate::store::Store;

/// The media type under which the clients store a worker's final error, with status 200.
const FINAL_ERROR: &[u8] = b"application/vnd.oncegate.error";

/// The status that a worker's response counts as.
pub(super) fn status(response: &StoredResponse) -> u16 {
    let mut types = response.headers.iter().filter(|it| it.name == "content-type");
    if types.any(|it| it.value.starts_with(FINAL_ERROR)) { 400 } else { response.status }
}

/// What a gateway in front of the middleware expects, if it holds another record. This needs no
/// proof, because a marker only describes the sender's own request, and is relayed without its
/// report.
#[derive(Deserialize, Serialize)]
pub(super) struct Relay {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    relays_marker: bool,
    /// The gateway's pin, if its record requires a journal.
    #[serde(skip_serializing_if = "Option::is_none")]
    relayed_pin: Option<String>,
    /// Whether the gateway's attempt may only continue a journal.
    #[serde(skip)]
    pub(super) needs_journal: bool,
}

impl Relay {
    pub(super) fn of(request: &HeaderMap) -> Self {
        let header = request.get(JOURNAL).filter(|_| request.contains_key(GRANT));
        let required = header
            .and_then(|value| value.to_str().ok())
            .filter(|value| has_flag(value, "required"));
        let pin = required.map(|value| parameter(value, "database").unwrap_or_default());
        Self {
            relays_marker: header.is_some(),
            relayed_pin: pin.map(str::to_owned),
            needs_journal: required.is_some_and(|value| has_flag(value, "entry=existing")),
        }
    }

    /// The marker which tells the gateway that its request has no journal.
    pub(super) fn absence(&self) -> Option<String> {
        self.relayed_pin.as_ref().map(|pin| format!("missing; database=\"{pin}\""))
    }

    /// Adds `marker`, if any, to response headers.
    pub(super) fn marked(&self, headers: HeaderMap, marker: Option<&Marker>) -> HeaderMap {
        match (marker.filter(|_| self.relays_marker), &self.relayed_pin) {
            (Some(marker), Some(pin)) => {
                with_marker(headers, &format!("{marker}; database=\"{pin}\""))
            }
            (Some(marker), None) => with_marker(headers, &marker.to_string()),
            (None, _) => headers,
        }
    }

    /// Whether the gateway stores no response without a marker.
    pub(super) fn is_required(&self) -> bool {
        self.relayed_pin.is_some()
    }

    /// The marker with which to turn the gateway's attempt away, unless it is pinned to the
    /// `declared` database and may run with the middleware's own `journal`. The handler checks only
    /// the header of that one.
    pub(super) fn mismatch(
        &self,
        declared: Option<&str>,
        journal: Option<&Journal>,
    ) -> Option<String> {
        let may_continue = journal.is_some_and(|own| own.may_have_begun() || own.is_revived);
        let pin = self.relayed_pin.as_deref()?;
        match declared {
            None => Some("refused; reason=\"route\"".to_owned()),
            Some("") => Some("incomplete; unstarted".to_owned()),
            Some(id) if id != pin => Some(format!("wrong-database; database=\"{id}\"")),
            Some(_) => self.absence().filter(|_| self.needs_journal && !may_continue),
        }
    }
}

/// Whether `journal` is that of a request which an operator has ended in the record of the gateway
/// in front. The gateway's current request then began after it.
pub(super) fn is_ended_in_front(request: &HeaderMap, journal: &Journal) -> bool {
    let header = request.get(JOURNAL).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let since = header.split("; ").find_map(|part| part.strip_prefix("since=")?.parse().ok());
    journal.is_continued && has_flag(header, "anew") && Some(journal.since.as_millis()) < since
}

pub(super) fn with_marker(mut headers: HeaderMap, marker: &str) -> HeaderMap {
    headers.extend(marker.parse().ok().map(|value| (JOURNAL, value)));
    headers
}

/// Validates the field `journal`.
pub(super) fn marker(field: Option<&str>) -> Result<Option<&str>, Problem> {
    if field.is_some_and(|text| !is_marker(text)) {
        return Err(Problem::invalid(
            "\"journal\" must be complete, incomplete, not-begun, wrong-database or blocked; \
             step=\"NAME\"",
        ));
    }
    Ok(field)
}

/// Whether a marker says that the attempt has no outcome, whatever its response.
pub(super) fn is_unfinished(marker: Option<&str>) -> bool {
    marker.is_some_and(|value| !matches!(word(value), "complete" | "not-begun"))
}

/// Validates the field `journal_database`.
pub(super) fn database(field: Option<String>) -> Result<Option<String>, Problem> {
    if field.as_ref().is_some_and(|id| !id.is_empty() && !is_database_id(id)) {
        let detail = "\"journal_database\" must be at most 128 letters, digits and hyphens";
        return Err(Problem::invalid(detail));
    }
    Ok(field)
}

/// How to read a marker that needs nothing from its record, which saves most completions a read.
pub(super) fn implied_by(marker: &str) -> Option<Expectation> {
    // A success has a report if its journal may have lost calls, which only the record lists.
    let may_hide_call = parameter(marker, "report").is_some() || has_flag(marker, "start-over");
    if word(marker) == "complete" && may_hide_call {
        return None;
    }

    let database = parameter(marker, "database").filter(|id| is_database_id(id))?;
    let has_begun = Marker::parse(marker).is_some() && !has_flag(marker, "unstarted");
    has_begun.then(|| Expectation {
        is_continued: true,
        needs_complete: true,
        database: Some(database.to_owned()),
        ..Expectation::default()
    })
}

/// How to read the response to `grant`; `None` if it has no journal.
pub(super) async fn expectation(
    store: &Store,
    name: &RecordName,
    grant: Grant,
    deadline: Instant,
) -> Result<Option<Expectation>, Problem> {
    let found = Box::pin(store.read(name, deadline)).await;
    let record = found.map_err(|error| Problem::from(error).may_have_executed())?.record;
    let held =
        record.as_ref().and_then(Record::generation).filter(|held| held.fence == grant.fence);
    Ok(held.and_then(|held| Some(held.journal.as_ref()?.expectation())))
}

/// The error for a completion whose response is not the request's outcome.
pub(super) fn not_stored() -> Problem {
    Problem::new(
        Code::OutcomeIndeterminate,
        "the response was not stored, because it does not show that the journal is finished; \
         claim the key with a new attempt to resume the work",
    )
}
