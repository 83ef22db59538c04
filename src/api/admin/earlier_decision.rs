//! Tells an operator whose decision comes too late who has decided, and what happens now.

use std::time::Instant;

use protocol::decide::{RecordStatus, standing};
use protocol::{Fence, Record, RecordName, Timestamp};

use crate::api::record_view::time;
use crate::store::Store;

/// Describes the latest decision about `record`, if that was made after the fence `seen` was read.
pub(super) fn describe(now: Timestamp, record: &Record, seen: Fence) -> Option<String> {
    let history = match record {
        Record::Live(generation) => &generation.history,
        Record::Tombstone(tombstone) => &tombstone.history,
    };
    let decision = history.last().filter(|decision| decision.fence > seen)?;

    let consequence = match standing(now, Some(record)) {
        RecordStatus::Absent => return None,
        RecordStatus::Released | RecordStatus::Forgotten => "The next retry will run",
        RecordStatus::Claimed => "A retry is running now",
        RecordStatus::Completed if decision.released => "A retry has run since, and has completed",
        RecordStatus::Completed => "Retries get the stored response",
        RecordStatus::Claimable | RecordStatus::Indeterminate => {
            "The request is unfinished, so read its record again"
        }
    };
    let verdict = if decision.released { "released" } else { "completed" };
    Some(format!(
        "this key was already {verdict} by {} at {} ({}). {consequence}. Nothing was changed",
        decision.by,
        time(decision.at),
        decision.reason
    ))
}

/// Like [`describe`], for a record that has to be read. It is also `None` if that fails.
pub(super) async fn find(
    backend: &Store,
    name: &RecordName,
    seen: Fence,
    deadline: Instant,
) -> Option<String> {
    let found = backend.read(name, deadline).await.ok()?;
    describe(found.basis.time, &found.record?, seen)
}
