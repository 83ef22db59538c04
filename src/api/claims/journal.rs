//! The marker in the calls of workers and middleware.

use std::time::Instant;

use http::HeaderMap;
use protocol::command::Grant;
use protocol::internal::Record;
use protocol::internal::journal::{Marker, Progress};
use protocol::{RecordName, StoredResponse};

use crate::gateway::grant_proof::GRANT;
use crate::problem::{Code, Problem};
use crate::protocols::effect::journal::JOURNAL;
use crate::service::backend::Store;

/// The media type under which the clients store a worker's final error, with status 200.
const FINAL_ERROR: &[u8] = b"application/vnd.oncegate.error";

/// The status that a worker's response counts as.
pub(super) fn status(response: &StoredResponse) -> u16 {
    let mut types = response.headers.iter().filter(|it| it.name == "content-type");
    if types.any(|it| it.value.starts_with(FINAL_ERROR)) { 400 } else { response.status }
}

/// Whether a gateway in front of the middleware expects a marker. This needs no proof, because the
/// marker only describes the sender's own request, and is relayed without its report.
pub(super) fn is_expected(request: &HeaderMap) -> bool {
    request.contains_key(JOURNAL) && request.contains_key(GRANT)
}

/// Adds `marker`, if any, to response headers.
pub(super) fn relayed(mut headers: HeaderMap, marker: Option<Marker>) -> HeaderMap {
    headers.extend(marker.and_then(|it| it.to_string().parse().ok()).map(|it| (JOURNAL, it)));
    headers
}

/// Parses the field `journal`.
pub(super) fn marker(field: Option<&str>) -> Result<Option<Marker>, Problem> {
    let invalid =
        || Problem::invalid("\"journal\" must be complete, incomplete or blocked; step=\"NAME\"");
    field.map(|text| Marker::parse(text).ok_or_else(invalid)).transpose()
}

/// What a completion without a marker shows; `None` if its grant has no journal.
pub(super) async fn unmarked(
    store: &Store,
    name: &RecordName,
    grant: Grant,
    status: u16,
    deadline: Instant,
) -> Result<Option<Progress>, Problem> {
    let found = Box::pin(store.read(name, deadline)).await;
    let record = found.map_err(|error| Problem::from(error).may_have_executed())?.record;
    let held = record.as_ref().and_then(Record::generation).filter(|it| it.fence == grant.fence);
    let journal = held.and_then(|it| it.journal.as_ref());
    Ok(journal.map(|it| Progress::of(status, None, it.may_have_begun())))
}

/// The error for a completion whose response is not the request's outcome.
pub(super) fn not_stored() -> Problem {
    Problem::new(
        Code::OutcomeIndeterminate,
        "the response was not stored, because it does not show that the journal is finished; \
         claim the key with a new attempt to resume the work",
    )
}
