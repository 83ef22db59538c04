//! Tests the claims that involve a journal, a reconciler or a provisional grant.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, JournalClaim};
use crate::lineage::Tie;

fn outcome(generation: &Generation, claim: Claim) -> Outcome {
    decided(generation, &Command::Claim(claim)).outcome
}

fn is_granted(generation: &Generation, claim: Claim) -> bool {
    matches!(outcome(generation, claim), Outcome::Granted { .. })
}

/// A key that an operator has released with its journal, under the watermark `index`.
fn released_with_journal(index: u64) -> Generation {
    let generation = resuming(QUEUED, unpinned()).handed_over(Handover::SameKey);
    let Record::Live(freed) = generation.freed(&Context { index, ..CONTEXT }) else {
        panic!("the journal is lost")
    };
    *freed
}

#[test]
fn resend_never_starts_a_request() {
    let claimed = |resends| {
        let claim = retry_with(JournalClaim { resends, ..journal_claim() });
        decide(&CONTEXT, None, &Command::Claim(claim))
    };
    assert_eq!(claimed(Some(FENCE)), Decision::keep(Outcome::Indeterminate));
    assert!(matches!(claimed(None).outcome, Outcome::Granted { .. }));
}

#[test]
fn released_request_continues_its_journal_and_does_not_run_without_it() {
    let freed = released_with_journal(1);
    let retried = stored(&freed, &Command::Claim(retry_with(journal_claim())));
    assert!(retried.tainted);
    assert_eq!(retried.journal.unwrap().key, unpinned().key);
    assert_eq!(outcome(&freed, retry()), Outcome::Indeterminate);
}

#[test]
fn release_clears_a_key_in_quarantine_only_for_its_request_and_not_from_the_backup() {
    let is_cleared = |index, digest| {
        let mut claim = retry_with(journal_claim());
        (claim.seen.epoch, claim.print.fingerprint.digest) = (1, [digest; 32]);
        let command = Command::Claim(claim);
        let outcome = decided_in(&QUARANTINED, &released_with_journal(index), &command).outcome;
        matches!(outcome, Outcome::Granted { .. })
    };
    assert!(is_cleared(1, 0));
    assert!(!is_cleared(1, 1));
    assert!(!is_cleared(0, 0));
}

#[test]
fn retry_of_a_released_request_starts_a_trail_only_in_quarantine() {
    let has_trail = |context: Context| {
        let mut claim = retry_with(journal_claim());
        claim.seen.epoch = context.epoch;
        let decision = decided_in(&context, &released_with_journal(1), &Command::Claim(claim));
        written(decision).trail.is_some()
    };
    assert!(has_trail(QUARANTINED));
    assert!(!has_trail(CONTEXT));
}

#[test]
fn release_that_ended_a_journal_lapses_only_after_its_last_moment() {
    let freed = resuming(QUEUED, unpinned()).with_ended_journal().freed(&CONTEXT);
    let Record::Live(generation) = &freed else { panic!("the count of journals is lost") };
    let last = generation.release.unwrap().keep_until;
    assert!(matches!(Row::at(last, Some(&freed)), Row::Released(..)));
    assert!(matches!(Row::at(last.plus(Millis::new(1)), Some(&freed)), Row::Lapsed(_)));
}

#[test]
fn next_request_is_restored_only_if_the_freed_key_had_a_restored_journal() {
    let is_restored = |journal: Journal| {
        let generation = resuming(QUEUED, journal).with_ended_journal();
        let freed = generation.freed(&Context { index: 1, ..CONTEXT });
        let claim = retry_with(JournalClaim { restored_until: Timestamp::MAX, ..journal_claim() });
        written(decide(&CONTEXT, Some(&freed), &Command::Claim(claim))).has_restored_journal()
    };
    assert!(is_restored(restored(unpinned())));
    assert!(!is_restored(unpinned()));
}

#[test]
fn holders_lasting_claim_confirms_its_provisional_grant() {
    let is_changed = |was_provisional, provisional| {
        let generation = plain(LEASED).provisional(was_provisional);
        let claim = Claim { holder: generation.holder.unwrap(), provisional, ..retry() };
        decided(&generation, &Command::Claim(claim)).next != RecordChange::Keep
    };
    assert!(is_changed(true, false));
    assert!(!is_changed(true, true));
    assert!(!is_changed(false, false));
}

#[test]
fn takeover_needs_a_journal_if_the_request_has_one_or_no_client_asked() {
    let background = retry_with(JournalClaim { is_background: true, ..journal_claim() });
    assert!(is_granted(&resuming(OVER, unpinned()), retry_with(journal_claim())));
    assert!(is_granted(&deduplicated(OVER, true), retry()));
    assert_eq!(outcome(&resuming(OVER, unpinned()), retry()), Outcome::Indeterminate);
    assert_eq!(outcome(&deduplicated(OVER, true), background), Outcome::Indeterminate);
    let undeclared = retry_with(journal_claim());
    assert_eq!(
        outcome(&resuming(OVER, bound(Access::Known)), undeclared),
        Outcome::JournalRequired
    );
}

#[test]
fn pause_after_crashes_holds_back_only_a_clients_retry_that_limits_them() {
    let crashed = resuming(OVER, Journal { crashes: 1, ..unpinned() }).caused_by(Cause::Reset);
    let crashed = Generation { granted_at: NOW, ..crashed };
    let claim = |limits_crashes, resends| {
        retry_with(JournalClaim { limits_crashes, resends, ..journal_claim() })
    };
    let lease_until = NOW.plus(Millis::from_secs(5));
    assert_eq!(outcome(&crashed, claim(true, None)), Outcome::InProgress { lease_until });
    assert!(is_granted(&crashed, claim(true, Some(FENCE))));
    assert!(is_granted(&crashed, claim(false, None)));
}

#[test]
fn claim_awaits_an_ordinary_lookup_unless_a_restore_left_the_key_open() {
    let claim = Command::Claim(Claim { lookup_max_age: Some(DAY), ..retry() });
    let is_awaited = |context: Context, generation: Generation| {
        let recent = Generation { state: State::Indeterminate { since: NOW }, ..generation };
        matches!(decided_in(&context, &recent, &claim).outcome, Outcome::InProgress { .. })
    };
    assert!(is_awaited(CONTEXT, plain(QUEUED)));
    assert!(!is_awaited(QUARANTINED, plain(QUEUED)));
    assert!(!is_awaited(Context { quarantine: Some(BACKUP), ..CONTEXT }, held()));
}

#[test]
fn other_context_is_rejected_in_every_state_and_an_empty_one_in_none() {
    let in_context = |state, released: bool| {
        let mut generation = deduplicated(state, true);
        generation.print.set_context(b"acme".to_vec());
        if !released {
            return generation;
        }
        match generation.handed_over(Handover::SameKey).freed(&Context { index: 1, ..CONTEXT }) {
            Record::Live(freed) => *freed,
            Record::Tombstone(_) => panic!("the request is forgotten"),
        }
    };
    let is_reused = |generation: &Generation, context: &[u8]| {
        let mut claim = retry();
        claim.print.set_context(context.to_vec());
        matches!(outcome(generation, claim), Outcome::Reused { .. })
    };

    let live = [LEASED, OVER, QUEUED, completed(201)].map(|state| in_context(state, false));
    for generation in live.iter().chain([&in_context(QUEUED, true)]) {
        assert!(is_reused(generation, b"globex"), "{generation:?}");
        assert!(!is_reused(generation, b"acme") && !is_reused(generation, b""), "{generation:?}");
    }
    assert!(!is_reused(&plain(completed(201)), b"globex"));

    for generation in live.iter().chain([&in_context(QUEUED, true)]) {
        let mut successor = retry();
        successor.print.set_context(b"globex".to_vec());
        successor.print = successor.print.succeeding(generation.fence);
        let is_reused = matches!(outcome(generation, successor), Outcome::Reused { .. });
        assert_eq!(is_reused, generation.release.is_none(), "{generation:?}");
    }
}

#[test]
fn journal_and_restore_tie_a_released_key_even_without_its_derived_key() {
    let tie = |generation: Generation, handover| {
        let Record::Live(freed) = generation.handed_over(handover).freed(&CONTEXT) else {
            panic!("the request is forgotten")
        };
        freed.tie(&freed.print, freed.operation.as_deref())
    };
    let mut held_again = held();
    held_again.lineage = plain(QUEUED).handed_over(Handover::SameKey).lineage;

    assert_eq!(tie(plain(QUEUED), Handover::SameKey), Some(Tie::Key));
    assert_eq!(tie(plain(QUEUED), Handover::NewKey), None);
    assert_eq!(tie(resuming(QUEUED, unpinned()), Handover::NewKey), Some(Tie::Journal));
    assert_eq!(tie(held_again, Handover::NewKey), Some(Tie::Restore));
}
