//! Journals, claims and reports for the unit tests.

use super::{Access, Database, Journal, JournalClaim, Pin, Sender, Stop};
use crate::record::Retention;
use crate::scope::RecordName;
use crate::steps::{Coverage, DecisionStatus, Report, Step, StepDecision, StepVerdict, Steps};
use crate::time::{Millis, Timestamp};

/// When the first attempt of each journal here began.
pub(crate) const SINCE: Timestamp = Timestamp::from_millis(1_000_000);
pub(crate) const MINUTE: Millis = Millis::from_secs(60);

/// The database of each required journal here.
pub(crate) const PINNED: &str = "a-1";

pub(crate) fn changed<T>(mut value: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut value);
    value
}

/// The journal of a first attempt that began without the setting `journal`.
pub(crate) fn unpinned() -> Journal {
    Journal {
        key: [1; 16],
        since: SINCE,
        digest: [0; 32],
        retention: Retention::For(MINUTE),
        added_retention: Millis::ZERO,
        provider: MINUTE,
        is_restored: false,
        is_continued: false,
        stop: None,
        crashes: 0,
        restored_until: Timestamp::ZERO,
        watermark: None,
        rejected_at: None,
        is_revived: false,
        steps: Steps::default(),
        pin: None,
        began: None,
        is_lost: false,
        allows_rejection: false,
        expects_marker: false,
        unmarked_errors: 0,
        unmarked_at: None,
        awaits_retry: false,
        kept_from: None,
    }
}

/// The required journal of a first attempt, which is pinned to `database`.
pub(crate) fn pinned_to(database: &str, access: Access) -> Journal {
    let pin = changed(Pin::new(access), |pin| pin.database = database.to_owned());
    let steps = Steps { coverage: Coverage::Earlier, ..Steps::default() };
    Journal { pin: Some(pin), steps, ..unpinned() }
}

pub(crate) fn required(access: Access) -> Journal {
    pinned_to(PINNED, access)
}

/// The journal of a first attempt under `journal = "always"`.
pub(crate) fn always() -> Journal {
    required(Access::Always)
}

/// A required journal whose database may have steps.
pub(crate) fn bound(access: Access) -> Journal {
    changed(required(access), Journal::note_used)
}

/// A required journal whose only attempt has run nothing.
pub(crate) fn unused(access: Access) -> Journal {
    changed(required(access), Journal::note_unused)
}

/// A required journal that has met a copy of its database, in which it may not run.
pub(crate) fn declined_by_copy() -> Journal {
    changed(bound(Access::Known), |journal| assert!(!journal.meet(&database("a-2"))))
}

pub(crate) fn continued(journal: Journal) -> Journal {
    Journal { is_continued: true, ..journal }
}

pub(crate) fn restored(journal: Journal) -> Journal {
    Journal { is_restored: true, ..journal }
}

pub(crate) fn revived(journal: Journal) -> Journal {
    Journal { is_revived: true, ..journal }
}

pub(crate) fn lost(journal: Journal) -> Journal {
    Journal { is_lost: true, ..journal }
}

pub(crate) fn begun(journal: Journal) -> Journal {
    Journal { began: Some(SINCE), ..journal }
}

pub(crate) fn stopped(journal: Journal, stop: Stop) -> Journal {
    Journal { stop: Some(stop), ..journal }
}

pub(crate) fn paused(journal: Journal) -> Journal {
    changed(journal, |journal| journal.steps.paused_by = Some("ann".to_owned()))
}

pub(crate) fn reported(journal: Journal, report: Report) -> Journal {
    changed(journal, |journal| journal.steps.report = Some(Box::new(report)))
}

pub(crate) fn blocked(journal: Journal, reason: &str) -> Journal {
    stopped(reported(journal, because(reason)), Stop::Blocked(None))
}

/// The report of an attempt that could not read its journal.
pub(crate) fn because(reason: &str) -> Report {
    Report { reason: Some(reason.to_owned()), ..Report::default() }
}

pub(crate) fn listing(steps: &[Step]) -> Report {
    Report { steps: Some(steps.to_vec()), ..Report::default() }
}

/// A call with a provider key, whose latest start is `1`.
pub(crate) fn call(name: &str, state: &str) -> Step {
    let (kind, start) = (Some("call".to_owned()), Some("1".to_owned()));
    Step { name: name.to_owned(), state: state.to_owned(), kind, start, ..Step::default() }
}

pub(crate) fn transaction(name: &str, state: &str) -> Step {
    Step { kind: Some("transaction".to_owned()), ..call(name, state) }
}

/// A pending decision about the start `1` of `step`.
pub(crate) fn decided_step(step: &str, verdict: StepVerdict) -> StepDecision {
    StepDecision {
        step: step.to_owned(),
        start: "1".to_owned(),
        verdict,
        by: "ann".to_owned(),
        at: SINCE,
        status: DecisionStatus::Pending,
        result: Vec::new(),
    }
}

pub(crate) fn database(id: &str) -> Database {
    Database { id: id.to_owned(), ..Database::default() }
}

/// A claim that names no sender.
pub(crate) fn journal_claim() -> JournalClaim {
    JournalClaim::new(&RecordName::from_bytes(vec![1]), MINUTE)
}

/// The claim of a gateway, which guesses that the handler has the database `id`.
pub(crate) fn from_gateway(id: &str) -> JournalClaim {
    let sender = Some(Sender::Gateway(database(id)));
    JournalClaim { sender, is_required: true, access: Access::Unused, ..journal_claim() }
}

/// The claim of a worker whose journal is in the database `id`.
pub(crate) fn from_worker(id: &str) -> JournalClaim {
    let sender = Some(Sender::Declared(database(id)));
    JournalClaim { sender, is_required: true, ..journal_claim() }
}
