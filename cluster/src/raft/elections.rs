//! Keeps a replica from interrupting an election that is merely slow.
//!
//! An election takes two syncs in a row: the candidate's vote, and then a voter's. openraft's timer
//! knows nothing of that. On slow disks it would begin the next election before each one ends. A
//! replica therefore holds back its pre-votes for a while after it has voted. That never delays the
//! first election after a leader is lost.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::clock;

/// The votes in a row that cause no backoff. With two candidates, a replica votes twice.
const USUAL_VOTES: u32 = 2;

/// What each further vote adds to the pause, and the limit of their sum.
const BACKOFF_STEP: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A longer sync was a stall, which says little about the next one.
const SYNC_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Elections(Mutex<State>);

#[derive(Default)]
struct State {
    /// The votes since this replica last knew a leader.
    votes: u32,
    paused_until: Option<Instant>,
}

impl Elections {
    /// Records a vote for any candidate, which took `sync` to become durable.
    pub(super) fn voted(&self, sync: Duration) {
        let mut state = self.lock();
        state.votes = state.votes.saturating_add(1);

        // The next voter may have to wait for a sync in progress, and then for its own.
        let next_vote = 2 * sync.min(SYNC_MAX);
        let backoff = (BACKOFF_STEP * state.votes.saturating_sub(USUAL_VOTES)).min(BACKOFF_MAX);
        state.paused_until = Some(clock::now() + next_vote + backoff);
    }

    pub(super) fn leader_elected(&self) {
        *self.lock() = State::default();
    }

    /// Whether the last election may still succeed.
    pub(super) fn is_undecided(&self) -> bool {
        self.lock().paused_until.is_some_and(|until| clock::now() < until)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}
