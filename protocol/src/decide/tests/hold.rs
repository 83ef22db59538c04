//! Tests the commands of a grant's holder.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, Stop};

fn renewal(grant: Grant, lease: u64) -> Command {
    Command::Renew { name: name(), grant, lease: Millis::new(lease) }
}

fn release() -> Command {
    Command::Release { name: name(), grant: GRANT, evidence: ReleaseEvidence::NotSent }
}

fn unknown(cause: Cause) -> Command {
    Command::Unknown { name: name(), grant: GRANT, cause }
}

#[test]
fn grant_needs_the_fence_the_token_and_a_holder() {
    let is_refused =
        |generation: Generation, grant| is_stale(&decided(&generation, &renewal(grant, 2000)));
    assert!(!is_refused(plain(LEASED), GRANT));
    assert!(is_refused(plain(LEASED), Grant { fence: LATER, ..GRANT }));
    assert!(is_refused(plain(LEASED), Grant { token: Token::new([1; 16]), ..GRANT }));
    assert!(is_refused(Generation { holder: None, ..plain(LEASED) }, GRANT));
}

#[test]
fn renewal_extends_the_lease_up_to_its_cap_and_never_shortens_it() {
    let until = |millis| State::InFlight { lease_until: NOW.plus(Millis::new(millis)) };
    let generation = Generation { granted_at: NOW, ..plain(until(500)) };
    assert_eq!(stored(&generation, &renewal(GRANT, 2000)).state, until(2000));
    assert_eq!(stored(&generation, &renewal(GRANT, 9000)).state, until(3000));
    assert_eq!(decided(&generation, &renewal(GRANT, 100)).next, RecordChange::Keep);
}

#[test]
fn renewal_that_extends_nothing_still_confirms_a_provisional_grant() {
    assert_eq!(stored(&plain(LEASED).provisional(true), &renewal(GRANT, 2000)), plain(LEASED));
}

#[test]
fn stored_outcome_is_confirmed_only_to_its_grant_and_for_its_response() {
    let repeated = complete(stored_response(201, whole("body")));
    assert_eq!(decided(&plain(completed(201)), &repeated), Decision::keep(Outcome::Completed));
    assert!(is_stale(&decided(&plain(completed(200)), &repeated)));
    assert!(is_stale(&decided(&Generation { fence: LATER, ..plain(completed(201)) }, &repeated)));
}

#[test]
fn release_frees_the_key_unless_an_earlier_attempt_may_have_run() {
    assert!(leaves_tombstone(&decided(&plain(LEASED), &release())));
    for (before, expected) in [(LEASED, State::Indeterminate { since: NOW }), (QUEUED, QUEUED)] {
        let after = stored(&Generation { tainted: true, ..plain(before) }, &release());
        assert_eq!((after.holder, after.state), (None, expected));
    }
}

#[test]
fn release_in_quarantine_remembers_the_request_that_a_lookup_has_cleared() {
    let cleared = plain(LEASED).with_trail(|_| {});
    assert!(written(decided_in(&QUARANTINED, &cleared, &release())).release.is_some());
    assert!(leaves_tombstone(&decided(&cleared, &release())));
    assert!(leaves_tombstone(&decided_in(&QUARANTINED, &plain(LEASED), &release())));
}

#[test]
fn release_keeps_a_journal_only_if_an_unmarked_rejection_may_have_used_it() {
    let denied = changed(required(Access::Ordinary), Journal::note_denial);
    assert!(stored(&resuming(LEASED, denied), &release()).journal.unwrap().awaits_retry);
    assert!(leaves_tombstone(&decided(&resuming(LEASED, required(Access::Ordinary)), &release())));
}

#[test]
fn only_a_provisional_grant_is_withdrawn() {
    let withdraw = Command::Withdraw { name: name(), token: GRANT.token };
    assert!(leaves_tombstone(&decided(&plain(LEASED).provisional(true), &withdraw)));
    assert_eq!(decided(&plain(LEASED), &withdraw), Decision::keep(Outcome::Nothing));
}

#[test]
fn crashing_blocks_only_a_request_that_would_be_resumed() {
    let stop =
        |journal, cause| stored(&resuming(LEASED, journal), &unknown(cause)).journal.unwrap().stop;
    assert_eq!(stop(unpinned(), Cause::Crashing), Some(Stop::Blocked(None)));
    assert_eq!(stop(unpinned(), Cause::Reset), None);
    let unjournaled = stopped(unpinned(), Stop::Unjournaled);
    assert_eq!(stop(unjournaled, Cause::Crashing), Some(Stop::Unjournaled));
}

#[test]
fn unknown_outcome_frees_only_a_shadow_key() {
    let shadow = changed(plain(LEASED), |it| it.terms.on_unknown = OnUnknown::Forget);
    assert!(leaves_tombstone(&decided(&shadow, &unknown(Cause::Reset))));
    assert!(!leaves_tombstone(&decided(&plain(LEASED), &unknown(Cause::Reset))));
}

#[test]
fn unknown_outcome_allows_a_takeover_by_deduplication_or_by_a_journal_of_any_age() {
    let old = Journal { since: Timestamp::ZERO, ..unpinned() };
    for (generation, takeover) in [
        (deduplicated(LEASED, false), true),
        (deduplicated(OVER, false), true),
        (resuming(LEASED, old.clone()), true),
        (resuming(QUEUED, old), true),
        (plain(LEASED), false),
        (plain(QUEUED), false),
    ] {
        let outcome = decided(&generation, &unknown(Cause::Reset)).outcome;
        assert_eq!(outcome, Outcome::Unknown { takeover }, "{generation:?}");
    }
}
