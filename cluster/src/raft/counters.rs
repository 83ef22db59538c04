//! A replica's naming version and fence counter, for reads that do not wait for the state machine.
//!
//! Records are written before the applied position is published, so a reader needs bounds on both
//! sides: one that its record has reached, and one that the record cannot exceed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol::{Fence, Machine};

use super::Replica;
use crate::error::SubmitError;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counters {
    /// The naming version that the records have reached; `None` while a snapshot replaces them.
    applied_naming: Option<u64>,
    /// Whether the records are being restored from a backup.
    is_filling: bool,
    /// No record is from a later naming version.
    pub(crate) latest_naming: u64,
    /// No record has a later fence.
    pub(crate) last_fence: Fence,
}

impl Default for Counters {
    /// Bounds that hold whatever the records are.
    fn default() -> Self {
        let last_fence = Fence::new(0, 0);
        Self { applied_naming: None, is_filling: false, latest_naming: u64::MAX, last_fence }
    }
}

/// The counters that a state machine publishes.
#[derive(Debug, Default)]
pub(super) struct SharedCounters(Mutex<Counters>);

impl SharedCounters {
    /// Called before the records of `machine` are written.
    pub(super) fn writing(&self, machine: &Machine) {
        let mut counters = self.lock();
        (counters.latest_naming, counters.last_fence) = (machine.naming, machine.last_fence());
    }

    /// Called once they are written.
    pub(super) fn written(&self, machine: &Machine) {
        *self.lock() = Counters {
            applied_naming: Some(machine.naming),
            is_filling: machine.is_filling(),
            latest_naming: machine.naming,
            last_fence: machine.last_fence(),
        };
    }

    /// Called before a snapshot replaces the records.
    pub(super) fn replacing(&self) {
        *self.lock() = Counters::default();
    }

    fn lock(&self) -> MutexGuard<'_, Counters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Replica {
    pub(crate) fn counters(&self) -> Counters {
        *self.position.counters.lock()
    }
}

impl Counters {
    /// Fails unless the replica has every record from before the barrier of `naming`.
    pub(crate) fn require_naming(&self, naming: u64) -> Result<(), SubmitError> {
        match self.applied_naming {
            _ if self.is_filling => Err(SubmitError::Restoring),
            Some(applied) if applied >= naming => Ok(()),
            Some(_) => Err(SubmitError::ConfigMismatch),
            None => Err(SubmitError::NoLeader),
        }
    }
}
