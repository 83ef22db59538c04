//! Keeps a node that has just started from granting claims, until it has looked at its backup.
//!
//! Retries are waiting when a node returns from a snapshot. They would run again before the first
//! round of the backup, and their grants would hide the missing ones. But a location that is down
//! must not stop a healthy cluster, so the wait is short.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::clock;

const WAIT_MAX: Duration = Duration::from_secs(1);

/// Clones share their state. By default, nothing is awaited.
#[derive(Clone, Default)]
pub(crate) struct FirstLook(Arc<Mutex<State>>);

#[derive(Clone, Copy, Default)]
enum State {
    Due,
    AwaitedUntil(Instant),
    #[default]
    Over,
}

impl FirstLook {
    pub(crate) fn expect(&self) {
        *self.lock() = State::Due;
    }

    pub(crate) fn end(&self) {
        *self.lock() = State::Over;
    }

    /// Whether the caller, which could otherwise serve, must wait. The first call starts the wait,
    /// so that the elections of a cold start do not use it up.
    pub(crate) fn is_awaited(&self) -> bool {
        let mut state = self.lock();
        *state = match *state {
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
