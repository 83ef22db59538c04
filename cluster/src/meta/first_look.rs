//! Keeps a node that has just started from granting claims, until it has looked at its backup.
//!
//! Retries are waiting when a node returns from a snapshot. They would run again before the first
//! round of the backup, and their grants would hide the missing ones. But a location that is down
//! must not stop a healthy cluster, so the wait is short.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::clock;

const WAIT_MAX: Duration = Duration::from_secs(1);
/// The look needs the metadata group, which may elect its leader after the shards do. Shards that
/// have a quorum must serve without it in the end.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Clones share their state. By default, nothing is awaited.
#[derive(Clone, Default)]
pub(crate) struct FirstLook(Arc<Mutex<State>>);

#[derive(Clone, Copy, Default)]
enum State {
    Electing,
    Due,
    AwaitedUntil(Instant),
    #[default]
    Over,
}

impl FirstLook {
    pub(crate) fn expect(&self) {
        *self.lock() = State::Electing;
    }

    /// The metadata group has a quorum, so from now on the wait is for the location.
    pub(crate) fn begin(&self) {
        let mut state = self.lock();
        *state = match *state {
            State::Electing => State::Due,
            State::AwaitedUntil(_) => State::AwaitedUntil(clock::now() + WAIT_MAX),
            unchanged => unchanged,
        };
    }

    pub(crate) fn end(&self) {
        *self.lock() = State::Over;
    }

    /// Whether the caller, which could otherwise serve, must wait. The first call starts the wait,
    /// so that the elections of a cold start do not use it up.
    pub(crate) fn is_awaited(&self) -> bool {
        let mut state = self.lock();
        *state = match *state {
            State::Electing => State::AwaitedUntil(clock::now() + ELECTION_WAIT_MAX),
            State::Due => State::AwaitedUntil(clock::now() + WAIT_MAX),
            State::AwaitedUntil(until) if until <= clock::now() => State::Over,
            unchanged => unchanged,
        };
        !matches!(*state, State::Over)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_election_leaves_the_look_its_time() {
        let look = FirstLook::default();
        look.expect();
        assert!(look.is_awaited());
        sleep(WAIT_MAX * 2).await;
        assert!(look.is_awaited());

        look.begin();
        sleep(WAIT_MAX / 2).await;
        assert!(look.is_awaited());
        sleep(WAIT_MAX).await;
        assert!(!look.is_awaited());
    }

    #[tokio::test(start_paused = true)]
    async fn shards_serve_without_a_metadata_leader() {
        let look = FirstLook::default();
        look.expect();
        assert!(look.is_awaited());
        sleep(ELECTION_WAIT_MAX).await;
        assert!(!look.is_awaited());
    }
}
