//! Tests the commands of operators and of the upstream service.

use super::fixtures::*;
use super::*;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, Marker};
use crate::record::REVISIONS_MAX;

const RELEASE: Verdict = Verdict::Released(ReleaseEvidence::Operator);
const END_JOURNAL: Handover = Handover::EndJournal { new_key: false };
const RESOLVED: Outcome = Outcome::Resolved { fence: NEXT };

fn paid() -> Verdict {
    Verdict::Completed(stored_response(201, whole("paid")))
}

fn resolve(verdict: Verdict, handover: Handover, force: bool) -> Command {
    let by = "ann".to_owned();
    let reason = "checked".to_owned();
    Command::Resolve { name: name(), fence: FENCE, verdict, by, reason, force, handover }
}

fn revise(generation: Option<Fence>, operation: Option<&str>, status: u16) -> Command {
    let (operation, response) =
        (operation.map(str::to_owned), stored_response(status, whole("body")));
    Command::Revise { name: name(), generation, operation, response }
}

fn erase(generation: Fence) -> Command {
    Command::Erase { name: name(), generation }
}

/// A free key whose request was rejected after its steps had effects.
fn rejected_after_effects() -> Generation {
    let report = Command::Report {
        name: name(),
        grant: GRANT,
        marker: Marker::Complete,
        keeps_journal: true,
        steps: None,
        starts_over: false,
    };
    stored(&resuming(LEASED, unpinned()), &report)
}

#[test]
fn lookups_answer_is_kept_only_for_the_indeterminate_fence_that_was_looked_up() {
    let note = |fence| Command::NoteAnswer { name: name(), fence, answer: b"pending".to_vec() };
    assert_eq!(stored(&plain(QUEUED), &note(FENCE)).lookup_answer(), b"pending");
    assert_eq!(decided(&plain(QUEUED), &note(LATER)), Decision::keep(Outcome::Nothing));
    assert_eq!(decided(&plain(completed(201)), &note(FENCE)), Decision::keep(Outcome::Nothing));
}

#[test]
fn verdict_needs_a_request_that_is_queued_or_waits_to_be_resumed() {
    let command = resolve(paid(), Handover::None, true);
    for generation in [plain(QUEUED), resuming(OVER, unpinned())] {
        assert_eq!(decided(&generation, &command).outcome, RESOLVED);
    }
    for generation in
        [resuming(LEASED, unpinned()), deduplicated(OVER, true), plain(completed(201))]
    {
        assert_eq!(decided(&generation, &command), Decision::keep(Outcome::Conflict));
    }
    assert!(is_stale(&decided(&Generation { fence: LATER, ..plain(QUEUED) }, &command)));
}

#[test]
fn only_an_unforced_release_waits_for_the_drain_period() {
    let generation = plain(QUEUED).with_trail(|_| {});
    let at = |now, verdict, force| {
        let command = resolve(verdict, Handover::None, force);
        decided_in(&Context { now, ..CONTEXT }, &generation, &command)
    };
    let is_forced = |decision| written(decision).history[0].forced;
    assert_eq!(at(DRAINING, RELEASE, false), Decision::keep(Outcome::Conflict));
    assert!(is_forced(at(DRAINING, RELEASE, true)));
    assert!(!is_forced(at(DRAINED, RELEASE, false)));
    assert!(!is_forced(at(DRAINED, RELEASE, true)));
    assert!(!is_forced(at(DRAINING, paid(), false)));
}

#[test]
fn free_key_takes_only_a_release_that_ends_its_rejected_journal() {
    let rejected = rejected_after_effects();
    let ending = resolve(RELEASE, END_JOURNAL, false);
    let at_once = decided_in(&Context { now: DRAINING, ..CONTEXT }, &rejected, &ending);
    assert!(leaves_tombstone(&at_once));
    assert_eq!(at_once.outcome, RESOLVED);

    let (conflict, keeping) =
        (Decision::keep(Outcome::Conflict), resolve(RELEASE, Handover::SameKey, false));
    assert_eq!(decided(&rejected, &keeping), conflict);
    assert_eq!(decided(&rejected, &resolve(paid(), END_JOURNAL, false)), conflict);
    let without_rejection = stored(&resuming(QUEUED, unpinned()), &keeping);
    assert_eq!(decided(&without_rejection, &ending), conflict);
}

#[test]
fn released_request_stays_queued_only_if_asked_and_it_may_have_steps() {
    let stays = |journal, handover| {
        stored(&resuming(QUEUED, journal), &resolve(RELEASE, handover, false)).release.is_none()
    };
    assert!(stays(bound(Access::Known), Handover::Queued));
    assert!(!stays(bound(Access::Known), Handover::SameKey));
    assert!(!stays(unused(Access::Ordinary), Handover::Queued));
}

#[test]
fn release_leaves_a_bare_tombstone_only_without_a_trail_and_any_journal() {
    let command = resolve(RELEASE, Handover::None, false);
    assert!(leaves_tombstone(&decided(&plain(QUEUED), &command)));
    for generation in [
        plain(QUEUED).with_trail(|_| {}),
        resuming(QUEUED, unpinned()),
        Generation { journal: None, ..resuming(QUEUED, unpinned()).with_ended_journal() },
    ] {
        assert!(stored(&generation, &command).release.is_some());
    }
}

#[test]
fn journal_is_ended_only_if_the_operator_asks() {
    let ended = |handover| {
        stored(&resuming(QUEUED, unpinned()), &resolve(paid(), handover, false)).ended_journals()
    };
    assert_eq!([END_JOURNAL, Handover::SameKey].map(ended), [1, 0]);
}

#[test]
fn correction_replaces_only_the_outcome_that_the_operator_saw() {
    let correct = |fence| Command::Correct {
        name: name(),
        fence,
        response: stored_response(402, whole("declined")),
        by: "ann".to_owned(),
        reason: "checked".to_owned(),
    };
    let corrected = stored(&plain(completed(201)), &correct(FENCE));
    assert_eq!(corrected.fence, NEXT);
    assert!(matches!(corrected.state, State::Done { by_operator: true, .. }));
    assert!(is_stale(&decided(&plain(completed(201)), &correct(LATER))));
    assert_eq!(decided(&plain(QUEUED), &correct(FENCE)), Decision::keep(Outcome::Conflict));
}

#[test]
fn forgotten_outcome_stays_restored_only_if_it_rejected_a_first_attempt() {
    let forget = |fence| Command::Forget { name: name(), fence };
    let stays_restored = |status, journal: Journal| {
        stored(&resuming(completed(status), journal), &forget(FENCE)).has_restored_journal()
    };
    assert!(stays_restored(300, restored(unpinned())));
    assert!(!stays_restored(299, restored(unpinned())));
    assert!(!stays_restored(403, continued(restored(unpinned()))));
    assert!(!stays_restored(403, unpinned()));
    assert!(is_stale(&decided(&plain(completed(201)), &forget(LATER))));
}

#[test]
fn revision_needs_its_own_generation_and_operation() {
    let outcome = |command: Command| decided(&plain(completed(201)), &command).outcome;
    assert_eq!(outcome(revise(None, None, 200)), Outcome::Revised { revision: 1 });
    assert_eq!(outcome(revise(Some(FENCE), None, 200)), Outcome::Revised { revision: 1 });
    assert_eq!(outcome(revise(Some(LATER), None, 200)), Outcome::Conflict);
    assert_eq!(outcome(revise(None, Some("other"), 200)), Outcome::OtherOperation);
}

#[test]
fn full_record_confirms_its_latest_revision_and_takes_no_other() {
    let full = done(vec![stored_response(201, whole("body")); REVISIONS_MAX]);
    let latest = Outcome::Revised { revision: 15 };
    assert_eq!(decided(&full, &revise(None, None, 201)), Decision::keep(latest));
    assert_eq!(decided(&full, &revise(None, None, 200)), Decision::keep(Outcome::Conflict));
}

#[test]
fn erasing_an_unfinished_generation_deletes_only_its_own_stored_request() {
    let without = resuming(QUEUED, unpinned());
    let conflict = Decision::keep(Outcome::Conflict);
    let with = scheduled(without.clone());
    assert!(!stored(&with, &erase(FENCE)).stored.unwrap().is_kept());
    assert_eq!(decided(&with, &erase(LATER)), conflict);
    assert_eq!(decided(&without, &erase(FENCE)), conflict);
}

#[test]
fn erasing_a_released_generation_keeps_only_what_its_retry_inherits() {
    let erased = stored(&rejected_after_effects(), &erase(FENCE));
    assert!(erased.keeps_rejection());
    assert_eq!(erased.print.details(), None);
    assert_eq!(decided(&erased, &erase(LATER)), Decision::keep(Outcome::Conflict));

    let looked_up = plain(QUEUED).with_trail(|_| {});
    let freed = stored(&looked_up, &resolve(RELEASE, Handover::None, false));
    assert!(leaves_tombstone(&decided(&freed, &erase(FENCE))));
}
