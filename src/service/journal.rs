//! What every entry point does for an operation with `on_unknown = "resume"`.

mod operation;
pub(crate) mod wire;

use cluster::features::{ENVELOPES, RELEASE_0_5};
use metrics::{counter, gauge};
use protocol::internal::Command;
use protocol::internal::journal::{JournalClaim, Marker, Progress};
use protocol::internal::steps::Report;
use protocol::{Millis, RecordName, Timestamp};

pub(crate) use self::operation::ResumingOperation;
use super::backend::Store;
use crate::config::{OperationSettings, Policy, RouteMatch};
use crate::problem::{Code, Problem};
use crate::telemetry::metrics::api::{JOURNAL_RESPONSES, RESENDS};
use crate::telemetry::metrics::gateway::{BACKGROUND_ATTEMPTS, STORED_AGE, STORED_REQUESTS};

/// `Retry-After` while a request waits for an operator. Only a retry can finish it afterwards.
const BLOCKED_RETRY: Millis = Millis::from_secs(60);

/// The `marker` label of a success without one.
const MISSING: &str = "missing";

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
    let has_journal =
        ResumingOperation::named(&operation.name).with_state(store, |it| it.has_journal);
    claim.is_suspended = has_journal == Some(false);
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

/// See [`ResumingOperation::observe`].
pub(crate) fn observe(store: &Store, operation: &str, progress: &Progress) {
    ResumingOperation::named(operation).observe(store, progress);
}

/// Adds the marker and its `steps` to a command that ends an attempt without storing a response.
pub(crate) fn reported(
    store: &Store,
    command: Command,
    progress: Option<&Progress>,
    steps: Option<&Report>,
) -> Command {
    let Some(marker) = progress.and_then(Progress::marker) else { return command };
    match (command, marker) {
        (Command::Release { name, grant, .. }, _)
        | (Command::Unknown { name, grant, .. }, Marker::Incomplete | Marker::Blocked(_)) => {
            let keeps_journal =
                progress == Some(&Progress::RejectedAfterEffects) && store.supports(RELEASE_0_5);
            let steps = steps.filter(|_| store.supports(RELEASE_0_5)).cloned().map(Box::new);
            Command::Report { name, grant, marker: marker.clone(), keeps_journal, steps }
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

/// The error for the client of a stored request that the cluster resends for `span`.
pub(crate) fn will_finish(span: Millis) -> Problem {
    let detail = "the request has begun and will be finished without you; sending it with a new \
                  key would execute it twice, so retry with the same key to get its outcome";
    let problem = Problem::new(Code::OutcomePending, detail).member("resume_for_ms", span.get());
    problem.retry_after(Millis::from_secs(1))
}

/// Exports an operation's metrics at zero, so that an alert detects the first event.
pub(super) fn register(operation: &str) {
    resends(operation).increment(0);
    for name in [STORED_REQUESTS, STORED_AGE] {
        gauge!(name, "operation" => operation.to_owned()).increment(0);
    }
    for result in ["finished", "failed"] {
        background_attempts(operation, result).increment(0);
    }
    for marker in ["complete", "incomplete", "blocked", MISSING] {
        responses(operation, marker).increment(0);
    }
}

pub(crate) fn background_attempts(operation: &str, result: &'static str) -> metrics::Counter {
    counter!(BACKGROUND_ATTEMPTS, "operation" => operation.to_owned(), "result" => result)
}

pub(crate) fn resends(operation: &str) -> metrics::Counter {
    counter!(RESENDS, "operation" => operation.to_owned())
}

fn responses(operation: &str, marker: &'static str) -> metrics::Counter {
    counter!(JOURNAL_RESPONSES, "operation" => operation.to_owned(), "marker" => marker)
}
