//! Ends an attempt whose response did not come from its journal.

use crate::command::{Grant, Outcome};
use crate::journal::{Access, Journal, LOST, Miss, Stop, UNMARKED_ERRORS_MAX, is_temporary};
use crate::lineage::AttemptOutcome;
use crate::record::{Generation, State};
use crate::steps::Report;
use crate::stored::Obstacle;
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
    if miss.is_outcome() {
        if journal.may_have_begun() {
            return hold::release(context, row, grant);
        }
        let mut unused = generation.clone().with_attempt_outcome(AttemptOutcome::NotExecuted);
        if *miss == Miss::Denied {
            unused = unused.with_journal(Journal::note_denial);
        }
        return Some(Decision::put(unused.freed_unused(context), Outcome::Released));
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
    if journal.may_be_refused(miss) {
        ended = ended.postponed(Some(Obstacle::Refused), None);
    }
    if !matches!(ended.state, State::Indeterminate { .. }) {
        ended.state = ended.state_after_lease(context);
    }
    let takeover = ended.is_resumable();
    Some(Decision::put(ended, Outcome::Unknown { takeover }))
}

impl Journal {
    /// Whether a check may have refused the caller, and no attempt is known to have passed it.
    /// Resends would then run the request once that caller gains the right, with no client present.
    fn may_be_refused(&self, miss: &Miss) -> bool {
        let is_refusal = match *miss {
            Miss::UnmarkedRejection(403) | Miss::Rejection { status: 403, .. } => true,
            Miss::Rejection { status, .. } => !self.may_have_begun() && !is_temporary(status),
            _ => false,
        };
        let is_unproven = !matches!(self.access(), Access::Unchosen | Access::Known);
        is_refusal && is_unproven && !self.has_begun()
    }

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
            Miss::Absent => self.note_absence(),
            Miss::NeedsPrefix => {
                self.note_admission();
                None
            }
            Miss::Rejection { is_retryable: true, .. } => {
                self.note_no_plain_effect();
                None
            }
            Miss::EarlyError => {
                self.unmarked_at = Some(now);
                None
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
