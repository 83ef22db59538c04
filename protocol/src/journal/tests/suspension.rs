//! Tests which requests go on while their operation is suspended.

use crate::journal::fixtures::*;
use crate::journal::*;

#[test]
fn suspended_operation_resumes_only_what_old_code_cannot_repeat() {
    assert!(bound(Access::Known).may_resume_while_suspended());
    assert!(unused(Access::Always).may_resume_while_suspended());
    assert!(!bound(Access::Always).may_resume_while_suspended());
    assert!(!unpinned().may_resume_while_suspended());
}

#[test]
fn suspended_operation_gets_resends_only_under_the_prefix() {
    assert!(required(Access::Ordinary).allows_resend(Some(false)));
    assert!(!always().allows_resend(Some(false)));
    assert!(always().allows_resend(None));
}

#[test]
fn journal_without_a_pin_gets_no_resend() {
    assert!(!unpinned().allows_resend(Some(true)));
}

#[test]
fn third_unmarked_error_ends_the_resends() {
    let allows = |unmarked_errors| Journal { unmarked_errors, ..always() }.allows_resend(None);
    assert_eq!([2, 3, 4].map(allows), [true, false, false]);
}
