//! Tests what a record shows about its journal to the reconciler and to background attempts.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::internal::journal::JournalEvidence::{self, Awaited, Lacking, Shown};
use crate::internal::journal::fixtures::*;
use crate::internal::journal::{Access, Journal};

fn ended_by(cause: Cause, journal: Journal) -> Generation {
    resuming(QUEUED, journal).caused_by(cause)
}

/// The evidence if the operation's latest response shows nothing, a journal, or none.
fn evidence(generation: &Generation) -> [JournalEvidence; 3] {
    [None, Some(true), Some(false)].map(|has_journal| generation.journal_evidence(has_journal, NOW))
}

#[test]
fn journal_may_be_open_if_it_is_required_known_or_marked_and_the_key_is_not_held() {
    assert!(ended_by(Cause::Reset, required(Access::Ordinary)).has_open_journal());
    assert!(ended_by(Cause::Reset, lost(inferred())).has_open_journal());
    assert!(ended_by(Cause::Incomplete, inferred()).has_open_journal());
    assert!(!ended_by(Cause::Reset, inferred()).has_open_journal());
    assert!(!ended_by(Cause::Quarantined, required(Access::Ordinary)).has_open_journal());
}

#[test]
fn required_journal_waits_only_while_its_declaration_is_false() {
    assert_eq!(evidence(&ended_by(Cause::Reset, bound(Access::Known))), [Shown; 3]);
    assert_eq!(evidence(&ended_by(Cause::Reset, bound(Access::Always))), [Shown, Shown, Awaited]);
}

#[test]
fn requests_own_marker_counts_unless_the_operation_has_since_shown_none() {
    for cause in [Cause::Incomplete, Cause::Blocked] {
        assert_eq!(evidence(&ended_by(cause, inferred())), [Shown, Shown, Awaited]);
    }
}

#[test]
fn attempt_without_a_response_waits_for_the_operations_marker() {
    for cause in [Cause::Reset, Cause::LeaseExpired, Cause::Timeout] {
        assert_eq!(evidence(&ended_by(cause, inferred())), [Awaited, Shown, Lacking]);
    }
}

#[test]
fn unmarked_response_needs_the_operations_marker_or_an_operator() {
    let mut generation = scheduled(ended_by(Cause::UpstreamStatus(503), inferred()));
    assert_eq!(evidence(&generation), [Lacking, Shown, Lacking]);
    generation.wake_stored(NOW);
    assert_eq!(evidence(&generation), [Shown, Shown, Lacking]);
}

#[test]
fn unmarked_error_waits_for_a_later_marker_and_the_third_is_final() {
    let after = |unmarked_errors, marked_at| {
        let journal = Journal { unmarked_errors, unmarked_at: Some(NOW), ..inferred() };
        ended_by(Cause::UpstreamStatus(500), journal).journal_evidence(Some(true), marked_at)
    };
    assert_eq!(after(2, NOW), Awaited);
    assert_eq!(after(2, NOW.plus(MINUTE)), Shown);
    assert_eq!(after(3, NOW.plus(MINUTE)), Lacking);
}
