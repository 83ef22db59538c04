//! Tests how the response to an attempt with a required journal is read.

use crate::journal::Access::*;
use crate::journal::Progress::*;
use crate::journal::fixtures::*;
use crate::journal::*;

/// Reads the response to an attempt that no other has preceded.
fn first(access: Access, status: u16, marker: &str) -> Progress {
    required(access).expectation().read(status, Some(marker), None)
}

/// Reads the response to an attempt after one that may have run steps.
fn later(access: Access, status: u16, marker: &str) -> Progress {
    bound(access).expectation().read(status, Some(marker), None)
}

#[test]
fn marker_counts_only_if_it_repeats_the_pin() {
    assert_eq!(later(Known, 201, "complete; database=\"a-1\""), Marked(Marker::Complete));
    for marker in ["complete; database=\"b\"", "complete"] {
        assert_eq!(later(Known, 201, marker), Missed(Miss::UnmarkedSuccess(201)), "{marker}");
    }
}

#[test]
fn journal_is_absent_only_if_the_pinned_database_lacks_it() {
    assert_eq!(later(Existing, 503, "missing; database=\"a-1\""), Missed(Miss::Absent));
    assert_eq!(later(Existing, 503, "missing; database=\"b\""), Failed);
}

#[test]
fn not_begun_is_an_outcome_only_if_no_attempt_can_have_run() {
    for status in [200, 404] {
        assert_eq!(first(Ordinary, status, "not-begun"), Missed(Miss::Answered));
        assert_eq!(later(Known, status, "not-begun"), Missed(Miss::NotBegun(status)));
    }
    for status in [408, 500] {
        assert_eq!(first(Ordinary, status, "not-begun"), Missed(Miss::NotBegun(status)));
    }
}

#[test]
fn revived_journal_may_be_rejected_before_it_begins_but_may_not_succeed() {
    let expected = revived(required(Known)).expectation();
    assert_eq!(expected.read(404, Some("not-begun"), None), Missed(Miss::Answered));
    assert_eq!(expected.read(200, Some("not-begun"), None), Missed(Miss::NotBegun(200)));
}

#[test]
fn not_begun_from_a_wrapper_around_a_proxy_proves_nothing() {
    for status in [502, 504] {
        assert_eq!(first(Always, status, "not-begun"), Failed);
        assert_eq!(first(Ordinary, status, "not-begun"), Missed(Miss::NotBegun(status)));
    }
    assert_eq!(first(Always, 503, "not-begun"), Missed(Miss::NotBegun(503)));
}

#[test]
fn incomplete_without_the_pin_ran_nothing_only_if_it_says_so() {
    assert_eq!(first(Ordinary, 503, "incomplete; unstarted"), Missed(Miss::Unstarted));
    assert_eq!(first(Ordinary, 503, "incomplete"), Failed);
}

#[test]
fn library_that_asks_for_the_prefix_has_refused_the_attempt() {
    assert_eq!(first(Ordinary, 503, "refused; reason=\"prefix\""), Missed(Miss::Refused));
}

#[test]
fn wrong_database_must_name_a_valid_one() {
    for (flag, has_journal) in [("", false), ("; has-journal", true)] {
        let database = Database { has_journal, ..database("b") };
        assert_eq!(
            later(Known, 503, &format!("wrong-database; database=\"b\"{flag}")),
            Missed(Miss::WrongDatabase { database, is_conclusive: true })
        );
    }
    assert_eq!(later(Known, 503, "wrong-database; database=\"b c\""), Failed);
}

#[test]
fn unmarked_success_is_an_outcome_only_of_a_first_attempt_on_the_ordinary_path() {
    let doubted = Missed(Miss::UnmarkedSuccess(200));
    assert_eq!(first(Ordinary, 200, ""), Unjournaled);
    assert_eq!(first(Admitted, 200, ""), doubted);
    assert_eq!(later(Always, 200, ""), doubted);
    assert_eq!(first(Ordinary, 200, "incomplete"), doubted);
    assert_eq!(first(Ordinary, 200, "blocked"), doubted);
}

#[test]
fn unmarked_rejection_is_an_outcome_only_of_a_first_attempt_on_the_ordinary_path() {
    assert_eq!(first(Ordinary, 403, ""), Missed(Miss::Denied));
    assert_eq!(first(Admitted, 403, ""), Missed(Miss::UnmarkedRejection(403)));
    for status in [400, 429, 499] {
        let rejection = Miss::Rejection { status, is_retryable: false };
        assert_eq!(later(Always, status, ""), Missed(rejection));
    }
}

#[test]
fn unmarked_redirect_may_follow_effects_only_on_the_ordinary_path() {
    assert_eq!(later(Always, 302, ""), Missed(Miss::UnmarkedError(302)));
    assert_eq!(later(Known, 302, ""), Missed(Miss::UnmarkedRejection(302)));
}

#[test]
fn unmarked_500_is_counted_and_other_temporary_errors_are_not() {
    for access in [Always, Known] {
        assert_eq!(later(access, 500, ""), Missed(Miss::UnmarkedError(500)));
        assert_eq!(later(access, 408, ""), Failed);
        assert_eq!(later(access, 503, ""), Failed);
    }
    assert_eq!(later(Known, 429, ""), Failed);
}

#[test]
fn claim_that_cannot_use_the_prefix_declares_nothing_to_older_members() {
    let after = |claim: JournalClaim| {
        let claim = changed(claim, JournalClaim::forbid_prefix);
        (claim.database().is_some(), claim.is_unprefixable)
    };
    assert_eq!(after(from_gateway(PINNED)), (true, true));
    let beside_older = JournalClaim { access: Unchosen, ..from_gateway(PINNED) };
    assert_eq!(after(beside_older), (false, false));
}
