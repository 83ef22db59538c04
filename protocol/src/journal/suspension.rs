//! What follows once `journal = "always"` has proved false.
//!
//! A user declares that every version of a handler keeps its journal, and then rolls back to one
//! that does not. Resends take the ordinary path, so that code would run each of them in full. Its
//! first success has no marker, which *suspends* the operation until the next marker.

use super::{Journal, UNMARKED_ERRORS_MAX};

impl Journal {
    /// Whether another attempt is safe although the operation is suspended.
    pub(crate) fn may_resume_while_suspended(&self) -> bool {
        self.excludes_old_code() || self.has_run_nothing()
    }

    /// Whether a resend would reach only code with the journal. `has_journal` is what the
    /// operation's latest response has shown.
    pub(crate) fn is_kept_by_handler(&self, has_journal: Option<bool>) -> bool {
        self.excludes_old_code() || (self.is_required() && has_journal != Some(false))
    }

    /// Whether a gateway may resend the request by itself.
    pub(crate) fn allows_resend(&self, has_journal: Option<bool>) -> bool {
        self.is_kept_by_handler(has_journal) && self.unmarked_errors < UNMARKED_ERRORS_MAX
    }
}
