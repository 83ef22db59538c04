//! Tests what follows from a response, whether or not its journal is required.

use crate::journal::Progress::*;
use crate::journal::fixtures::*;
use crate::journal::*;
use crate::steps::Report;

const COMPLETE: Progress = Marked(Marker::Complete);

/// Whether a `complete` with this status and report is doubted after the loss of these calls.
fn is_doubted(calls: &[&str], lists_all_lost: bool, status: u16, report: Option<Report>) -> bool {
    let lost_calls = calls.iter().map(|name| (*name).to_owned()).collect();
    let expected =
        Expectation { doubts_rejection: true, lost_calls, lists_all_lost, ..Default::default() };
    let progress = expected.read(status, Some("complete"), report.as_ref());
    assert!([COMPLETE, Missed(Miss::LostRejection(status))].contains(&progress), "{progress:?}");
    progress != COMPLETE
}

#[test]
fn required_journal_may_have_begun_if_its_pin_was_used_or_a_restore_is_unchecked() {
    assert!(bound(Access::Known).may_have_begun());
    assert!(!continued(required(Access::Ordinary)).may_have_begun());
    let of_backup = restored(required(Access::Lookup));
    assert!(of_backup.may_have_begun());
    assert!(!changed(of_backup, Journal::begin_again).may_have_begun());
}

#[test]
fn reported_reason_counts_only_while_the_request_is_blocked() {
    let reasons = |journal: Journal| (journal.is_behind(), journal.has_lost_rejection());
    assert_eq!(reasons(blocked(unpinned(), "behind")), (true, false));
    assert_eq!(reasons(blocked(unpinned(), "lost")), (false, true));
    assert_eq!(reasons(reported(unpinned(), because("behind"))), (false, false));
}

#[test]
fn required_journal_needs_complete_once_it_may_have_begun_or_is_revived() {
    assert!(bound(Access::Known).expectation().needs_complete);
    assert!(revived(required(Access::Known)).expectation().needs_complete);
    assert!(!required(Access::Ordinary).expectation().needs_complete);
}

#[test]
fn rejection_is_doubted_after_a_loss_until_an_operator_allows_it() {
    assert!(lost(unpinned()).expectation().doubts_rejection);
    assert!(!unpinned().expectation().doubts_rejection);
    assert!(!Journal { allows_rejection: true, ..lost(unpinned()) }.expectation().doubts_rejection);
    assert_eq!(unpinned().expectation().read(409, Some("complete"), None), COMPLETE);
}

#[test]
fn lost_calls_are_the_started_steps_outside_the_database() {
    let steps = [
        call("reserve", "finished"),
        call("charge", "open"),
        call("mail", "pending"),
        transaction("order", "finished"),
    ];
    let journal = changed(reported(unpinned(), listing(&steps)), Journal::lose_steps);
    assert_eq!(journal.expectation().lost_calls, ["reserve", "charge"]);
}

#[test]
fn lost_journal_without_a_report_may_succeed_but_not_reject_or_start_over() {
    assert!(!is_doubted(&[], false, 201, None));
    assert!(is_doubted(&[], false, 409, None));
    let expected = lost(unpinned()).expectation();
    let starts_over = expected.read(201, Some("complete; start-over"), None);
    assert_eq!(starts_over, Missed(Miss::LostRejection(201)));
}

#[test]
fn success_that_has_not_reached_a_lost_call_is_doubted() {
    let after = |step| is_doubted(&["charge"], true, 201, Some(listing(&[step])));
    assert!(!after(call("charge", "finished")));
    assert!(after(call("charge", "pending")));
    assert!(after(call("mail", "finished")));
}

#[test]
fn rejection_that_has_reached_the_lost_calls_counts_only_if_all_are_known() {
    let report = || Some(listing(&[call("charge", "finished")]));
    assert!(!is_doubted(&["charge"], true, 409, report()));
    assert!(is_doubted(&["charge"], false, 409, report()));
}

#[test]
fn page_or_redirect_without_any_call_may_be_a_rejection() {
    let after = |status, step| is_doubted(&[], false, status, Some(listing(&[step])));
    for status in [200, 303] {
        assert!(after(status, transaction("order", "finished")));
        assert!(!after(status, call("charge", "finished")));
    }
    assert!(!after(201, transaction("order", "finished")));
}

#[test]
fn behind_means_absent_only_in_answer_to_a_stand_in() {
    let read = |access, reason: &str| {
        let expected = Expectation { access, ..Expectation::default() };
        expected.read(503, Some("blocked"), Some(&because(reason)))
    };
    assert_eq!(read(Access::Existing, "behind"), Missed(Miss::Absent));
    assert_eq!(read(Access::Known, "behind"), Marked(Marker::Blocked(None)));
    assert_eq!(read(Access::Existing, "pruned"), Marked(Marker::Blocked(None)));
}

#[test]
fn only_a_complete_journal_starts_over() {
    let read = |marker| Expectation::default().read(409, Some(marker), None);
    assert_eq!(read("complete; start-over"), StartsOver);
    assert_eq!(read("complete"), COMPLETE);
    assert_eq!(read("incomplete; start-over"), Marked(Marker::Incomplete));
}

#[test]
fn temporary_error_of_a_complete_journal_is_sent_again() {
    let of = |status| Progress::marked(status, Marker::Complete);
    for status in [408, 425, 429, 500] {
        assert_eq!(of(status), Marked(Marker::Incomplete), "{status}");
    }
    assert_eq!(of(409), COMPLETE);
}

#[test]
fn attempt_without_a_pin_has_an_outcome_only_with_its_marker() {
    let read = |status, marker| unpinned().expectation().read(status, marker, None);
    assert_eq!(read(201, Some("complete")), COMPLETE);
    for status in [201, 403, 500] {
        assert_eq!(read(status, None), Failed, "{status}");
    }
}

#[test]
fn response_is_an_outcome_if_its_journal_is_complete_or_was_never_needed() {
    for progress in [COMPLETE, RejectedAfterEffects, StartsOver, Unjournaled] {
        assert!(progress.is_outcome(), "{progress:?}");
    }
    assert!(Missed(Miss::Answered).is_outcome() && Missed(Miss::Denied).is_outcome());
    for progress in [Marked(Marker::Incomplete), Failed, Missed(Miss::Refused)] {
        assert!(!progress.is_outcome(), "{progress:?}");
    }
}

#[test]
fn marker_or_an_attempt_that_ran_nothing_rules_out_a_crash() {
    assert!(Marked(Marker::Incomplete).rules_out_crash());
    assert!(Missed(Miss::Unstarted).rules_out_crash());
    assert!(!Missed(Miss::UnmarkedError(500)).rules_out_crash());
    assert!(!Failed.rules_out_crash());
}

#[test]
fn only_a_temporary_failure_or_a_correction_invites_a_resend() {
    let rejection = |status| Miss::Rejection { status, is_retryable: false };
    for miss in [Miss::NotBegun(503), rejection(429), Miss::Unstarted, Miss::Absent] {
        assert!(Missed(miss.clone()).invites_resend(), "{miss:?}");
    }
    for miss in [Miss::NotBegun(404), rejection(403), Miss::UnmarkedError(302), Miss::Refused] {
        assert!(!Missed(miss.clone()).invites_resend(), "{miss:?}");
    }
    assert!(Failed.invites_resend() && Marked(Marker::Incomplete).invites_resend());
    assert!(!COMPLETE.invites_resend());
}
