//! What every entry point does for an operation with `on_unknown = "resume"`.

mod databases;
mod operation;
pub(crate) mod wire;

use cluster::features::PINNED_JOURNALS;
use cluster::meta::{EndedScope, Quarantine};
use metrics::{counter, gauge};
use protocol::journal::{Access, Journal, JournalClaim, Marker, Progress, Sender};
use protocol::steps::{Report, Step};
use protocol::{Command, Millis, RecordName, Timestamp};

pub(crate) use self::operation::ResumingOperation;
use super::quarantine;
use crate::config::{JournalDeclaration, OperationSettings, RouteMatch};
use crate::problem::{Code, Problem};
use crate::schemes::ClusterPolicy;
use crate::store::Store;
use crate::telemetry::metrics::api::{JOURNAL_RESPONSES, KEPT_REJECTIONS, RESENDS};
use crate::telemetry::metrics::gateway::{BACKGROUND_ATTEMPTS, STORED_AGE, STORED_REQUESTS};

/// `Retry-After` while a request waits for an operator. Only a retry can finish it afterwards.
const BLOCKED_RETRY: Millis = Millis::from_secs(60);

/// The `marker` label of a success without one.
const MISSING: &str = "missing";

/// The label of a rejection by a replica that seems to lack a required journal.
const REFUSED: &str = "refused";

/// The label of the marker `missing`, whose word was taken.
const ABSENT: &str = "absent";

/// What shows that the holder of a claim would keep a required journal.
#[derive(Clone, Copy)]
pub(crate) enum Proof<'a> {
    None,
    /// A gateway sends the attempt on the path that its grant names.
    Gateway,
    /// A worker or middleware names its journal's database.
    Declaration(&'a str),
}

impl<'a> Proof<'a> {
    /// The proof of a claim with this `journal_database`.
    pub(crate) fn declared(database: Option<&'a str>) -> Self {
        database.map_or(Self::None, Self::Declaration)
    }
}

/// What a claim of `name` says about its journal; `None` unless the operation resumes.
///
/// # Errors
///
/// If this process cannot store or name a journal yet.
pub(crate) fn claim(
    store: &Store,
    policy: &ClusterPolicy,
    route: &RouteMatch<'_>,
    name: &RecordName,
    proof: Proof<'_>,
) -> Result<Option<Box<JournalClaim>>, Problem> {
    let (Some(resume), operation) = (route.settings.resume(), route.settings) else {
        return Ok(None);
    };
    // The hash of a plain name would let whoever reads a record guess a hidden key.
    let mut claim = JournalClaim::new(&store.stored_name(&name.with_home(None))?, resume.provider);
    let shared = ResumingOperation::named(&operation.name);
    shared.inherit_suspension(store, operation.former_names());
    claim.is_suspended = shared.with_state(store, |state| state.has_journal == Some(false));
    claim.spans_restore = policy.precedents.of(operation).is_some_and(|it| it.keeps_journal);
    let tenant = name.tenant().unwrap_or_default();
    let database = |id: &str| store.database(id, &operation.name, name);
    claim.sender = Some(match proof {
        Proof::None => Sender::Undeclared,
        Proof::Gateway => Sender::Gateway(database(&shared.databases.hint(tenant))),
        Proof::Declaration(id) => Sender::Declared(database(id)),
    });
    claim.is_required = true;
    claim.needs_pin = store.supports(PINNED_JOURNALS);
    claim.access = match resume.journal {
        JournalDeclaration::Always => Access::Always,
        JournalDeclaration::Required => Access::Unused,
    };
    if let Some(restored_at) = store.with_quarantine(|it, _| it.since) {
        claim.restored_until = operation.retention.until(restored_at).unwrap_or(Timestamp::MAX);
    }
    Ok(Some(Box::new(claim)))
}

/// Whether the operation may have journals whose records were lost before a restore.
pub(crate) fn may_be_lost(store: &Store, operation: &OperationSettings) -> bool {
    let is_retained = |restore: &Quarantine, _: &[EndedScope]| {
        let clock = store.cluster_time();
        let end = operation.retention.until(quarantine::retained_from(restore, clock));
        end.is_none_or(|end| clock.earliest() < end)
    };
    operation.resume().is_some() && store.with_quarantine(is_retained) == Some(true)
}

/// Counts and logs the first attempt of a retry that continues a rejected request's journal.
pub(crate) fn note_grant(store: &Store, operation: &str, name: &RecordName, journal: &Journal) {
    if journal.is_revived && !journal.is_continued {
        kept_rejections(operation).increment(1);
        tracing::warn!(
            operation,
            log_id = store.log_id(name),
            "a retry continues the journal of a rejected request, and finds its recorded steps; if \
             nothing remains of them, call start_over() in the handler, or free the key with \
             `oncegate records resolve --released --abandon`"
        );
    }
}

/// Adds the marker and its `steps` to a command that ends an attempt without storing a response.
pub(crate) fn reported(
    command: Command,
    progress: Option<&Progress>,
    steps: Option<&Report>,
) -> Command {
    let Some(progress) = progress else { return command };
    let steps = || steps.cloned().map(Box::new);
    if let Progress::Missed(miss) = progress {
        return match (command, miss.is_outcome()) {
            (Command::Release { name, grant, .. }, true)
            | (Command::Unknown { name, grant, .. }, false) => {
                Command::Miss { name, grant, miss: miss.clone(), steps: steps() }
            }
            (command, _) => command,
        };
    }

    let Some(marker) = progress.marker() else { return command };
    match (command, marker) {
        (Command::Release { name, grant, .. }, _)
        | (Command::Unknown { name, grant, .. }, Marker::Incomplete | Marker::Blocked(_)) => {
            Command::Report {
                name,
                grant,
                marker: marker.clone(),
                keeps_journal: *progress == Progress::RejectedAfterEffects,
                steps: steps(),
                starts_over: *progress == Progress::StartsOver,
            }
        }
        (command, _) => command,
    }
}

/// Whether the step `name` is a transaction that has committed without its result, as when the
/// process died in a hook after the commit. Running it again would repeat its writes.
pub(crate) fn is_committed_without_result(report: &Report, name: &str) -> bool {
    let is_open_transaction =
        |step: &Step| step.state == "open" && step.kind.as_deref() == Some("transaction");
    report.steps.iter().flatten().any(|step| step.name == name && is_open_transaction(step))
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
pub(crate) fn register(operation: &str) {
    resends(operation).increment(0);
    kept_rejections(operation).increment(0);
    for name in [STORED_REQUESTS, STORED_AGE] {
        gauge!(name, "operation" => operation.to_owned()).increment(0);
    }
    for result in ["finished", "failed"] {
        background_attempts(operation, result).increment(0);
    }
    let markers = ["complete", "incomplete", "blocked", "not-begun", "wrong-database"];
    for marker in markers.into_iter().chain([REFUSED, MISSING, ABSENT]) {
        responses(operation, marker).increment(0);
    }
}

pub(crate) fn background_attempts(operation: &str, result: &'static str) -> metrics::Counter {
    counter!(BACKGROUND_ATTEMPTS, "operation" => operation.to_owned(), "result" => result)
}

pub(crate) fn resends(operation: &str) -> metrics::Counter {
    counter!(RESENDS, "operation" => operation.to_owned())
}

fn kept_rejections(operation: &str) -> metrics::Counter {
    counter!(KEPT_REJECTIONS, "operation" => operation.to_owned())
}

fn responses(operation: &str, marker: &'static str) -> metrics::Counter {
    counter!(JOURNAL_RESPONSES, "operation" => operation.to_owned(), "marker" => marker)
}
