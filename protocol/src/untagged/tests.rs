//! Pins the untagged encodings.

use super::*;
use crate::cause::Cause;
use crate::command::Grant;
use crate::decide::{Context, RecordChange};
use crate::fingerprint::DETAILS_BYTES_MAX;
use crate::record::{OnUnknown, Retention};
use crate::response::StoredBody;
use crate::{
    Fence, Fingerprint, HolderId, Millis, RecordName, ShardPosition, StoredResponse, Timestamp,
    Token, decide,
};

const GRANT: Grant = Grant { fence: Fence::new(0, 50), token: Token::new([0; 16]) };
const CONTEXT: Context = Context {
    now: Timestamp::ZERO,
    index: 1,
    epoch: 0,
    next_fence: GRANT.fence,
    quarantine: None,
    claimable_from: 0,
};

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

fn claim(details: &[u8]) -> Claim {
    let mut print = RequestDigest::from(Fingerprint { version: 1, digest: [7; 32] });
    print.set_details(details.to_vec()).unwrap();
    let lease = Millis::from_secs(30);
    let terms = RecordPolicy {
        retention: Retention::Forever,
        on_unknown: OnUnknown::FailClosed,
        max_execution: lease,
    };
    Claim {
        name: name(),
        operation: None,
        holder: HolderId::of(b"tests", b"1"),
        seen: ShardPosition::default(),
        print,
        lease,
        terms,
        naming: 0,
        token: GRANT.token,
    }
}

fn next(record: Option<&Record>, command: &Command) -> Generation {
    let record = record.cloned().map(Into::into);
    let decision = decide(&CONTEXT, record.as_ref(), &command.clone().into());
    let RecordChange::Put(crate::Record::Live(next)) = decision.next else {
        panic!("{command:?} stores no generation")
    };
    (*next).into()
}

fn in_flight(details: &[u8]) -> Generation {
    next(None, &Command::Claim(claim(details)))
}

fn response(status: u16, body: &str) -> StoredResponse {
    StoredResponse { status, headers: Vec::new(), body: StoredBody::Whole(body.to_owned().into()) }
}

#[test]
fn details_are_bounded_and_have_a_stable_encoding() {
    let command = Command::unknown_because(name(), GRANT, Cause::Reset);
    let mut request_digest = next(Some(&Record::Live(in_flight(b"old").into())), &command).print;
    request_digest.set_details(b"new".to_vec()).unwrap();
    assert!(request_digest.set_details(vec![1; DETAILS_BYTES_MAX + 1]).is_err());

    let config = bincode::config::standard();
    let bytes = bincode::serde::encode_to_vec(&request_digest, config).unwrap();
    assert!(bytes[33] == 0x81 && bytes.ends_with(b"\x03new\x01\x02"), "{bytes:?}");
    let decoded = bincode::serde::decode_from_slice(&bytes, config).unwrap();
    assert_eq!((request_digest.clone(), bytes.len()), decoded);
    let json = serde_json::to_string(&request_digest).unwrap();
    assert_eq!(serde_json::from_str::<RequestDigest>(&json).unwrap(), request_digest);
}

#[test]
fn extensions_have_a_stable_encoding() {
    let unknown = concat!(
        r#"{"Unknown":{"grant":{"fence":50,"token":[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]},"#,
        r#""cause":{"UpstreamStatus":502}}}"#
    );
    for (command, json) in [
        (Command::erase(name(), GRANT.fence), r#"{"Erase":{"generation":50}}"#),
        (Command::unknown_because(name(), GRANT, Cause::UpstreamStatus(502)), unknown),
    ] {
        let (operation, response) = (Some("\0extension".into()), response(0, json));
        assert_eq!(
            command,
            Command::Revise { name: name(), generation: None, operation, response }
        );
    }
}

#[test]
fn provisional_digest_has_a_stable_encoding() {
    for (details, end) in [(&b""[..], &b"\x00"[..]), (b"new", b"\x01\x03new\x00")] {
        let plain = in_flight(details).print;
        let mut request_digest = plain.clone();
        request_digest.set_provisional(true);
        let config = bincode::config::standard();
        let bytes = bincode::serde::encode_to_vec(&request_digest, config).unwrap();
        assert!(bytes[33] == 0x82 && bytes.ends_with(end), "{bytes:?}");
        let decoded = bincode::serde::decode_from_slice(&bytes, config).unwrap();
        assert_eq!((request_digest.clone(), bytes.len()), decoded);
        let text = serde_json::to_string(&request_digest).unwrap();
        assert_eq!(request_digest, serde_json::from_str(&text).unwrap());
        request_digest.set_provisional(false);
        assert_eq!(request_digest, plain);
    }
}
