//! Rate-limited warnings about records that became indeterminate.

use std::time::{Duration, Instant};

use crate::clock;
use crate::raft::Transitions;
use crate::runtime::metric_names::TRANSITIONS;
use crate::types::ShardId;

/// A node names at most this many records per window, and then logs how many it left out.
const LINES_MAX: u64 = 5;
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct IndeterminateLog {
    window_end: Option<Instant>,
    seen: u64,
    logged: u64,
}

impl IndeterminateLog {
    pub(super) fn report(&mut self, shard: ShardId, transitions: Transitions) {
        if transitions.count == 0 {
            return;
        }
        metrics::counter!(TRANSITIONS).increment(transitions.count);
        self.window_end.get_or_insert_with(|| clock::now() + WINDOW);
        self.seen += transitions.count;
        for record in transitions.samples.iter().take((LINES_MAX - self.logged) as usize) {
            self.logged += 1;
            tracing::warn!(
                log_id = record.name.log_id(),
                cause = record.cause.name(),
                tenant = record.name.tenant(),
                operation = record.operation.clone().or_else(|| record.name.parts()?.0.operation),
                fence = record.fence.as_number(),
                shard = shard.0,
                "record became indeterminate; see `oncegate records list`"
            );
        }
    }

    pub(super) fn end_window_if_due(&mut self) {
        if self.window_end.is_some_and(|end| clock::now() >= end) {
            let count = self.seen - self.logged;
            if count > 0 {
                tracing::warn!(count, "more records became indeterminate and were not logged");
            }
            *self = Self::default();
        }
    }
}
