//! Tests which claim may resume a request, and when.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::decide::resume::resumes;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, JournalClaim, Stop};

fn is_resumed(journal: Journal, claim: JournalClaim) -> bool {
    resumes(&CONTEXT, &resuming(QUEUED, journal), &retry_with(claim))
}

fn ended_by(cause: Cause, crashes: u32) -> Generation {
    resuming(OVER, Journal { crashes, ..unpinned() }).caused_by(cause)
}

#[test]
fn request_is_resumed_with_a_journal_unless_it_is_stopped_or_paused() {
    assert!(is_resumed(unpinned(), journal_claim()));
    assert!(!is_resumed(stopped(unpinned(), Stop::Unmarked), journal_claim()));
    assert!(!is_resumed(paused(unpinned()), journal_claim()));
    assert!(!resumes(&CONTEXT, &plain(QUEUED), &retry_with(journal_claim())));
    assert!(!resumes(&CONTEXT, &resuming(QUEUED, unpinned()), &retry()));
}

#[test]
fn worker_with_the_right_database_lifts_only_the_stop_for_a_wrong_one() {
    let misplaced = || stopped(bound(Access::Known), Stop::WrongDatabase);
    assert!(is_resumed(misplaced(), from_worker(PINNED)));
    assert!(!is_resumed(misplaced(), from_worker("b")));
    assert!(!is_resumed(paused(misplaced()), from_worker(PINNED)));
    assert!(!is_resumed(stopped(bound(Access::Known), Stop::Unmarked), from_worker(PINNED)));
}

#[test]
fn only_its_clients_retry_starts_a_request_that_has_expired_unused() {
    let expired = || blocked(unpinned(), "pruned");
    let claim = || JournalClaim { clock_lag: Some(Millis::ZERO), ..journal_claim() };
    assert!(is_resumed(expired(), claim()));
    assert!(!is_resumed(expired(), journal_claim()));
    assert!(!is_resumed(expired(), JournalClaim { resends: Some(FENCE), ..claim() }));
    assert!(!is_resumed(begun(expired()), claim()));
    assert!(!is_resumed(paused(expired()), claim()));
}

#[test]
fn suspended_claim_resumes_only_what_old_code_cannot_repeat() {
    let suspended = || JournalClaim { is_suspended: true, ..journal_claim() };
    assert!(is_resumed(bound(Access::Known), suspended()));
    assert!(!is_resumed(unpinned(), suspended()));
}

#[test]
fn resend_succeeds_only_the_grant_that_it_names() {
    let resending = |fence| JournalClaim { resends: Some(fence), ..journal_claim() };
    assert!(is_resumed(unpinned(), resending(FENCE)));
    assert!(!is_resumed(unpinned(), resending(LATER)));
}

#[test]
fn background_attempt_needs_a_request_that_is_still_scheduled() {
    let claim = retry_with(JournalClaim { is_background: true, ..journal_claim() });
    let generation = resuming(QUEUED, unpinned());
    assert!(!resumes(&CONTEXT, &generation, &claim));
    assert!(resumes(&CONTEXT, &scheduled(generation), &claim));
}

#[test]
fn backups_request_is_resumed_in_quarantine_only_by_a_journal_that_spans_the_restore() {
    let may_resume = |context: Context, fence, spans_restore| {
        let claim = retry_with(JournalClaim { spans_restore, ..journal_claim() });
        resumes(&context, &Generation { fence, ..resuming(QUEUED, unpinned()) }, &claim)
    };
    assert!(may_resume(QUARANTINED, FENCE, true));
    assert!(!may_resume(QUARANTINED, FENCE, false));
    assert!(may_resume(QUARANTINED, Fence::new(1, 50), false));
    assert!(may_resume(Context { quarantine: None, ..QUARANTINED }, FENCE, false));
}

#[test]
fn required_journal_refuses_a_sender_that_names_no_database() {
    let generation = resuming(QUEUED, required(Access::Ordinary));
    assert!(generation.refuses_sender(&retry()));
    assert!(generation.refuses_sender(&retry_with(journal_claim())));
    assert!(!generation.refuses_sender(&retry_with(from_gateway(PINNED))));
    assert!(!resuming(QUEUED, unpinned()).refuses_sender(&retry()));
}

#[test]
fn sender_that_cannot_use_the_prefix_is_refused_only_where_that_is_needed() {
    let claim = retry_with(JournalClaim { is_unprefixable: true, ..from_gateway(PINNED) });
    assert!(resuming(QUEUED, required(Access::Ordinary)).refuses_sender(&claim));
    assert!(!resuming(QUEUED, required(Access::Always)).refuses_sender(&claim));
}

#[test]
fn pause_begins_with_the_second_crash_and_doubles_twice() {
    let pause = |earlier| ended_by(Cause::Reset, earlier).paused_until(Timestamp::ZERO);
    let until = |seconds: u64| Some(Timestamp::from_millis(seconds * 1000));
    assert_eq!([0, 1, 2, 3, 4].map(pause), [None, until(5), until(10), until(20), until(20)]);
}

#[test]
fn request_is_paused_only_right_after_a_crash_and_while_it_can_be_resumed() {
    let (crashed, end) = (ended_by(Cause::Reset, 1), Timestamp::from_millis(5000));
    assert_eq!(crashed.paused_until(Timestamp::from_millis(4999)), Some(end));
    assert_eq!(crashed.paused_until(end), None);
    assert_eq!(ended_by(Cause::Timeout, 2).paused_until(Timestamp::ZERO), None);
    let stopped = crashed.with_journal(|journal| journal.stop = Some(Stop::Unmarked));
    assert_eq!(stopped.paused_until(Timestamp::ZERO), None);
}

#[test]
fn only_the_scheduled_attempt_after_the_named_grant_is_postponed() {
    let retry_at = Some(NOW.plus(MINUTE));
    let postpone = |fence| Command::Postpone { name: name(), fence, obstacle: None, retry_at };
    let idle = resuming(OVER, unpinned());
    let nothing = Decision::keep(Outcome::Nothing);
    assert_eq!(decided(&idle, &postpone(FENCE)), nothing);
    let idle = scheduled(idle);
    assert_eq!(stored(&idle, &postpone(FENCE)).stored.unwrap().retry_at, retry_at);
    assert_eq!(decided(&idle, &postpone(LATER)), nothing);
    assert_eq!(decided(&Generation { state: LEASED, ..idle }, &postpone(FENCE)), nothing);
}
