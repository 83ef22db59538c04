//! What every entry point does for an operation with `on_unknown = "resume"`.

use std::collections::BTreeSet;
use std::sync::{PoisonError, RwLock};

use cluster::features::{ENVELOPES, RELEASE_0_5};
use metrics::counter;
use protocol::internal::Command;
use protocol::internal::journal::{JournalClaim, Marker, Progress};
use protocol::{Millis, RecordName, Timestamp};

use super::backend::Store;
use crate::config::{OperationSettings, Policy, RouteMatch};
use crate::problem::{Code, Problem};
use crate::telemetry::metrics::api::{JOURNAL_RESPONSES, RESENDS};

/// `Retry-After` while a request waits for an operator. Only a retry can finish it afterwards.
const BLOCKED_RETRY: Millis = Millis::from_secs(60);

/// The `marker` label of a success without one.
const MISSING: &str = "missing";

/// The listed operations whose latest success had no marker. It outlives policy changes, and the
/// gateway shares it with the API.
static SUSPENDED: RwLock<BTreeSet<String>> = RwLock::new(BTreeSet::new());

/// What a claim of `name` says about its journal; `None` unless the operation resumes.
///
/// # Errors
///
/// If this process cannot store or name a journal yet.
pub(super) fn claim(
    store: &Store,
    policy: &Policy,
    route: &RouteMatch<'_>,
    name: &RecordName,
) -> Result<Option<Box<JournalClaim>>, Problem> {
    let (Some(resume), operation) = (route.settings.resume, route.settings) else {
        return Ok(None);
    };
    if !store.supports(ENVELOPES) {
        return Err(Problem::unavailable(
            "the cluster cannot resume requests until every member is upgraded; nothing was \
             executed",
        ));
    }
    // The hash of a plain name would let whoever reads a record guess a hidden key.
    let mut claim = JournalClaim::new(&store.stored_name(&name.with_home(None))?, resume.provider);
    claim.is_suspended = is_suspended(&operation.name);
    claim.spans_restore = policy.precedents.of(operation).is_some_and(|it| it.keeps_journal);
    if let Some(restored_at) = store.with_quarantine(|it, _| it.since) {
        claim.restored_until = operation.retention.until(restored_at).unwrap_or(Timestamp::MAX);
    }
    Ok(Some(Box::new(claim)))
}

/// Whether the operation may have journals whose records were lost before a restore.
pub(crate) fn may_be_lost(store: &Store, operation: &OperationSettings) -> bool {
    let is_retained = |restored_at| {
        let end = operation.retention.until(restored_at);
        end.is_none_or(|end| store.cluster_time().earliest() < end)
    };
    operation.resume.is_some() && store.with_quarantine(|it, _| it.since).is_some_and(is_retained)
}

/// Whether the operation's handler seems to keep no journal, so that a resend would run it again.
pub(crate) fn is_suspended(operation: &str) -> bool {
    SUSPENDED.read().unwrap_or_else(PoisonError::into_inner).contains(operation)
}

/// Counts a handler's response, and suspends or continues resuming for its operation.
pub(crate) fn observe(operation: &str, progress: &Progress) {
    let marker = match progress.marker() {
        Some(marker) => marker.name(),
        None if *progress == Progress::Unjournaled => MISSING,
        None => return,
    };
    responses(operation, marker).increment(1);
    if is_suspended(operation) == (marker == MISSING) {
        return;
    }
    let mut suspended = SUSPENDED.write().unwrap_or_else(PoisonError::into_inner);
    if marker == MISSING {
        suspended.insert(operation.to_owned());
        tracing::error!(operation, "a success had no Idempotency-Journal header; resuming stops");
    } else {
        suspended.remove(operation);
        tracing::info!(operation, "the handler keeps a journal again; resuming continues");
    }
}

/// Adds the handler's marker to a command that ends an attempt without storing a response.
pub(crate) fn reported(store: &Store, command: Command, progress: Option<&Progress>) -> Command {
    let Some(marker) = progress.and_then(Progress::marker) else { return command };
    match (command, marker) {
        (Command::Release { name, grant, .. }, _)
        | (Command::Unknown { name, grant, .. }, Marker::Incomplete | Marker::Blocked(_)) => {
            let keeps_journal =
                progress == Some(&Progress::RejectedAfterEffects) && store.supports(RELEASE_0_5);
            Command::Report { name, grant, marker: marker.clone(), keeps_journal }
        }
        (command, _) => command,
    }
}

/// The error for the client of a request that waits for an operator.
pub(crate) fn blocked(status: http::StatusCode) -> Problem {
    let detail = "the request may have been executed in part, and waits for an operator; retry \
                  later with the same key to finish it";
    let problem = Problem::new(Code::OutcomeIndeterminate, detail).with_status(status);
    problem.with_retryable(true).retry_after(BLOCKED_RETRY)
}

/// Exports an operation's counters at zero, so that an alert detects the first event.
pub(super) fn register(operation: &str) {
    resends(operation).increment(0);
    for marker in ["complete", "incomplete", "blocked", MISSING] {
        responses(operation, marker).increment(0);
    }
}

pub(crate) fn resends(operation: &str) -> metrics::Counter {
    counter!(RESENDS, "operation" => operation.to_owned())
}

fn responses(operation: &str, marker: &'static str) -> metrics::Counter {
    counter!(JOURNAL_RESPONSES, "operation" => operation.to_owned(), "marker" => marker)
}
