//! Tests the end of an attempt that has a marker and no response to store.

use super::fixtures::*;
use super::*;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, Marker};
use crate::steps::Report;

fn marked(marker: Marker, report: Option<Report>) -> Command {
    let (steps, keeps_journal, starts_over) = (report.map(Box::new), false, false);
    Command::Report { name: name(), grant: GRANT, marker, keeps_journal, steps, starts_over }
}

fn rejected(keeps_journal: bool, starts_over: bool, report: Option<Report>) -> Command {
    let (marker, steps) = (Marker::Complete, report.map(Box::new));
    Command::Report { name: name(), grant: GRANT, marker, keeps_journal, steps, starts_over }
}

#[test]
fn complete_marker_frees_a_tainted_key_only_if_it_has_a_journal() {
    let after = |generation: Generation| {
        decided(&Generation { tainted: true, ..generation }, &marked(Marker::Complete, None))
    };
    assert!(leaves_tombstone(&after(resuming(LEASED, restored(unpinned())))));
    assert_eq!(written(after(plain(LEASED))).release, None);
}

#[test]
fn rejection_keeps_a_journal_that_has_effects_or_is_revived_and_does_not_start_over() {
    let is_kept = |journal: Journal, keeps_journal, starts_over| {
        let command = rejected(keeps_journal, starts_over, None);
        let next = decided(&resuming(LEASED, journal), &command).next;
        matches!(next, RecordChange::Put(Record::Live(freed)) if freed.keeps_rejection())
    };
    assert!(is_kept(unpinned(), true, false));
    assert!(!is_kept(unpinned(), false, false));
    assert!(is_kept(revived(unpinned()), false, false));
    assert!(!is_kept(revived(unpinned()), false, true));
}

#[test]
fn rejection_notes_its_report_only_if_that_has_the_journals_start() {
    let listed = |began| {
        let report = Report { began, ..listing(&[call("charge", "finished")]) };
        let freed = stored(&resuming(LEASED, unpinned()), &rejected(true, false, Some(report)));
        freed.journal.unwrap().steps.list().len()
    };
    assert_eq!([Some(SINCE), None].map(listed), [1, 0]);
}

#[test]
fn incomplete_request_is_resumed_at_any_age_and_a_blocked_one_is_not() {
    let old = Journal { since: Timestamp::ZERO, ..unpinned() };
    let on_charge = Marker::Blocked(Some("charge".to_owned()));
    for (generation, marker, takeover) in [
        (resuming(LEASED, old), Marker::Incomplete, true),
        (deduplicated(LEASED, true), Marker::Incomplete, true),
        (resuming(LEASED, unpinned()), on_charge.clone(), false),
    ] {
        let outcome = decided(&generation, &marked(marker, None)).outcome;
        assert_eq!(outcome, Outcome::Unknown { takeover });
    }
    let ended = stored(&resuming(LEASED, unpinned()), &marked(on_charge, None));
    assert_eq!(ended.journal.unwrap().blocked_step(), Some("charge"));
}

#[test]
fn marker_opens_a_leased_request_and_leaves_a_queued_one_in_the_queue() {
    let command = marked(Marker::Incomplete, None);
    let state = |before| stored(&resuming(before, unpinned()), &command).state;
    assert!(matches!(state(LEASED), State::Over { .. }));
    assert_eq!(state(QUEUED), QUEUED);
}

#[test]
fn every_marker_binds_the_request_but_only_a_list_of_steps_shows_its_journal() {
    for (report, access) in [(listing(&[]), Access::Known), (because("busy"), Access::Ordinary)] {
        let generation = resuming(LEASED, required(Access::Ordinary));
        let ended = stored(&generation, &marked(Marker::Incomplete, Some(report)));
        let journal = ended.journal.unwrap();
        assert_eq!((journal.access(), journal.is_bound()), (access, true));
    }
}
