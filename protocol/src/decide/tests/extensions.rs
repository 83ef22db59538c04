//! Tests request details, causes and erasure.

use super::fixtures::{GRANT, name, stored};
use super::*;
use crate::RequestDigest;
use crate::cause::Cause;
use crate::fingerprint::{FingerprintInput, OutlineKey, Rules};

fn in_flight(details: &[u8]) -> Generation {
    let mut generation = generation(State::InFlight { lease_until: Timestamp::MAX }, Vec::new());
    generation.print.set_details(details.to_vec()).unwrap();
    generation
}

#[test]
fn unknown_records_its_cause_only_under_the_current_grant() {
    let (before, cause) = (in_flight(b"details"), Cause::UpstreamStatus(502));
    assert_eq!(before.cause(), Cause::LeaseExpired);
    let after = stored(&before, &Command::Unknown { name: name(), grant: GRANT, cause });
    assert_eq!((after.cause(), &after.state), (cause, &State::Indeterminate { since: NOW }));
    assert_eq!(after.print.details(), before.print.details());

    let plain = Command::Unknown { name: name(), grant: GRANT, cause: Cause::Reported };
    assert_eq!(stored(&before, &plain).cause(), Cause::Reported);
    assert_eq!(decided(&after, &plain).next, RecordChange::Keep);

    let other = Grant { token: Token::new([1; 16]), ..GRANT };
    let stale = decided(&before, &Command::Unknown { name: name(), grant: other, cause });
    assert!(matches!((stale.next, stale.outcome), (RecordChange::Keep, Outcome::Stale { .. })));
}

#[test]
fn a_record_without_details_keeps_the_released_format() {
    let before = in_flight(b"");
    let after =
        stored(&before, &Command::Unknown { name: name(), grant: GRANT, cause: Cause::Reported });
    assert_eq!((after.cause(), after.print), (Cause::Unrecorded, before.print.fingerprint.into()));
}

#[test]
fn erase_keeps_only_statuses_and_the_fingerprint() {
    let header = crate::response::StoredHeader { name: "location".into(), value: b"/1".into() };
    let first = StoredResponse { headers: vec![header], ..stored_response(201, whole("paid")) };
    let mut before = done(vec![first, stored_response(200, whole("refunded"))]);
    let (payload, key) =
        (FingerprintInput::Payload(br#"{"a":1}"#), OutlineKey::new(&[0; 32], &name()));
    before.print = RequestDigest::of(&payload, &Rules::DEFAULT, &key);
    before.print.set_details(b"details".to_vec()).unwrap();

    let erase = Command::Erase { name: name(), generation: before.id };
    let after = stored(&before, &erase);
    let statuses = done(vec![
        stored_response(201, StoredBody::Omitted),
        stored_response(200, StoredBody::Omitted),
    ]);
    assert_eq!(after, Generation { print: before.print.fingerprint.into(), ..statuses });
    assert_eq!(decided(&after, &erase), Decision::keep(Outcome::Revised { revision: 1 }));

    let conflict = Decision::keep(Outcome::Conflict);
    assert_eq!(
        decided(&before, &Command::Erase { name: name(), generation: Fence::new(0, 49) }),
        conflict
    );
    assert_eq!(decided(&in_flight(b"details"), &erase), conflict);
}

#[test]
fn grant_from_another_restore_epoch_is_not_withdrawn() {
    let withdraw = Command::Withdraw { name: name(), token: GRANT.token };
    let own = in_flight(b"").provisional(true);
    assert_eq!(decided(&own, &withdraw).outcome, Outcome::Released);
    let restored = Generation { fence: Fence::new(1, 50), ..own };
    assert_eq!(decided(&restored, &withdraw).next, RecordChange::Keep);
}
