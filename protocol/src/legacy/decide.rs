//! The decision table: maps a record and a command to the next record and an outcome.

use super::convert::{internal_record, variants};
use crate::internal::decide as internal;
use crate::{Claim, Command, Outcome, Record, Timestamp};

#[doc(hidden)]
pub use crate::compat::decide::*;
pub use crate::internal::decide::{Context, RecordStatus};

/// The change to apply to the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Leave the record unchanged.
    Keep,
    /// Store this record.
    Put(Record),
    /// Delete the record.
    Remove,
}

/// The result of deciding a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The change to apply to the record.
    pub next: Next,
    /// The outcome returned to the sender.
    pub outcome: Outcome,
    /// Whether the decision used [`Context::next_fence`].
    pub took_fence: bool,
}

/// Decides `command` for `record` (`None`: absent).
pub fn decide(context: &Context, record: Option<&Record>, command: &Command) -> Decision {
    let internal::Decision { next, outcome, took_fence } =
        internal::decide(context, internal_record(record).as_ref(), &command.clone().into());
    let next = variants!(next, internal::RecordChange => Next, [Keep, Put(record), Remove]);
    Decision { next, outcome: with_whole_digest(outcome.into(), record), took_fence }
}

/// Decides `claim` from a replica's applied `record` at its wall-clock time `local`. Returns `None`
/// if the claim must go through the log.
///
/// A completed record is final during its retention, so later entries cannot invalidate the result.
/// Two clocks may differ by twice the maximum skew, and the record must be unexpired on both.
///
/// The caller must ensure that the clock is trusted, and that a quorum confirmed the replica's
/// position recently enough that the record cannot have been removed and its key executed again.
pub fn answer_applied(record: Option<&Record>, claim: &Claim, local: Timestamp) -> Option<Outcome> {
    let outcome =
        internal::answer_applied(internal_record(record).as_ref(), &claim.clone().into(), local)?;
    Some(with_whole_digest(outcome.into(), record))
}

/// Returns the status of `record` at shard time `now`.
pub fn standing(now: Timestamp, record: Option<&Record>) -> RecordStatus {
    internal::standing(now, internal_record(record).as_ref())
}

/// Adds the record's annex to the digest in a `Reused` outcome.
fn with_whole_digest(outcome: Outcome, record: Option<&Record>) -> Outcome {
    match (outcome, record) {
        (Outcome::Reused { .. }, Some(Record::Live(it))) => {
            Outcome::Reused { stored: Box::new(it.print.clone()) }
        }
        (outcome, _) => outcome,
    }
}
