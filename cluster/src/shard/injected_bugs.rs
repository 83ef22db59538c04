//! An injected bug that delivers a shard's results to the wrong callers.

use std::sync::{Arc, Mutex, Weak};

use protocol::CommandOutput;

use super::waiters::Waiters;
use crate::error::SubmitError;
use crate::runtime::failpoint::{Bug, is_planted};

/// The waiters of the latest entry, while it is in flight.
#[derive(Default)]
pub(super) struct Exchange(Mutex<Weak<Mutex<Waiters>>>);

/// The recipients of an entry's results, possibly swapped.
pub(super) struct Exchanged(Arc<Mutex<Waiters>>);

impl Exchange {
    /// Wraps the next entry's waiters. If the bug is active and the previous entry is in flight
    /// with the same command count, swaps the waiters of the two.
    pub(super) fn of(&self, waiters: Waiters) -> Exchanged {
        let next = Arc::new(Mutex::new(waiters));
        if is_planted(Bug::EntriesOutOfOrder) {
            let mut last = self.0.lock().expect("no holder panics");
            if let Some(last) = last.upgrade() {
                let mut one = last.lock().expect("no holder panics");
                let mut other = next.lock().expect("no holder panics");
                if one.commands() == other.commands() {
                    std::mem::swap(&mut *one, &mut *other);
                }
            }
            *last = Arc::downgrade(&next);
        }
        Exchanged(next)
    }
}

impl Exchanged {
    /// Sends each waiter its result, or the error to all of them.
    pub(super) fn respond(self, decided: Result<Vec<CommandOutput>, SubmitError>) {
        let waiters = std::mem::take(&mut *self.0.lock().expect("no holder panics"));
        waiters.respond(decided);
    }
}
