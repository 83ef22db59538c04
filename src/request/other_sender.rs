//! Says what a key's record means for a request with another context or credential.
//!
//! That request may be a stranger's, so it gets nothing of the record. But it may also be a retry
//! with a new token, whose client gives up at `key-reused`. So it gets that error only if time
//! alone will not free the key. `protocol/tests/model/succession.rs` checks these rules.

use cluster::RecordLookup;
use protocol::lineage::Tie;
use protocol::next::{Operation, next};
use protocol::record::Generation;
use protocol::{Millis, Record, RequestDigest};

use crate::problem::Problem;

/// The state of a key, as far as it matters to another sender.
pub(crate) enum KeyState<'a> {
    /// It waits for a lease, a late response or a lookup. A retry makes sense within this time.
    Pending(Millis),
    /// Its request has been released, perhaps wrongly.
    Released(&'a Generation),
    Unused,
    Taken,
}

/// Whether another sender may use a released key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Free,
    /// Only after an operator has released it with `--new-key`.
    NeedsNewKey,
    Refused,
}

impl<'a> KeyState<'a> {
    pub(crate) fn of(found: &'a RecordLookup, operation: &Operation) -> Self {
        let Some(record @ Record::Live(generation)) = &found.record else { return Self::Unused };
        let now = found.basis.time;
        match next(record, operation, now) {
            Some(next) if next.is_pending() => {
                let left = next.at.map_or(Millis::ZERO, |at| at.since(now));
                Self::Pending(left.min(operation.lease))
            }
            _ if record.generation().is_some() => Self::Taken,
            _ if record.occupant().is_some() => Self::Released(generation),
            _ => Self::Unused,
        }
    }
}

impl Access {
    /// For a request that repeats the released one with this `digest` and `operation`. `is_apart`
    /// is whether the API gets a derived key, or the two differ in more than their credentials.
    pub(crate) fn to(
        released: &Generation,
        digest: &RequestDigest,
        operation: Option<&str>,
        is_apart: bool,
    ) -> Self {
        match released.tie(digest, operation) {
            Some(Tie::Journal | Tie::Restore) => Self::Refused,
            Some(Tie::Key) if is_apart => Self::NeedsNewKey,
            Some(Tie::Key) | None => Self::Free,
        }
    }
}

/// Adds the cure of [`Access::NeedsNewKey`] to a refusal. No queue lists a released record, so the
/// error's `instance` leads to it.
pub(crate) fn with_new_key_cure(problem: Problem, log_id: &str) -> Problem {
    let detail = format!(
        "{}. The key has been released for its first sender alone; an operator who knows that the \
         request was not executed can free it with `oncegate records resolve --released --new-key`",
        problem.detail()
    );
    problem.with_detail(&detail).about(log_id)
}
