use std::future::ready;

use protocol::response::StoredHeader;
use protocol::{Command, ShardPosition, packed};

use protocol::{CommandOutput, Outcome};

use super::*;
use crate::compact::tests::{completed, completion, json, name, packed};
use crate::raft::RecordLookup;

fn text() -> Vec<u8> {
    (0..300).flat_map(|number| format!("\"member {number}\":null,").into_bytes()).collect()
}

fn round_trip(response: &StoredResponse) -> Vec<u8> {
    let mut stored = packed(response);
    assert_eq!(stored.body, StoredBody::Omitted, "an earlier release must find no body");
    unpack_in_place(&mut stored);
    assert!(stored == *response);
    pack(response).unwrap()
}

#[test]
fn only_a_body_that_is_large_and_shrinks_is_compressed() {
    let random: Vec<u8> = (0..5000).map(|_| rand::random()).collect();
    let frame = zstd::bulk::compress(&text(), 1).unwrap();
    for body in [&[][..], &[0; 255], &random, &frame[..200]] {
        assert_eq!(round_trip(&json(body))[1..], [&[PLAIN_BODY], body].concat());
    }
    for body in [text(), vec![0; 256], vec![0; 1 << 20]] {
        assert!(round_trip(&json(&body)).len() < body.len() / 4);
    }
}

#[test]
fn headers_keep_their_order_and_bytes_in_a_fixed_format() {
    let mut response = json(b"{}");
    for (name, value) in [("etag", &b""[..]), ("x", b"\xff"), ("content-type", b"a/b")] {
        response.headers.push(StoredHeader { name: name.into(), value: value.into() });
    }
    assert_eq!(round_trip(&response), b"\x10\x45\0\0\x02\x01\0x\x01\0\xff\x40\x03\0a/b\0{}");
}

#[test]
fn response_beyond_the_format_stays_as_it_is() {
    let mut long_header = json(b"");
    long_header.headers[0].value = vec![b'x'; 1 << 16];
    let omitted = StoredResponse { body: StoredBody::Omitted, ..json(b"") };
    for response in [long_header, omitted, json(&vec![0; ORIGINAL_BYTES_MAX])] {
        assert!(pack(&response).is_none());
    }
}

#[test]
fn decompression_stops_at_the_stated_size_and_at_the_limit() {
    let unpacks = |body_bytes, original_bytes| {
        let frame = zstd::bulk::compress(&vec![0; body_bytes], 1).unwrap();
        let content = &[vec![ZSTD_BODY], frame].concat();
        unpack(200, Packed { content, original_bytes }).is_some()
    };
    assert!(unpacks(1000, 1000));
    assert!(!unpacks(1000, 999) && !unpacks(1000, 1001) && !unpacks(32 << 20, 1000));
    assert!(!unpacks(ORIGINAL_BYTES_MAX + 1, ORIGINAL_BYTES_MAX + 1));
}

#[tokio::test]
async fn repeat_is_recognised_after_zstd_has_changed_its_output() {
    let response = json(&text());
    let other_frame = zstd::bulk::compress(&text(), -5).unwrap();
    let stored = packed::response(&response, [vec![0x10, ZSTD_BODY], other_frame].concat());
    assert_ne!(stored, packed(&response));

    let record = Some(unpacked_record(completed(stored)));
    let basis = ShardPosition::default();
    let stale = Outcome::Stale { record: record.clone().map(Box::new) };
    let outcome = async |command: Command| {
        let submit = || ready(Ok(CommandOutput { outcome: stale.clone(), basis }));
        let read = || ready(Ok(RecordLookup { record: record.clone(), basis }));
        submit_unless_repeated(Some(&command), submit, read).await.unwrap().outcome
    };
    let revision = |operation: &str, response| Command::Revise {
        name: name(),
        generation: None,
        operation: Some(operation.into()),
        response,
    };

    assert_eq!(outcome(completion(response.clone())).await, Outcome::Completed);
    assert_eq!(outcome(completion(json(b"other"))).await, stale);
    assert_eq!(outcome(revision("other", response.clone())).await, stale);
    assert_eq!(outcome(revision("POST /v1/payments", json(b"other"))).await, stale);
    assert_eq!(
        outcome(revision("POST /v1/payments", response)).await,
        Outcome::Revised { revision: 0 }
    );
}
