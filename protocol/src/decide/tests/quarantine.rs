//! Tests claims on keys that may have executed since a backup.

use super::fixtures::*;
use super::*;
use crate::annex::QuarantineRule::{self, Exempt, ExemptUnlessHeld};
use crate::decide::quarantine::{forbids_takeover, frees, is_recognised, known_until, rejection};
use crate::journal::JournalClaim;
use crate::journal::fixtures::*;

const HOLD: QuarantineRule = QuarantineRule::Hold { restored_at: NOW, lookup_max_age: None };
const UNTIL_DECIDED: QuarantineRule =
    QuarantineRule::HoldUntilDecided { restored_at: NOW, lookup_max_age: None };
const UNLESS_HELD: QuarantineRule = ExemptUnlessHeld { epoch: 1, lookup_max_age: None };

/// The restored shard after its quarantine.
const ENDED: Context = Context { quarantine: None, ..QUARANTINED };

fn under(rule: QuarantineRule) -> Claim {
    Claim { quarantine: Some(rule), ..retry() }
}

#[test]
fn quarantine_spares_only_shadow_claims_and_those_exempt_from_this_restore() {
    let applies = |claim: Claim| known_until(&QUARANTINED, &claim) == Some(BACKUP);
    assert!(applies(retry()) && applies(under(HOLD)));
    assert!(applies(under(Exempt { epoch: 0 })));
    assert!(!applies(under(Exempt { epoch: 1 })));
    assert!(!applies(under(UNLESS_HELD)));
    assert!(!applies(changed(retry(), |it| it.terms.on_unknown = OnUnknown::Forget)));
}

#[test]
fn exemption_frees_a_held_key_unless_its_request_may_be_pending() {
    let exempt = under(Exempt { epoch: 1 });
    let outlasting = held().with_trail(|trail| trail.outlasts_quarantine = true);
    assert!(frees(&QUARANTINED, &outlasting, &exempt));
    assert!(!frees(&QUARANTINED, &outlasting, &under(Exempt { epoch: 0 })));
    assert!(!frees(&QUARANTINED, &held().with_trail(|it| it.may_be_pending = true), &exempt));
    assert!(!frees(&QUARANTINED, &held(), &under(UNLESS_HELD)));
}

#[test]
fn end_of_the_quarantine_frees_only_a_held_key_that_awaits_no_decision() {
    assert!(frees(&ENDED, &held(), &under(HOLD)));
    assert!(!frees(&QUARANTINED, &held(), &under(HOLD)));
    assert!(!frees(&ENDED, &plain(QUEUED), &under(HOLD)));
    assert!(!frees(&ENDED, &held(), &under(UNTIL_DECIDED)));
}

#[test]
fn expiry_frees_a_held_key_only_after_the_quarantine() {
    let expire = Command::Expire { name: name() };
    assert!(leaves_tombstone(&decided_in(&ENDED, &held(), &expire)));
    assert_eq!(decided_in(&QUARANTINED, &held(), &expire), Decision::keep(Outcome::Nothing));
    assert_eq!(decided_in(&ENDED, &plain(QUEUED), &expire), Decision::keep(Outcome::Nothing));
}

#[test]
fn backups_request_is_not_taken_over_under_a_key_that_may_have_changed() {
    let claim = under(UNTIL_DECIDED);
    let of_backup = deduplicated(OVER, true);
    assert!(forbids_takeover(&QUARANTINED, &of_backup, &claim));
    assert!(!forbids_takeover(&QUARANTINED, &of_backup, &under(HOLD)));
    assert!(!forbids_takeover(&CONTEXT, &of_backup, &claim));
    assert!(!forbids_takeover(&QUARANTINED, &resuming(OVER, unpinned()), &claim));
    let by_client_key = Claim { terms: of_backup.terms, ..claim };
    assert!(!forbids_takeover(&QUARANTINED, &of_backup, &by_client_key));
}

#[test]
fn journal_recognises_a_lost_request_if_it_spans_the_restore_and_is_kept() {
    let recognises = |spans_restore, is_required, is_suspended| {
        let journal = JournalClaim { spans_restore, is_required, is_suspended, ..journal_claim() };
        is_recognised(&QUARANTINED, &retry_with(journal), BACKUP)
    };
    assert!(recognises(true, false, false));
    assert!(recognises(true, true, true));
    assert!(!recognises(true, false, true));
    assert!(!recognises(false, true, false));
}

#[test]
fn downstream_recognises_a_lost_request_while_it_keeps_the_clients_key() {
    let last = BACKUP.plus(DAY).minus(Millis::new(3000)).unwrap();
    let recognises = |now, by_client_key| {
        let claim = Claim { terms: deduplicated(OVER, by_client_key).terms, ..retry() };
        is_recognised(&Context { now, ..QUARANTINED }, &claim, BACKUP)
    };
    assert!(recognises(last, true));
    assert!(!recognises(last.following().unwrap(), true));
    assert!(!recognises(NOW, false));
}

#[test]
fn unknown_key_is_held_only_under_a_rule_and_with_details() {
    let claimed = |claim| decide(&QUARANTINED, None, &Command::Claim(claim));
    let generation = written(claimed(under(HOLD)));
    assert!(generation.ends_with_quarantine());
    assert_eq!((generation.holder, generation.first_granted_at), (None, BACKUP));
    let outlasting = written(claimed(under(UNTIL_DECIDED)));
    assert!(outlasting.is_held() && !outlasting.ends_with_quarantine());

    let without_details = changed(under(HOLD), |it| it.print = it.print.erased());
    for claim in [retry(), without_details] {
        assert_eq!(claimed(claim), Decision::keep(Outcome::Indeterminate));
    }
}

#[test]
fn claim_is_told_to_retry_while_a_lookup_can_decide_what_a_restore_left_open() {
    let looked_up = under(QuarantineRule::Hold { restored_at: NOW, lookup_max_age: Some(DAY) });
    let later = Outcome::InProgress { lease_until: NOW.plus(Millis::from_secs(1)) };
    assert_eq!(rejection(&QUARANTINED, &plain(QUEUED), &looked_up), later);
    assert_eq!(rejection(&CONTEXT, &held(), &looked_up), later);
    assert_eq!(rejection(&CONTEXT, &plain(QUEUED), &looked_up), Outcome::Indeterminate);
    assert_eq!(rejection(&QUARANTINED, &held(), &under(HOLD)), Outcome::Indeterminate);
}
