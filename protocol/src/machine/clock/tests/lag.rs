//! The age of a request that began while cluster time lagged.

use super::*;
use crate::decide::{Context, RecordChange, decide};

const OUTAGE: Millis = Millis::new(8 * DAY as u64);
const HOUR: Millis = Millis::from_secs(3600);

impl Shard {
    /// A shard whose request 0 is from before an outage, and request 1 from after it.
    fn after_outage(proven_lag: Option<Millis>) -> Self {
        let mut shard = Self::new();
        shard.grant(0, TERMS);
        (shard.may_lag, shard.lag) = (true, proven_lag);
        shard.set_clock(0);
        shard.grant(1, TERMS);
        shard
    }

    /// Sets cluster time, after which the wall clocks agree with it.
    fn accept(&mut self, step: Millis) {
        (self.may_lag, self.lag) = (false, None);
        self.set_clock(step.get() as i64);
    }

    fn record(&mut self, key: u8) -> Record {
        self.touch(key..key + 1);
        let Ok(record) = self.records.get(&name(key));
        record.unwrap()
    }

    /// The ages of both requests, as a reconciler computes them.
    fn ages(&mut self, lag: Millis) -> [Millis; 2] {
        [0, 1].map(|key| self.record(key).generation().unwrap().age(self.clock(), lag))
    }
}

#[test]
fn only_a_request_from_before_the_outage_is_older_by_it() {
    let mut shard = Shard::after_outage(Some(OUTAGE));
    shard.real += HOUR.get();
    assert_eq!(shard.ages(OUTAGE), [OUTAGE.plus(HOUR), HOUR]);

    shard.accept(OUTAGE);
    for _ in 0..2 {
        assert_eq!(shard.ages(Millis::ZERO), [OUTAGE.plus(HOUR), HOUR]);
    }
}

#[test]
fn accepted_step_does_not_make_the_lookup_of_a_later_request_overdue() {
    let mut shard = Shard::after_outage(Some(OUTAGE));
    shard.real += HOUR.get();
    assert!(matches!(shard.record(1).generation().unwrap().state, State::Indeterminate { .. }));

    shard.accept(OUTAGE);
    let record = shard.record(1);
    assert!(record.generation().unwrap().awaited_lookup(HOUR.times(2), shard.clock()).is_some());
}

#[test]
fn request_whose_lag_is_unknown_counts_as_one_from_before_the_outage() {
    for lag in [None, Some(Millis::ZERO)] {
        let mut shard = Shard::after_outage(lag);
        assert_eq!(shard.ages(OUTAGE), [OUTAGE; 2]);
        shard.accept(OUTAGE);
        assert_eq!(shard.ages(Millis::ZERO), [OUTAGE; 2]);
    }
}

#[test]
fn lag_that_has_grown_since_the_claim_counts() {
    let mut shard = Shard::after_outage(Some(OUTAGE));
    assert_eq!(shard.ages(OUTAGE.times(3))[1], OUTAGE.times(2));
    shard.accept(OUTAGE.times(3));
    assert_eq!(shard.ages(Millis::ZERO)[1], OUTAGE.times(2));
}

#[test]
fn clock_that_was_wrong_at_the_claim_makes_no_request_young() {
    let wrong = Some(OUTAGE.times(2));

    // It is corrected, and the cluster keeps running.
    let mut shard = Shard::after_outage(wrong);
    shard.real += OUTAGE.get();
    assert_eq!(shard.ages(Millis::ZERO)[1], OUTAGE);

    // A shorter step is real.
    let mut shard = Shard::after_outage(wrong);
    assert_eq!(shard.ages(OUTAGE)[1], OUTAGE);
    shard.accept(OUTAGE);
    assert_eq!(shard.ages(Millis::ZERO)[1], OUTAGE);

    // A real outage is as long as the error was.
    for is_accepted in [false, true] {
        let mut shard = Shard::after_outage(Some(OUTAGE));
        shard.set_clock(0);
        if is_accepted {
            shard.accept(OUTAGE);
        }
        assert_eq!(shard.ages(if is_accepted { Millis::ZERO } else { OUTAGE })[1], OUTAGE);
    }
}

#[test]
fn request_that_is_dated_in_the_future_ages_from_the_step_back() {
    let mut shard = Shard::new();
    shard.set_clock(100 * DAY);
    shard.grant(0, TERMS);
    shard.set_clock(0);

    shard.real += OUTAGE.get();
    assert_eq!(shard.record(0).generation().unwrap().age(shard.clock(), Millis::ZERO), OUTAGE);
}

#[test]
fn takeover_after_the_outage_notes_no_lag() {
    let mut shard = Shard::new();
    shard.grant(0, TAKEOVER);
    shard.real += LEASE;
    shard.lag = Some(OUTAGE);
    shard.grant(0, TAKEOVER);
    assert_eq!(shard.record(0).generation().unwrap().clock_lag, Millis::ZERO);
}

#[test]
fn outcome_and_restore_drop_the_lag() {
    let mut shard = Shard::after_outage(Some(OUTAGE));
    let grant = shard.grant(2, TERMS);
    shard.complete(2, grant);
    assert_eq!(shard.record(2).generation().unwrap().clock_lag, Millis::ZERO);

    let context = Context {
        now: shard.clock(),
        index: 1,
        epoch: 1,
        next_fence: Fence::new(1, 1),
        quarantine: None,
        claimable_from: 0,
    };
    let restore = Command::Restore { name: name(1), record: Box::new(shard.record(1)) };
    let RecordChange::Put(restored) = decide(&context, None, &restore).next else { panic!() };
    assert_eq!(restored.generation().unwrap().clock_lag, Millis::ZERO);
}
