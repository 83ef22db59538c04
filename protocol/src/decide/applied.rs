//! Serves claims from applied state, without a log entry.

use super::claim::done;
use super::row::Row;
use crate::command::{Claim, Outcome};
use crate::lease::MAX_CLOCK_SKEW;
use crate::record::Record;
use crate::time::Timestamp;

/// Decides `claim` from a replica's applied `record` at its wall-clock time `local`. Returns `None`
/// if the claim must go through the log.
///
/// A completed record is final during its retention, so later entries cannot invalidate the result.
/// Two clocks may differ by twice the maximum skew, and the record must be unexpired on both.
///
/// The caller must ensure that the clock is trusted, and that a quorum confirmed the replica's
/// position recently enough that the record cannot have been removed and its key executed again.
pub fn answer_applied(record: Option<&Record>, claim: &Claim, local: Timestamp) -> Option<Outcome> {
    match Row::at(local.plus(MAX_CLOCK_SKEW.times(2)), record) {
        Row::Done(generation, _) => Some(done(generation, claim)),
        _ => None,
    }
}
