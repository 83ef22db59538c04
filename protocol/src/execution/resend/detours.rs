//! The search for a replica that has a request's required journal.
//!
//! An attempt that meets old code or another database is no failure of the API. A few further
//! attempts therefore follow it outside the budget, even in the background.

use super::OperationState;
use crate::journal::{Miss, Progress};

/// The attempts that one search makes. Behind a proxy that picks one of two replicas at random, one
/// search in 256 misses the right one.
const TRIES_MAX: u32 = 8;

/// The same while no replica seems to have the journal, which keeps a rollback cheap.
const TRIES_MIN: u32 = 2;

/// When the next attempt of a search follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detour {
    Immediate,
    /// After a backoff, during which the replica with the pinned database may restart.
    Delayed,
}

/// The responses since the request last reached its journal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Detours {
    rejections: u32,
    wrong_databases: u32,
    other_paths: u32,
    /// The failures of backup replicas since the latest wrong database.
    failed_backups: u32,
}

impl Detours {
    /// Counts a response, and says whether the search goes on. If it does, a wrong database is not
    /// conclusive yet.
    pub(super) fn after(
        &mut self,
        progress: &mut Progress,
        operation: &mut OperationState,
    ) -> Option<Detour> {
        if let Progress::Missed(Miss::WrongDatabase { is_conclusive, .. }) = progress {
            self.wrong_databases += 1;
            self.failed_backups = 0;
            *is_conclusive &= self.wrong_databases >= TRIES_MAX;
            return match self.wrong_databases {
                TRIES_MAX.. => None,
                ..=TRIES_MIN => Some(Detour::Immediate),
                _ => Some(Detour::Delayed),
            };
        }
        if *progress == Progress::Missed(Miss::Absent) {
            // The shard has chosen another path for the next attempt, or has stopped the request.
            self.other_paths += 1;
            return (self.other_paths < TRIES_MAX).then_some(Detour::Immediate);
        }
        if progress.lacks_required_journal() {
            self.rejections += 1;
            // A catch-all may have run the request before it redirected.
            let is_redirect = matches!(progress, Progress::Missed(Miss::UnmarkedRejection(..400)));
            let tries = if operation.lacks_journal || is_redirect { TRIES_MIN } else { TRIES_MAX };
            operation.lacks_journal |= self.rejections >= TRIES_MAX;
            return (self.rejections < tries).then_some(Detour::Immediate);
        }
        if progress.marker().is_some() {
            *self = Self::default();
        }
        None
    }

    /// Counts the failure of a backup replica, and says whether the search goes on.
    pub(super) fn after_failed_backup(&mut self) -> Option<Detour> {
        self.failed_backups += 1;
        (self.failed_backups < TRIES_MAX).then_some(Detour::Immediate)
    }
}
