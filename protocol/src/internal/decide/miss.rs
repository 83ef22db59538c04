//! Ends an attempt whose response did not come from its journal.

use crate::internal::command::{Grant, Outcome};
use crate::internal::journal::{Journal, LOST, Miss, Stop, UNMARKED_ERRORS_MAX};
use crate::internal::lineage::AttemptOutcome;
use crate::internal::record::{Generation, State};
use crate::internal::steps::Report;
use crate::time::Timestamp;

use super::row::Row;
use super::{Context, Decision, hold};

/// `None` means stale. The grant ends too, so a second copy of the command counts nothing twice.
pub(super) fn end_attempt(
    context: &Context,
    row: Row<'_>,
    grant: &Grant,
    miss: &Miss,
    steps: Option<&Report>,
) -> Option<Decision> {
    let generation = hold::unfinished(row, grant)?;
    let Some(journal) = &generation.journal else {
        return hold::unknown(context, row, grant, miss.cause());
    };
    if *miss == Miss::Answered {
        if journal.may_have_begun() {
            return hold::release(context, row, grant);
        }
        let unused = generation.clone().with_attempt_outcome(AttemptOutcome::NotExecuted);
        return Some(Decision::put(unused.freed(context), Outcome::Released));
    }

    let mut ended = Generation { holder: None, ..generation.clone() }
        .provisional(false)
        .caused_by(miss.cause())
        .with_failure(steps)
        .with_journal(|journal| {
            if steps.is_some() {
                journal.steps.note(grant.fence, steps);
            }
            journal.note_miss(miss, context.now);
        });
    if !matches!(ended.state, State::Indeterminate { .. }) {
        ended.state = ended.state_after_lease(context);
    }
    let takeover = ended.is_resumable();
    Some(Decision::put(ended, Outcome::Unknown { takeover }))
}

impl Journal {
    fn note_miss(&mut self, miss: &Miss, now: Timestamp) {
        if miss.ran_nothing() {
            self.note_unused();
        }
        let stop = match miss {
            Miss::WrongDatabase { database, is_conclusive } => {
                let may_run_there = self.meet(database);
                (!may_run_there && *is_conclusive).then_some(Stop::WrongDatabase)
            }
            Miss::LostRejection(_) => {
                self.steps.report.get_or_insert_default().reason = Some(LOST.to_owned());
                Some(Stop::Blocked(None))
            }
            Miss::UnmarkedSuccess(_) => Some(Stop::Unmarked),
            Miss::UnmarkedError(_) => {
                self.unmarked_errors = self.unmarked_errors.saturating_add(1);
                self.unmarked_at = Some(now);
                // Without the requirement, a handler's error before its journal looks the same,
                // so its client may still retry.
                (self.is_required() && self.unmarked_errors >= UNMARKED_ERRORS_MAX)
                    .then_some(Stop::Unmarked)
            }
            _ => miss.is_early_success().then_some(Stop::NotBegun),
        };
        self.stop = self.stop.take().or(stop);
        self.watermark = None;
    }
}
