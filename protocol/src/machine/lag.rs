//! Keeps an outage from making a later request look old, from feature version 16.
//!
//! Cluster time skips an outage of all machines until an operator accepts the step. An API has aged
//! meanwhile, so a request's age includes that lag. But a request that was claimed after the outage
//! is dated too early by the same lag, so its record notes it.
//!
//! Only wall clocks show a lag, and they may be wrong. A noted lag therefore counts only while
//! nothing contradicts it. Without it, a request just looks too old, and waits for an operator.
//!
//! # Rules
//!
//! - A record notes only a lag that a majority of the clocks shows, and only at its first grant.
//!   *Prevents:* a miss releases a request from before the outage, which the API has forgotten.
//! - It counts only against a lag or a step that is as long. *Prevents:* a clock that was ahead and
//!   has been corrected makes a request look young.
//! - It is dropped after a restore, and once real time may have passed unmeasured. *Prevents:* such
//!   a clock hides a later outage.

use crate::command::{Command, Outcome};
use crate::decide::{Decision, RecordChange};
use crate::lease::MAX_CLOCK_SKEW;
use crate::record::{Generation, Record};
use crate::time::{Millis, Timestamp};

/// How much two measurements of one lag may differ. Each has the skew of both kinds of clock.
const TOLERANCE: Millis = MAX_CLOCK_SKEW.times(4);

impl Generation {
    /// How long ago the generation began, if it is shard time `now` and the wall clocks are
    /// up to `lag` ahead of that.
    pub fn age(&self, now: Timestamp, lag: Millis) -> Millis {
        // A step back leaves the first grant in the future, and moves only the latest one.
        let began = self.first_granted_at.min(self.granted_at);
        now.plus(lag).since(began.plus(self.lag_within(lag)))
    }

    /// How much of `lag` is known to precede the first grant.
    pub(super) fn lag_within(&self, lag: Millis) -> Millis {
        let is_confirmed = self.clock_lag <= lag.plus(TOLERANCE);
        if is_confirmed { self.clock_lag.min(lag) } else { Millis::ZERO }
    }
}

/// Notes `lag` in the record, if `decision` is the first grant of a request.
pub(super) fn note(decision: &mut Decision, lag: Millis) {
    // A generation that stands for one of a lost cluster starts with its second attempt.
    let is_first_grant = matches!(decision.outcome, Outcome::Granted { attempt_no: 1, .. });
    if let RecordChange::Put(Record::Live(generation)) = &mut decision.next
        && is_first_grant
        && decision.took_fence
    {
        generation.clock_lag = lag;
    }
}

/// The record as `command` is to find it, if that is a claim which may continue the journal of a
/// released request. For its client that request is new, so it gets a new journal's retention.
pub(super) fn with_renewed_journal(record: Option<&Record>, command: &Command) -> Option<Record> {
    let (Some(Record::Live(released)), Command::Claim(claim)) = (record, command) else {
        return None;
    };
    let lag = claim.journal.as_ref()?.clock_lag?;
    let journal = released.journal.as_ref()?;
    if released.release.is_none() || !journal.awaits_retry || lag <= journal.added_retention {
        return None;
    }

    let mut renewed = released.clone();
    renewed.journal.as_mut()?.added_retention = lag;
    Some(Record::Live(renewed))
}
