//! Tests what the `Idempotency-Journal` header says, and how its parameters are read.

use crate::journal::fixtures::*;
use crate::journal::*;

#[test]
fn header_rounds_the_retention_up_and_the_providers_memory_down() {
    let span = Millis::new(1500);
    let journal = Journal { retention: Retention::For(span), provider: span, ..unpinned() };
    let (key, digest) = ("01".repeat(16), "00".repeat(32));
    assert_eq!(
        journal.to_string(),
        format!("\"{key}\"; since=1000000; digest=\"{digest}\"; retention=2; provider=1")
    );
}

#[test]
fn header_of_a_revived_journal_has_both_flags() {
    let flags = |journal: Journal| {
        ["restored", "released"].map(|flag| has_flag(&journal.to_string(), flag))
    };
    assert_eq!(flags(unpinned()), [false, false]);
    assert_eq!(flags(restored(unpinned())), [true, false]);
    assert_eq!(flags(revived(unpinned())), [true, true]);
}

#[test]
fn journal_key_changes_with_each_ended_journal() {
    let [none, one, two] = [0, 1, 2].map(|ended| key_after([1; 16], ended));
    assert_eq!(none, [1; 16]);
    assert!(one != none && two != none && two != one);
}

#[test]
fn semicolon_in_a_string_starts_no_parameter() {
    let value = "blocked; step=\"a; start-over; b\"; unstarted";
    assert_eq!(parameter(value, "step"), Some("a; start-over; b"));
    assert!(has_flag(value, "unstarted"));
    assert!(!has_flag(value, "start-over"));
    assert!(!has_flag(value, "blocked"));
}

#[test]
fn requests_own_header_is_no_marker() {
    for value in ["complete", "not-begun", "wrong-database; database=\"b\"", "refused", "missing"] {
        assert!(is_marker(value), "{value}");
    }
    assert!(!is_marker(&unpinned().to_string()));
    assert!(!is_marker(""));
}

#[test]
fn step_name_needs_no_escape_and_has_a_bounded_length() {
    for name in ["a", "charge:1;b", &"a".repeat(128)] {
        assert!(is_step_name(name), "{name}");
    }
    for name in ["", "a b", "a\"", "a\\", "é", &"a".repeat(129)] {
        assert!(!is_step_name(name), "{name}");
    }
}

#[test]
fn database_id_has_only_letters_digits_and_hyphens() {
    for id in ["a", "a-1", &"a".repeat(128)] {
        assert!(is_database_id(id), "{id}");
    }
    for id in ["", "a_1", "a\"", &"a".repeat(129)] {
        assert!(!is_database_id(id), "{id}");
    }
}
