//! Tests the reconciler's schedule. The record was granted at 0 s and drains at 4 s.

use super::*;
use crate::ReleaseEvidence;
use crate::cause::Cause;
use crate::reconcile::Finding::{Inconclusive, NotFound};
use crate::reconcile::{Finding, Reconciliation, ReleasePolicy};

fn indeterminate() -> Generation {
    generation(State::Indeterminate { since: Timestamp::ZERO }, Vec::new())
}

/// Runs each lookup when it is due. Returns the second at which the key is released.
fn released_at(findings: &[Finding], after_secs: Option<u64>, epoch: u8) -> Option<u64> {
    let policy =
        after_secs.map(|it| ReleasePolicy { after: Millis::from_secs(it), confirmations: 3 });
    let mut progress = Reconciliation::new(&indeterminate());
    findings.iter().find_map(|finding| {
        let read = ShardPosition { epoch, index: 1, time: progress.due_at() };
        let verdict = progress.observe(read, finding.clone(), policy);
        (verdict == Some(Verdict::Released(ReleaseEvidence::Lookup)))
            .then(|| read.time.as_millis() / 1000)
    })
}

/// The second at which three misses release a key whose holder would listen for ten minutes.
fn listener_released_at(generation: &Generation, after_secs: u64) -> u64 {
    let policy = ReleasePolicy { after: Millis::from_secs(after_secs), confirmations: 3 };
    let policy = policy.for_listening_holder(generation, Millis::from_secs(600));
    let mut progress = Reconciliation::new(generation);
    let released_at = (0..50).find_map(|_| {
        let read = ShardPosition { time: progress.due_at(), ..ShardPosition::default() };
        progress.observe_any_generation(read, NotFound, Some(policy)).map(|_| read.time)
    });
    released_at.unwrap().as_millis() / 1000
}

#[test]
fn misses_after_a_lapsed_lease_count_as_if_the_holder_had_listened() {
    let caused_by = |cause| Generation { cause: Some(cause), ..indeterminate() };
    let listening = |cause, secs| {
        caused_by(cause).with_trail(|trail| trail.listens_for = Millis::from_secs(secs))
    };
    for (after_secs, expected) in [(1, 609), (100, 705)] {
        for generation in [
            listening(Cause::Timeout, 600),
            caused_by(Cause::LeaseExpired),
            listening(Cause::LeaseExpired, 600),
        ] {
            assert_eq!(listener_released_at(&generation, after_secs), expected, "{generation:?}");
        }
    }

    let answered = listening(Cause::LeaseExpired, 20);
    assert_eq!(listener_released_at(&answered, 1), 29);
    for cause in [Cause::Reset, Cause::UpstreamStatus(500), Cause::Restored] {
        assert_eq!(listener_released_at(&caused_by(cause), 1), 12, "{cause:?}");
    }
    assert_eq!(listener_released_at(&caused_by(Cause::Quarantined), 1), 4);

    let mut repeatable = caused_by(Cause::LeaseExpired);
    repeatable.terms.on_unknown =
        OnUnknown::Takeover { downstream_retention: Millis::ZERO, by_client_key: true };
    assert_eq!(listener_released_at(&repeatable, 1), 12, "its holder never listens");
}

#[test]
fn a_lookup_needs_the_same_drained_indeterminate_fence() {
    let (record, drained) = (indeterminate(), Timestamp::from_millis(4000));
    let progress = Reconciliation::new(&record);
    assert!(progress.may_look_up(&record, drained));
    assert!(!progress.may_look_up(&record, Timestamp::from_millis(3999)));
    assert!(!progress.may_look_up(&done(vec![stored_response(201, whole("late"))]), drained));
    assert!(!progress.may_look_up(&Generation { fence: Fence::new(0, 51), ..record }, drained));
}

#[test]
fn a_release_needs_consecutive_misses_one_drain_period_apart() {
    let misses = vec![NotFound; 50];
    assert_eq!(released_at(&misses, Some(1), 0), Some(12));
    assert_eq!(released_at(&misses, Some(100), 0), Some(108));
    let interrupted = [NotFound, NotFound, Inconclusive, NotFound, NotFound];
    assert_eq!(released_at(&interrupted, Some(1), 0), None);
    assert_eq!(released_at(&misses, None, 0), None, "releases are not configured");
    assert_eq!(released_at(&misses, Some(1), 1), None, "the record was restored");
}

#[test]
fn inconclusive_lookups_back_off_to_ten_minutes() {
    let mut progress = Reconciliation::new(&indeterminate());
    for secs in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600] {
        let read = ShardPosition { time: progress.due_at(), ..ShardPosition::default() };
        assert_eq!(progress.observe(read, Inconclusive, None), None);
        assert_eq!(progress.due_at().since(read.time), Millis::from_secs(secs));
    }
}

#[test]
fn only_a_success_counts_before_the_drain_period_ends() {
    let verdict_at = |finding: Finding| {
        let mut progress = Reconciliation::new(&indeterminate()).immediate();
        let policy = Some(ReleasePolicy { after: Millis::ZERO, confirmations: 2 });
        (0..10).find_map(|_| {
            let read = ShardPosition { time: progress.due_at(), ..ShardPosition::default() };
            progress.observe(read, finding.clone(), policy).map(|_| read.time.as_millis())
        })
    };
    assert_eq!(verdict_at(Finding::Found(stored_response(201, whole("paid")))), Some(0));
    assert_eq!(verdict_at(Finding::Found(stored_response(402, whole("declined")))), Some(4000));
    assert_eq!(verdict_at(NotFound), Some(8000));
}
