//! Tests when a request is bound to its database, and when it may move to another.

use crate::journal::Access::*;
use crate::journal::fixtures::*;
use crate::journal::*;
use crate::steps::{Coverage, StepVerdict};

/// A PostgreSQL database, and the same after a promotion.
const PRIMARY: &str = "t-7-5-9-00000001";
const PROMOTED: &str = "t-7-5-9-00000002";

fn pin_of(journal: &Journal) -> &str {
    &journal.pin.as_ref().unwrap().database
}

fn bound_to(id: &str) -> Journal {
    changed(pinned_to(id, Existing), Journal::note_used)
}

fn next_attempt(journal: Journal) -> Journal {
    Journal { pin: journal.pin.as_ref().map(Pin::continued), ..journal }
}

fn with_journal(id: &str) -> Database {
    Database { has_journal: true, ..database(id) }
}

#[test]
fn request_has_run_nothing_only_if_its_pin_is_unused() {
    assert!(unused(Ordinary).has_run_nothing());
    assert!(!required(Ordinary).has_run_nothing(), "the current attempt may run steps");
    assert!(!bound(Known).has_run_nothing());
    assert!(!changed(bound(Known), Journal::note_unused).has_run_nothing());
    assert!(!unpinned().has_run_nothing());
}

#[test]
fn unused_pin_proves_nothing_after_a_restore_or_a_revival() {
    assert!(!restored(unused(Ordinary)).has_run_nothing());
    assert!(!revived(unused(Ordinary)).has_run_nothing());
}

#[test]
fn only_a_required_journal_that_is_neither_bound_nor_restored_is_movable() {
    assert!(required(Ordinary).is_movable());
    assert!(!unpinned().is_movable());
    assert!(!bound(Known).is_movable());
    assert!(!restored(required(Ordinary)).is_movable());
}

#[test]
fn request_is_bound_by_an_earlier_attempt_a_kept_pin_or_a_revival() {
    assert!(next_attempt(required(Ordinary)).is_bound());
    assert!(changed(required(Ordinary), Journal::note_denial).is_bound());
    assert!(revived(required(Known)).is_bound());
    assert!(!required(Ordinary).is_bound());
    assert!(!next_attempt(unused(Ordinary)).is_bound());
}

#[test]
fn empty_pin_binds_nothing_but_code_without_the_journal_may_have_run_under_it() {
    let after_ordinary = next_attempt(pinned_to("", Ordinary));
    assert!(after_ordinary.may_have_begun());
    assert!(!after_ordinary.is_bound());
    assert!(!next_attempt(pinned_to("", Lookup)).may_have_begun());
    assert!(next_attempt(required(Lookup)).may_have_begun());
    assert!(!bound_to("").may_have_begun());
}

#[test]
fn bound_request_runs_only_in_its_own_database() {
    assert!(bound(Known).may_move_to(&database(PINNED)));
    assert!(!bound(Known).may_move_to(&database("b")));
    assert!(required(Ordinary).may_move_to(&database("b")));
    assert!(!unpinned().may_move_to(&database("b")));
}

#[test]
fn key_that_a_backup_lacks_runs_only_in_a_database_that_spans_the_restore() {
    let journal = restored(required(Lookup));
    assert!(journal.may_move_to(&Database { spans_restore: true, ..database("b") }));
    assert!(!journal.may_move_to(&database("b")));
}

#[test]
fn accepted_database_takes_only_the_earlier_requests_of_the_one_that_it_replaces() {
    let may_move = |former: Option<&str>, at| {
        let replaces = vec![Replacement { former: former.map(str::to_owned), at }];
        bound(Known).may_move_to(&Database { replaces, ..database("b") })
    };
    assert!(may_move(Some(PINNED), SINCE));
    assert!(may_move(None, SINCE));
    assert!(!may_move(Some("c"), SINCE));
    assert!(!may_move(Some(PINNED), SINCE.minus(Millis::new(1)).unwrap()));
}

#[test]
fn request_follows_a_promotion_only_if_its_journal_is_there() {
    assert!(bound_to(PRIMARY).may_move_to(&with_journal(PROMOTED)));
    assert!(!bound_to(PRIMARY).may_move_to(&database(PROMOTED)));
    assert!(!bound_to(PROMOTED).may_move_to(&with_journal(PRIMARY)));
    assert!(!bound_to(PRIMARY).may_move_to(&with_journal("t-7-5-9-1")), "the same timeline");

    let mut journal = pinned_to(PRIMARY, Ordinary);
    assert!(journal.meet(&with_journal(PROMOTED)));
    assert_eq!((pin_of(&journal), journal.is_lost), (PROMOTED, true));
}

#[test]
fn journal_in_another_database_is_known_only_if_the_request_may_run_there() {
    let after = |mut journal: Journal, met: Database| (journal.meet(&met), journal.access());
    assert_eq!(after(required(Lookup), with_journal("b")), (true, Known));
    assert_eq!(after(required(Lookup), database("b")), (true, Lookup));
    assert_eq!(after(bound(Lookup), with_journal("b")), (false, Lookup));
}

#[test]
fn pin_does_not_follow_a_proxy_that_alternates_between_databases() {
    let mut journal = required(Ordinary);
    for (met, pin) in [("b", "b"), ("c", "b"), ("c", "c")] {
        assert!(journal.meet(&database(met)));
        assert_eq!(pin_of(&journal), pin);
    }
    assert_eq!(journal.pin.unwrap().other(), None);
}

#[test]
fn bound_pin_stays_and_remembers_the_database_that_it_met() {
    let journal = declined_by_copy();
    assert_eq!(pin_of(&journal), PINNED);
    assert_eq!(journal.pin.unwrap().other(), Some("a-2"));
}

#[test]
fn only_a_copy_of_a_bound_requests_database_declines_it() {
    let meeting = |journal: Journal, id: &str| {
        changed(journal, |journal| assert!(!journal.meet(&database(id))))
    };
    assert_eq!(declined_by_copy().declining_copy(), Some("a-2"));
    assert_eq!(meeting(bound(Known), "b-1").declining_copy(), None);
    assert_eq!(meeting(restored(required(Lookup)), "a-2").declining_copy(), None);
}

#[test]
fn only_a_declared_database_in_which_the_request_may_run_reaches_it() {
    assert!(bound(Known).is_reached_by(&from_worker(PINNED)));
    assert!(!bound(Known).is_reached_by(&from_gateway(PINNED)));
    assert!(!bound(Known).is_reached_by(&from_worker("b")));
    assert!(!required(Ordinary).is_reached_by(&from_worker("")));
}

#[test]
fn short_pin_of_an_older_library_is_reached_and_stays_once_it_is_bound() {
    let claim = from_worker("t-1-ff-9c");
    assert!(bound_to("t-1-ff").is_reached_by(&claim));
    assert_eq!(pin_of(&changed(bound_to("t-1-ff"), |it| it.pin_for(&claim))), "t-1-ff");
    let movable = pinned_to("t-1-ff", Unchosen);
    assert_eq!(pin_of(&changed(movable, |it| it.pin_for(&claim))), "t-1-ff-9c");
}

#[test]
fn gateways_guess_fills_only_an_empty_pin_that_may_move() {
    let after = |journal: Journal, claim: JournalClaim| {
        pin_of(&changed(journal, |journal| journal.pin_for(&claim))).to_owned()
    };
    assert_eq!(after(pinned_to("", Unused), from_gateway("b")), "b");
    assert_eq!(after(required(Unused), from_gateway("b")), PINNED);
    assert_eq!(after(restored(pinned_to("", Unused)), from_gateway("b")), "");
    assert_eq!(after(revived(pinned_to("", Known)), from_gateway("b")), "");
    assert_eq!(after(required(Unused), from_worker("b")), "b");
    assert_eq!(after(bound(Known), from_worker("b")), PINNED);
}

#[test]
fn only_a_bound_request_that_leaves_its_database_loses_steps() {
    let is_lost = |journal: Journal, id: &str| changed(journal, |it| it.move_to(id)).is_lost;
    assert!(is_lost(bound(Known), "b"));
    assert!(!is_lost(bound(Known), PINNED));
    assert!(!is_lost(required(Ordinary), "b"));
}

#[test]
fn lost_steps_are_all_known_only_at_the_first_loss_and_if_every_attempt_reported() {
    let lists_all = |journal: Journal| changed(journal, Journal::lose_steps).steps.lists_all_lost;
    assert!(lists_all(bound(Known)));
    assert!(!lists_all(lost(bound(Known))));
    assert!(!lists_all(changed(bound(Known), |it| it.steps.coverage = Coverage::Partial)));
}

#[test]
fn loss_withdraws_the_permission_to_call_again() {
    let is_kept = |verdict| {
        let mut journal = bound(Known);
        journal.steps.decision = Some(Box::new(decided_step("charge", verdict)));
        journal.lose_steps();
        journal.steps.decision.is_some()
    };
    let verdicts = [StepVerdict::Happened, StepVerdict::Again, StepVerdict::NewKey];
    assert_eq!(verdicts.map(is_kept), [true, false, false]);
}

#[test]
fn attempt_that_ran_nothing_lifts_only_the_stop_for_a_false_declaration() {
    let after = |access, stop| changed(stopped(required(access), stop), Journal::note_unused).stop;
    assert_eq!(after(Always, Stop::Unmarked), None);
    assert_eq!(after(Always, Stop::NotBegun), Some(Stop::NotBegun));
    assert_eq!(after(Known, Stop::Unmarked), Some(Stop::Unmarked));
}
