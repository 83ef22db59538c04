//! Tests how long the search for a replica with the required journal goes on.

use super::*;
use crate::journal::fixtures::database;

fn wrong_database(is_conclusive: bool) -> Progress {
    Progress::Missed(Miss::WrongDatabase { database: database("b"), is_conclusive })
}

/// The attempts of a search in which every replica responds with `miss`.
fn attempts(miss: Miss, operation: &mut OperationState) -> Option<u32> {
    let mut detours = Detours::default();
    (1..100).find(|_| detours.after(&mut Progress::Missed(miss.clone()), operation).is_none())
}

#[test]
fn search_for_a_database_slows_down_and_is_conclusive_only_at_its_end() {
    let (mut detours, mut operation) = (Detours::default(), OperationState::default());
    for attempt in 1..=8 {
        let expected = match attempt {
            1..=2 => Some(Detour::Immediate),
            3..=7 => Some(Detour::Delayed),
            _ => None,
        };
        let mut progress = wrong_database(true);
        assert_eq!(detours.after(&mut progress, &mut operation), expected, "{attempt}");
        assert_eq!(progress, wrong_database(attempt == 8));
    }
}

#[test]
fn path_is_corrected_a_bounded_number_of_times() {
    assert_eq!(attempts(Miss::Absent, &mut OperationState::default()), Some(8));
    assert_eq!(attempts(Miss::Unstarted, &mut OperationState::default()), Some(1));
}

#[test]
fn search_that_finds_no_journal_shortens_the_next_ones_until_a_marker() {
    let operation = &mut OperationState::default();
    for expected in [8, 2, 2] {
        assert_eq!(attempts(Miss::Refused, operation), Some(expected));
    }
    operation.note_response(&Progress::Marked(Marker::Incomplete));
    assert_eq!(attempts(Miss::UnmarkedRejection(404), operation), Some(8));
}

#[test]
fn redirect_is_tried_again_only_once_and_shortens_no_other_search() {
    let operation = &mut OperationState::default();
    assert_eq!(attempts(Miss::UnmarkedRejection(302), operation), Some(2));
    assert_eq!(attempts(Miss::UnmarkedRejection(400), operation), Some(8));
}

#[test]
fn only_a_marker_starts_the_search_afresh() {
    let after = |mut between: Progress| {
        let (mut detours, operation) = (Detours::default(), &mut OperationState::default());
        for _ in 0..2 {
            detours.after(&mut wrong_database(true), operation);
        }
        assert_eq!(detours.after(&mut between, operation), None);
        detours.after(&mut wrong_database(true), operation)
    };
    assert_eq!(after(Progress::Marked(Marker::Incomplete)), Some(Detour::Immediate));
    assert_eq!(after(Progress::Failed), Some(Detour::Delayed));
}

#[test]
fn failed_backups_are_counted_from_the_latest_wrong_database() {
    let mut detours = Detours::default();
    for _ in 0..2 {
        assert_eq!((1..100).find(|_| detours.after_failed_backup().is_none()), Some(8));
        detours.after(&mut wrong_database(true), &mut OperationState::default());
    }
}
