//! Tests the journal that a granted attempt gets.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::decide::resume::new_journal;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, JournalClaim, Stop};
use crate::steps::Coverage;

fn first(claim: JournalClaim, is_known: bool) -> Journal {
    *new_journal(&CONTEXT, &retry_with(claim), None, is_known, 0).unwrap()
}

fn granted_to(journal: Journal, claim: JournalClaim) -> Journal {
    changed(journal, |journal| journal.grant_to(&retry_with(claim)))
}

#[test]
fn new_journal_is_restored_only_for_an_unknown_key_soon_after_a_restore() {
    let until = |restored_until| JournalClaim { restored_until, ..journal_claim() };
    assert!(first(until(NOW.plus(MINUTE)), false).is_restored);
    assert!(!first(until(NOW.plus(MINUTE)), true).is_restored);
    assert!(!first(until(NOW), false).is_restored);
}

#[test]
fn attempts_are_tracked_only_for_a_required_journal_with_a_path_and_no_lost_past() {
    assert_eq!(first(from_gateway(PINNED), false).steps.coverage, Coverage::Earlier);
    for claim in [
        JournalClaim { is_required: false, ..from_gateway(PINNED) },
        JournalClaim { access: Access::Unchosen, ..from_gateway(PINNED) },
        JournalClaim { restored_until: Timestamp::MAX, ..from_gateway(PINNED) },
    ] {
        assert_eq!(first(claim, false).steps.coverage, Coverage::Partial);
    }
}

#[test]
fn new_journal_starts_after_a_request_that_ended_in_the_same_millisecond() {
    let claim = retry_with(journal_claim());
    let freed = Some(CONTEXT.watermark());
    assert_eq!(
        new_journal(&CONTEXT, &claim, freed, true, 0).unwrap().since,
        NOW.following().unwrap()
    );
    assert_eq!(first(journal_claim(), true).since, NOW);
}

#[test]
fn expiry_is_renewed_only_for_the_same_journal_and_if_that_never_began() {
    let claim = retry_with(JournalClaim { clock_lag: Some(MINUTE), ..journal_claim() });
    let added = |previous: Journal| {
        changed(unpinned(), |it| it.renew_if_unused(&previous, &CONTEXT, &claim)).added_retention
    };
    let expired = || blocked(unpinned(), "pruned");
    assert_eq!(added(expired()), MINUTE);
    assert_eq!(added(begun(expired())), Millis::ZERO);
    assert_eq!(added(Journal { key: [2; 16], ..expired() }), Millis::ZERO);
    assert_eq!(added(Journal { since: Timestamp::ZERO, ..expired() }), Millis::ZERO);
    assert_eq!(added(Journal { digest: [2; 32], ..expired() }), Millis::ZERO);
}

#[test]
fn attempt_that_may_meet_code_without_the_journal_is_the_last() {
    let stop = |journal, is_suspended| {
        granted_to(journal, JournalClaim { is_suspended, ..from_gateway(PINNED) }).stop
    };
    assert_eq!(stop(required(Access::Always), true), Some(Stop::Unmarked));
    assert_eq!(stop(required(Access::Always), false), None);
    assert_eq!(stop(required(Access::Ordinary), true), None);
    assert_eq!(stop(unpinned(), true), Some(Stop::Unjournaled));
    assert_eq!(stop(unpinned(), false), None);
}

#[test]
fn request_expects_a_marker_from_the_first_grant_that_knew_of_one() {
    let expects = |expects_marker, has_shown_marker| {
        let claim = JournalClaim { has_shown_marker, ..journal_claim() };
        granted_to(Journal { expects_marker, ..unpinned() }, claim).expects_marker
    };
    assert!(expects(false, true) && expects(true, false) && expects(true, true));
    assert!(!expects(false, false));
}

#[test]
fn next_attempt_remembers_a_marker_without_a_report_unless_its_sender_is_older() {
    let expects = |cause, claim| {
        let generation = resuming(OVER, unpinned()).caused_by(cause);
        generation.continued_journal(&CONTEXT, &retry_with(claim)).unwrap().expects_marker
    };
    assert!(expects(Cause::Incomplete, from_gateway(PINNED)));
    assert!(!expects(Cause::Reset, from_gateway(PINNED)));
    assert!(!expects(Cause::Incomplete, journal_claim()));
}

#[test]
fn generation_outlives_its_release_if_the_next_request_needs_any_part_of_it() {
    let bare = || resuming(QUEUED, unpinned());
    assert!(!bare().outlives_release());
    assert!(bare().handed_over(Handover::SameKey).outlives_release());
    assert!(bare().with_ended_journal().outlives_release());
    assert!(bare().with_journal(|journal| journal.is_restored = true).outlives_release());
    assert!(bare().with_journal(|journal| journal.awaits_retry = true).outlives_release());
}

#[test]
fn kept_journal_serves_a_retry_as_a_new_request_until_its_time_ends() {
    let generation = resuming(QUEUED, Journal { awaits_retry: true, ..unpinned() });
    let claim = changed(retry_with(journal_claim()), |it| it.terms.retention = Retention::For(DAY));
    let after =
        |span| generation.kept_journal(&Context { now: SINCE.plus(span), ..CONTEXT }, &claim);
    let kept = after(MINUTE).unwrap();
    assert_eq!((kept.is_continued, kept.retention), (false, Retention::For(DAY.plus(MINUTE))));
    assert_eq!(after(DAY), None);
}

#[test]
fn claim_outlives_its_holder_with_a_journal_or_a_reconciler() {
    assert!(retry_with(journal_claim()).outlives_holder());
    assert!(Claim { lookup_max_age: Some(DAY), ..retry() }.outlives_holder());
    assert!(!retry().outlives_holder());
}
