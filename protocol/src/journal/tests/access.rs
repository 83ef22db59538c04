//! Tests the path that each attempt of a required journal takes.

use crate::journal::Access::*;
use crate::journal::fixtures::*;
use crate::journal::*;
use crate::steps::Coverage;

fn chosen(journal: Journal, claim: &JournalClaim) -> Access {
    changed(journal, |journal| journal.choose_access(claim)).access()
}

fn chosen_by_gateway(journal: Journal) -> Access {
    chosen(journal, &from_gateway(PINNED))
}

#[test]
fn only_a_required_journal_that_uses_the_prefix_excludes_old_code() {
    assert!(required(Ordinary).excludes_old_code());
    assert!(!required(Always).excludes_old_code());
    assert!(!unpinned().excludes_old_code());
}

#[test]
fn journal_has_begun_after_a_list_of_steps_a_start_time_or_a_revival() {
    let listed = reported(unpinned(), listing(&[]));
    assert!(listed.has_begun());
    assert!(changed(listed, Journal::lose_steps).has_begun());
    assert!(begun(unpinned()).has_begun());
    assert!(revived(unpinned()).has_begun());
    assert!(!unpinned().has_begun());
    assert!(!reported(unpinned(), because("busy")).has_begun());
}

#[test]
fn attempt_is_ordinary_while_no_earlier_one_can_have_run() {
    for access in [Unchosen, Unused, Ordinary] {
        assert_eq!(chosen_by_gateway(required(access)), Ordinary, "{access:?}");
    }
}

#[test]
fn attempt_after_an_ordinary_one_may_only_continue_a_journal() {
    let next = |access| {
        changed(required(access), |it| it.pin = it.pin.as_ref().map(Pin::continued)).access()
    };
    assert_eq!([Ordinary, Unused, Always].map(next), [Existing, Unused, Always]);
}

#[test]
fn worker_chooses_no_path_but_keeps_what_earlier_attempts_have_shown() {
    let by_worker = |access| chosen(required(access), &from_worker(PINNED));
    assert_eq!([Unused, Lookup, Admitted].map(by_worker), [Unchosen; 3]);
    assert_eq!([Always, Existing, Known].map(by_worker), [Always, Existing, Known]);
}

#[test]
fn gateway_beside_older_members_chooses_no_path() {
    let claim = JournalClaim { access: Unchosen, ..from_gateway(PINNED) };
    assert_eq!(chosen(required(Unchosen), &claim), Unchosen);
}

#[test]
fn first_choice_for_a_request_that_may_have_run_has_the_prefix() {
    assert_eq!(chosen_by_gateway(begun(bound(Unchosen))), Known);
    assert_eq!(chosen_by_gateway(lost(bound(Unchosen))), Existing);
    assert_eq!(chosen_by_gateway(bound(Unchosen)), Lookup);
}

#[test]
fn lookup_in_a_database_that_may_lack_steps_proves_nothing() {
    assert_eq!(chosen_by_gateway(required(Lookup)), Lookup);
    assert_eq!(chosen_by_gateway(lost(required(Lookup))), Existing);
}

#[test]
fn key_that_a_backup_lacks_looks_for_its_journal_once() {
    let journal = restored(required(Unused));
    assert_eq!(chosen_by_gateway(journal.clone()), Lookup);
    assert_eq!(chosen_by_gateway(changed(journal, Journal::begin_again)), Ordinary);
}

#[test]
fn missing_journal_stops_the_request_unless_a_lookup_shows_that_nothing_ran() {
    let after = |mut journal: Journal| (journal.note_absence(), journal.access());
    assert_eq!(after(required(Lookup)), (None, Unused));
    assert_eq!(after(required(Unchosen)), (None, Unchosen));
    assert_eq!(after(lost(required(Lookup))), (Some(Stop::Absent), Lookup));
    assert_eq!(after(required(Existing)), (Some(Stop::Absent), Existing));
}

#[test]
fn declaration_that_all_code_keeps_the_journal_outlasts_every_response() {
    let after = |note: fn(&mut Journal)| {
        [Always, Existing].map(|access| changed(required(access), note).access())
    };
    assert_eq!(after(Journal::begin_again), [Always, Unused]);
    assert_eq!(after(Journal::note_begun), [Always, Known]);
}

#[test]
fn attempt_without_an_effect_does_not_clear_an_earlier_one() {
    let after = |access| changed(required(access), Journal::note_no_plain_effect).access();
    assert_eq!([Ordinary, Existing].map(after), [Unused, Existing]);
}

#[test]
fn older_library_admits_only_a_request_that_has_not_run() {
    let after = |access| changed(required(access), Journal::note_admission).access();
    assert_eq!([Unused, Existing].map(after), [Admitted, Existing]);
}

#[test]
fn middleware_behind_the_prefix_begins_no_journal() {
    assert_eq!(required(Unchosen).behind_prefix().access(), Existing);
    assert_eq!(begun(required(Unchosen)).behind_prefix().access(), Unchosen);
}

#[test]
fn only_an_attempt_that_needs_a_journal_has_a_stand_in() {
    assert_eq!(required(Existing).stand_in(), Some(StandIn::Began));
    assert_eq!(restored(required(Lookup)).stand_in(), Some(StandIn::Released));
    assert_eq!(lost(restored(required(Existing))).stand_in(), Some(StandIn::Finished));
    assert_eq!(required(Known).stand_in(), None);
}

#[test]
fn unmarked_rejection_keeps_a_pin_that_names_a_database_unless_it_is_revived() {
    let is_kept = |journal: Journal| changed(journal, Journal::note_denial).pin.unwrap().is_kept();
    assert!(is_kept(required(Ordinary)));
    assert!(!is_kept(pinned_to("", Ordinary)));
    assert!(!is_kept(revived(required(Ordinary))));
    let denied = changed(required(Ordinary), Journal::note_denial);
    assert_eq!(denied.steps.coverage, Coverage::Partial);
}

#[test]
fn journal_awaits_a_retry_for_its_retention_and_a_day_at_most() {
    let journal = Journal { awaits_retry: true, ..unpinned() };
    let day = Millis::from_secs(86_400);
    assert_eq!(journal.kept_until(Retention::For(MINUTE)), Some(SINCE.plus(MINUTE)));
    assert_eq!(journal.kept_until(Retention::For(day.times(2))), Some(SINCE.plus(day)));
    assert_eq!(journal.kept_until(Retention::Forever), Some(SINCE.plus(day)));
    assert_eq!(unpinned().kept_until(Retention::Forever), None);
}
