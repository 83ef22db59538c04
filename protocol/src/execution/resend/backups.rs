//! What the failure of a backup replica means once the request's database has failed over.
//!
//! Suppose that a payment began in the database `a-1`, and its replicas now have the copy `a-2`,
//! which declines the payment. The gateway also tries the backup replicas, because one may still
//! have `a-1`. If a proxy answers for a backup with 503, or closes the connection, the payment's
//! obstacle is still the failover. The attempt therefore keeps the cause `wrong_database`, by which
//! an operator accepts the copy. It is no crash, and the search goes on.
//!
//! Only the cause changes. Such an attempt may have run steps, unless its response rules that out.

use super::{Attempt, Resender};
use crate::cause::Cause;
use crate::journal::{Database, Journal, Miss, Progress, is_temporary};

impl Resender {
    /// Notes that the current attempt is being sent to a backup replica.
    pub fn send_to_backup(&mut self) {
        let copy = self.journal().and_then(Journal::declining_copy);
        self.attempt.declining_copy = copy.map(str::to_owned);
    }

    /// Whether the next attempt should prefer another replica to the backup that had this one.
    pub const fn has_backup_failed(&self) -> bool {
        self.attempt.has_backup_failed
    }

    /// The cause to record for an exchange that has ended with `cause`.
    pub(super) fn cause_beside_copy(&mut self, cause: Cause) -> Cause {
        let attempt = &mut self.attempt;
        attempt.has_backup_failed |= attempt.declining_copy.is_some() && attempt.progress.is_none();
        if !attempt.has_backup_failed {
            return cause;
        }
        attempt.detour = self.detours.after_failed_backup();
        Cause::WrongDatabase
    }
}

impl Attempt {
    /// Whether `progress` is the failure of a backup. It is then rewritten to keep the cause.
    pub(super) fn passes_over_backup(&mut self, progress: &mut Progress) -> bool {
        let Some(copy) = &self.declining_copy else { return false };
        let ran_nothing = match *progress {
            Progress::Failed => false,
            Progress::Missed(Miss::Rejection { status, .. }) if is_temporary(status) => false,
            Progress::Missed(Miss::NotBegun(status)) if is_temporary(status) => true,
            Progress::Missed(Miss::Unstarted | Miss::Unforwarded(_)) => true,
            _ => return false,
        };

        *progress = if ran_nothing {
            // Only the copy's own response stops the request. An operator may have accepted it.
            let database = Database { id: copy.clone(), ..Database::default() };
            Progress::Missed(Miss::WrongDatabase { database, is_conclusive: false })
        } else {
            Progress::Failed
        };
        self.has_backup_failed = true;
        true
    }
}
