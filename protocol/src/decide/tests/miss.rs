//! Tests the end of an attempt whose response did not come from its journal.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::journal::Access::{Always, Existing, Known, Ordinary, Unchosen};
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, Miss, Stop};
use crate::stored::Obstacle;

fn missed(miss: Miss) -> Command {
    Command::Miss { name: name(), grant: GRANT, miss, steps: None }
}

fn after(journal: Journal, miss: Miss) -> Journal {
    *stored(&resuming(LEASED, journal), &missed(miss)).journal.unwrap()
}

fn rejection(status: u16) -> Miss {
    Miss::Rejection { status, is_retryable: false }
}

/// Whether the miss keeps gateways from resending the stored request.
fn is_refused(journal: Journal, miss: Miss) -> bool {
    let ended = stored(&scheduled(resuming(LEASED, journal)), &missed(miss));
    ended.stored.unwrap().obstacle == Some(Obstacle::Refused)
}

#[test]
fn miss_ends_its_grant_so_that_a_second_copy_counts_nothing() {
    let command = missed(Miss::UnmarkedError(500));
    let ended = stored(&resuming(LEASED, unpinned()), &command);
    assert!(is_stale(&decided(&ended, &command)));
    assert_eq!(ended.journal.unwrap().unmarked_errors, 1);
}

#[test]
fn miss_opens_a_leased_request_and_leaves_a_queued_one_in_the_queue() {
    let state = |before| stored(&resuming(before, unpinned()), &missed(Miss::Unstarted)).state;
    assert!(matches!(state(LEASED), State::Over { .. }));
    assert_eq!(state(QUEUED), QUEUED);
}

#[test]
fn miss_without_a_journal_is_an_unknown_outcome() {
    let ended = stored(&plain(LEASED), &missed(Miss::NotBegun(503)));
    assert_eq!(ended.cause(), Cause::UpstreamStatus(503));
    assert_eq!(ended.state, State::Indeterminate { since: NOW });
}

#[test]
fn early_answer_frees_the_key_only_if_no_attempt_may_have_begun() {
    let answered = |journal| {
        decided(&Generation { tainted: true, ..resuming(LEASED, journal) }, &missed(Miss::Answered))
    };
    assert!(leaves_tombstone(&answered(required(Ordinary))));
    assert_eq!(written(answered(bound(Known))).release, None);
}

#[test]
fn unmarked_rejection_frees_the_key_and_keeps_the_journal_for_its_retry() {
    let freed = stored(&resuming(LEASED, required(Ordinary)), &missed(Miss::Denied));
    assert!(freed.release.is_some());
    assert!(freed.journal.unwrap().awaits_retry);
}

#[test]
fn status_403_parks_a_stored_request_whichever_attempt_gets_it() {
    assert!(is_refused(bound(Existing), Miss::UnmarkedRejection(403)));
    assert!(is_refused(bound(Always), rejection(403)));
    assert!(!is_refused(bound(Existing), Miss::UnmarkedRejection(404)));
}

#[test]
fn other_lasting_rejection_parks_only_a_request_that_cannot_have_begun() {
    assert!(is_refused(required(Ordinary), rejection(401)));
    assert!(!is_refused(required(Ordinary), rejection(429)));
    assert!(!is_refused(bound(Always), rejection(401)));
}

#[test]
fn request_that_has_passed_the_check_before_is_not_parked() {
    for journal in [bound(Known), bound(Unchosen), begun(bound(Always))] {
        assert!(!is_refused(journal.clone(), rejection(403)), "{journal:?}");
    }
}

#[test]
fn only_a_miss_that_ran_nothing_leaves_the_pin_unused() {
    assert!(after(required(Ordinary), Miss::Refused).has_run_nothing());
    assert!(!after(required(Ordinary), Miss::UnmarkedError(500)).has_run_nothing());
}

#[test]
fn wrong_database_stops_a_bound_request_once_no_replica_is_left() {
    let stop = |journal, is_conclusive| {
        after(journal, Miss::WrongDatabase { database: database("b"), is_conclusive }).stop
    };
    assert_eq!(stop(bound(Known), true), Some(Stop::WrongDatabase));
    assert_eq!(stop(bound(Known), false), None);
    assert_eq!(stop(required(Ordinary), true), None);
}

#[test]
fn third_unmarked_error_stops_only_a_required_journal() {
    let stop = |journal: Journal, unmarked_errors| {
        after(Journal { unmarked_errors, ..journal }, Miss::UnmarkedError(500)).stop
    };
    assert_eq!(stop(bound(Known), 1), None);
    assert_eq!(stop(bound(Known), 2), Some(Stop::Unmarked));
    assert_eq!(stop(unpinned(), 2), None);
}

#[test]
fn error_before_begin_delays_the_resend_and_is_not_counted() {
    let journal = after(begun(unpinned()), Miss::EarlyError);
    assert_eq!((journal.unmarked_errors, journal.unmarked_at), (0, Some(NOW)));
}

#[test]
fn success_that_may_hide_an_open_journal_waits_for_an_operator() {
    assert_eq!(after(bound(Known), Miss::UnmarkedSuccess(200)).stop, Some(Stop::Unmarked));
    assert_eq!(after(bound(Known), Miss::NotBegun(200)).stop, Some(Stop::NotBegun));
    assert_eq!(after(bound(Known), Miss::NotBegun(404)).stop, None);
    assert!(after(lost(bound(Known)), Miss::LostRejection(200)).has_lost_rejection());
}

#[test]
fn miss_tells_the_next_attempt_its_path() {
    let retryable = Miss::Rejection { status: 429, is_retryable: true };
    assert_eq!(after(required(Ordinary), retryable).access(), Access::Unused);
    assert_eq!(after(required(Ordinary), rejection(429)).access(), Ordinary);
    assert_eq!(after(required(Ordinary), Miss::NeedsPrefix).access(), Access::Admitted);
    assert_eq!(after(bound(Existing), Miss::Absent).stop, Some(Stop::Absent));
}
