//! Tests what responses show about a handler whose journal is not required.

use crate::cause::Cause;
use crate::internal::journal::Progress::*;
use crate::internal::journal::fixtures::*;
use crate::internal::journal::*;

fn read(journal: &Journal, status: u16, marker: Option<&str>) -> Progress {
    journal.expectation().read(status, marker, None)
}

fn expecting_marker() -> Journal {
    Journal { expects_marker: true, ..inferred() }
}

#[test]
fn unmarked_success_is_doubted_only_after_an_attempt_of_a_handler_with_a_journal() {
    let doubted = Missed(Miss::UnmarkedSuccess(200));
    assert_eq!(read(&continued(expecting_marker()), 200, None), doubted);
    assert_eq!(read(&expecting_marker(), 200, None), Unjournaled);
    assert_eq!(read(&continued(inferred()), 200, None), Unjournaled);
}

#[test]
fn unmarked_rejection_is_no_outcome_after_another_attempt_or_a_restore() {
    assert_eq!(read(&inferred(), 404, None), Rejected);
    assert_eq!(read(&continued(inferred()), 404, None), Inconclusive);
    assert_eq!(read(&restored(inferred()), 404, None), Inconclusive);
}

#[test]
fn unmarked_500_or_redirect_may_come_from_code_without_a_journal() {
    for status in [302, 500] {
        assert_eq!(read(&continued(inferred()), status, None), Missed(Miss::UnmarkedError(status)));
    }
    assert_eq!(read(&continued(inferred()), 503, None), Failed);
}

#[test]
fn error_before_begin_is_told_apart_only_once_the_journal_has_begun() {
    let unmarked = Missed(Miss::UnmarkedError(500));
    assert_eq!(read(&begun(inferred()), 500, Some("not-begun")), Missed(Miss::EarlyError));
    assert_eq!(read(&inferred(), 500, Some("not-begun")), unmarked);
    assert_eq!(read(&begun(inferred()), 500, None), unmarked);
}

#[test]
fn only_a_marker_or_an_unmarked_success_shows_whether_there_is_a_journal() {
    assert_eq!(Marked(Marker::Incomplete).shows_journal(), Some(true));
    assert_eq!(Unjournaled.shows_journal(), Some(false));
    assert_eq!(Missed(Miss::UnmarkedSuccess(200)).shows_journal(), Some(false));
    assert_eq!(Failed.shows_journal(), None);
}

#[test]
fn journal_is_known_to_be_kept_after_a_marker_a_loss_or_a_report() {
    assert!(expecting_marker().is_known_to_be_kept());
    assert!(lost(inferred()).is_known_to_be_kept());
    assert!(reported(inferred(), because("busy")).is_known_to_be_kept());
    assert!(!inferred().is_known_to_be_kept());
}

#[test]
fn suspended_operation_resumes_only_what_old_code_cannot_repeat() {
    assert!(bound(Access::Known).may_resume_while_suspended());
    assert!(unused(Access::Always).may_resume_while_suspended());
    assert!(!bound(Access::Always).may_resume_while_suspended());
    assert!(!inferred().may_resume_while_suspended());
}

#[test]
fn before_any_marker_only_the_first_crash_allows_a_resend() {
    assert!(inferred().allows_resend(None, None, 0));
    assert!(inferred().allows_resend(None, Some(Cause::Reset), 1));
    assert!(!inferred().allows_resend(None, Some(Cause::Reset), 2));
    assert!(!inferred().allows_resend(None, Some(Cause::Timeout), 1));
    assert!(required(Access::Always).allows_resend(None, Some(Cause::Timeout), 0));
}

#[test]
fn operation_without_a_journal_gets_resends_only_under_the_prefix() {
    assert!(required(Access::Ordinary).allows_resend(Some(false), None, 0));
    assert!(!required(Access::Always).allows_resend(Some(false), None, 0));
    assert!(!inferred().allows_resend(Some(false), None, 0));
}

#[test]
fn third_unmarked_error_ends_the_resends() {
    let allows = |unmarked_errors| {
        Journal { unmarked_errors, ..inferred() }.allows_resend(Some(true), None, 0)
    };
    assert_eq!([2, 3, 4].map(allows), [true, false, false]);
}
