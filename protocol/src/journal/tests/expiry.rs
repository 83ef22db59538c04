//! Tests when a journal's expiry may move.

use crate::journal::fixtures::*;
use crate::journal::*;

#[test]
fn required_journal_has_never_begun_once_every_attempt_has_run_nothing() {
    assert!(unused(Access::Ordinary).has_never_begun());
    assert!(!required(Access::Ordinary).has_never_begun());
}

#[test]
fn journal_that_has_begun_or_was_restored_or_lost_may_have_had_steps() {
    for doubt in [begun, restored, lost] {
        let journal = doubt(unused(Access::Ordinary));
        assert!(!journal.has_never_begun(), "{journal:?}");
    }
}

#[test]
fn inferred_journal_has_never_begun_only_if_its_first_attempt_was_too_old() {
    assert!(blocked(unpinned(), "pruned").has_never_begun());
    assert!(!blocked(continued(unpinned()), "pruned").has_never_begun());
    assert!(!blocked(unpinned(), "behind").has_never_begun());
    assert!(!unpinned().has_never_begun());
}

#[test]
fn journal_has_expired_unused_only_if_it_is_blocked_as_pruned_and_never_began() {
    assert!(blocked(unused(Access::Ordinary), "pruned").has_expired_unused());
    assert!(!blocked(unused(Access::Ordinary), "behind").has_expired_unused());
    assert!(!blocked(begun(unused(Access::Ordinary)), "pruned").has_expired_unused());
    assert!(!reported(unused(Access::Ordinary), because("pruned")).has_expired_unused());
}

#[test]
fn expiry_moves_once_over_half_of_the_retention_has_passed() {
    let added = |before: u64, age: u64, lag: Option<u64>| {
        let mut journal = Journal { added_retention: Millis::new(before), ..unpinned() };
        let claim = JournalClaim { clock_lag: lag.map(Millis::new), ..journal_claim() };
        journal.postpone_expiry(&claim, SINCE.plus(Millis::new(age)));
        journal.added_retention.get()
    };
    assert_eq!(added(0, 30_000, Some(0)), 0);
    assert_eq!(added(0, 30_001, Some(0)), 30_001);
    assert_eq!(added(0, 1, Some(30_000)), 30_001);
    assert_eq!(added(20_000, 50_000, Some(0)), 20_000);
    assert_eq!(added(0, 90_000, None), 0, "an older leader states no lag");
}

#[test]
fn header_states_the_added_retention() {
    let journal = Journal { added_retention: MINUTE, ..unpinned() };
    assert_eq!(journal.stated_retention(), Retention::For(MINUTE.times(2)));
}
