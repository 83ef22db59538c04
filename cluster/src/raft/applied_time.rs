//! What a replica knows about the passing of shard time.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use protocol::machine::{ExtendedMachine, ShardExtension};
use protocol::{Millis, Timestamp};

use crate::clock;

/// A shard time, and a moment by which the shard had reached it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeMark {
    pub(crate) time: Timestamp,
    reached: Instant,
}

impl TimeMark {
    /// The marked time plus the real time that has certainly passed since.
    pub(crate) fn measured(&self) -> Timestamp {
        let elapsed = clock::now().saturating_duration_since(self.reached);
        self.time.plus(Millis::new(elapsed.as_millis() as u64))
    }
}

/// The applied shard time and the extension of the shard's state, readable without waiting for the
/// state machine.
#[derive(Debug)]
pub(super) struct AppliedTime(Mutex<(TimeMark, Arc<ShardExtension>)>);

impl Default for AppliedTime {
    fn default() -> Self {
        Self(Mutex::new((
            TimeMark { time: Timestamp::ZERO, reached: clock::now() },
            Arc::default(),
        )))
    }
}

impl AppliedTime {
    pub(super) fn get(&self) -> (TimeMark, Arc<ShardExtension>) {
        self.lock().clone()
    }

    pub(super) fn set(&self, state: &ExtendedMachine) {
        let (mark, extension) = &mut *self.lock();
        if mark.time != state.machine.time {
            *mark = TimeMark { time: state.machine.time, reached: clock::now() };
        }
        if **extension != state.extension {
            *extension = Arc::new(state.extension.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, (TimeMark, Arc<ShardExtension>)> {
        self.0.lock().expect("no holder panics")
    }
}
