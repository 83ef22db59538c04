//! Tests what a record shows about its journal to the reconciler and to background attempts.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::decide::resume::resumes;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, JournalClaim};
use crate::next::Operation;

fn ended_by(cause: Cause, journal: Journal) -> Generation {
    resuming(QUEUED, journal).caused_by(cause)
}

#[test]
fn journal_may_be_open_if_it_is_required_known_or_marked_and_the_key_is_not_held() {
    assert!(ended_by(Cause::Reset, required(Access::Ordinary)).has_open_journal());
    assert!(ended_by(Cause::Reset, lost(unpinned())).has_open_journal());
    assert!(ended_by(Cause::Incomplete, unpinned()).has_open_journal());
    assert!(!ended_by(Cause::Reset, unpinned()).has_open_journal());
    assert!(!ended_by(Cause::Quarantined, required(Access::Ordinary)).has_open_journal());
}

#[test]
fn background_attempts_wait_while_a_declaration_is_false_and_end_without_a_pin() {
    let is_rechecked = |journal: Journal| {
        let generation = ended_by(Cause::Reset, journal);
        [None, Some(true), Some(false)].map(|has_journal| {
            let operation = Operation { has_journal, stores_requests: true, ..Default::default() };
            operation.hold_on(&generation).map(|hold| hold.is_rechecked)
        })
    };
    assert_eq!(is_rechecked(bound(Access::Known)), [None; 3]);
    assert_eq!(is_rechecked(bound(Access::Always)), [None, None, Some(true)]);
    assert_eq!(is_rechecked(unpinned()), [Some(false); 3]);
}

#[test]
fn claim_that_needs_a_pin_resumes_only_a_journal_that_has_one() {
    let claim = retry_with(JournalClaim { needs_pin: true, ..from_gateway(PINNED) });
    let is_resumed = |journal| resumes(&CONTEXT, &resuming(OVER, journal), &claim);
    assert!(is_resumed(bound(Access::Known)));
    assert!(!is_resumed(unpinned()));
}
