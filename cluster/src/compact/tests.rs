//! Checks that compact forms lose nothing, pins their bytes, and prints where those bytes go.

use protocol::command::Grant;
use protocol::fingerprint::{FingerprintInput, OutlineKey, Rules};
use protocol::machine::MemoryRecords;
use protocol::record::{Generation, OnUnknown, Retention, State};
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use protocol::{
    Claim, Command, Fence, Machine, Millis, RecordName, RecordPolicy, RecordStore, RequestDigest,
    ShardPosition, Token, anonymous_holder, packed,
};

use super::*;
use crate::codec::{Encoding, Enveloped, version_for};
use crate::packing::pack;

const AT: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const GRANT: Grant = Grant { fence: Fence::new(0, 1), token: Token::new([3; 16]) };
const OPERATION: &str = "POST /v1/payments";

/// An envelope's format and key ID.
const KEY: &[u8] = b"\x80key id 1";

pub(crate) fn name() -> RecordName {
    let name = b"\x01\0\0\0\x03app\0\0\0\0\0\0\0\0\0\x240f8fad5b-d9cb-469f-a165-70867728950e";
    RecordName::from_bytes(name.into())
}

/// A gateway's claim for a body of five members, with details of their encrypted size.
fn claim() -> Claim {
    let body = FingerprintInput::Payload(br#"{"a":1,"b":2,"c":3,"d":4,"e":5}"#);
    let mut print =
        RequestDigest::of(&body, &Rules::default(), &OutlineKey::new(&[1; 32], &name()));
    print.set_details([KEY, &[5; 46]].concat()).unwrap();
    Claim {
        name: name(),
        operation: Some(OPERATION.into()),
        holder: anonymous_holder(GRANT.token),
        seen: ShardPosition { time: AT, ..ShardPosition::default() },
        print,
        search_terms: Vec::new(),
        provisional: true,
        quarantine: None,
        lease: Millis::from_secs(30),
        terms: RecordPolicy {
            retention: Retention::For(Millis::from_secs(7 * 86_400)),
            on_unknown: OnUnknown::FailClosed,
            max_execution: Millis::from_secs(60),
            expires_unknown: false,
        },
        keeps_attempts: true,
        caller_tag_bytes: 0,
        lookup_max_age: None,
        naming: 0,
        token: GRANT.token,
        journal: None,
    }
}

pub(crate) fn json(body: &[u8]) -> StoredResponse {
    let header = StoredHeader { name: "content-type".into(), value: "application/json".into() };
    StoredResponse {
        status: 201,
        headers: vec![header],
        body: StoredBody::Whole(body.to_owned().into()),
    }
}

pub(crate) fn packed(response: &StoredResponse) -> StoredResponse {
    packed::response(response, pack(response).unwrap())
}

/// A response of 16 bytes, in its encrypted size.
fn tiny() -> StoredResponse {
    let original = json(&[7; 16]);
    packed::response(&original, [KEY, &pack(&original).unwrap(), &[9; 16]].concat())
}

fn entry(command: Command) -> LogEntry {
    Batch { at: AT, order: None, commands: vec![command] }.into()
}

pub(crate) fn completion(response: StoredResponse) -> Command {
    Command::Complete { name: name(), grant: GRANT, response }
}

pub(crate) fn completed(response: StoredResponse) -> Record {
    let mut records = MemoryRecords::default();
    let mut machine = Machine::default();
    machine.apply(&mut records, 1, &entry(Command::Claim(claim())).batch).unwrap();
    let later = Batch { at: AT.plus(Millis::new(80)), ..entry(completion(response)).batch };
    machine.apply(&mut records, 2, &later).unwrap();
    records.get(&name()).unwrap().unwrap()
}

/// Changes each byte of an envelope, which reaches every field, and counts the compact results.
fn check_neighbours<T: Enveloped + PartialEq + std::fmt::Debug>(value: &T) -> usize {
    let envelope = value.encode_as(Encoding::Envelope);
    let mut shortened = 0;
    for position in 0..envelope.len() {
        for byte in [0, 1, 2, 0x41, 0xfa, 0xff] {
            let mut changed = envelope.clone();
            changed[position] = byte;
            let Ok(neighbour) = T::decode(&changed) else { continue };
            let compact = neighbour.encode_as(Encoding::Compact);
            assert_eq!(T::decode(&compact).unwrap(), neighbour);
            shortened += usize::from(compact.len() < changed.len());
        }
    }
    shortened
}

#[test]
fn compact_forms_keep_every_field() {
    let mut unusual = claim();
    unusual.operation = None;
    unusual.search_terms = vec![4711];
    unusual.lookup_max_age = Some(Millis::new(1));
    unusual.lease = Millis::new(u64::MAX / 8);
    unusual.terms.retention = Retention::Forever;
    unusual.terms.expires_unknown = true;

    let claims = [claim(), unusual].map(Command::Claim);
    for command in claims.into_iter().chain([completion(tiny()), Command::Expire { name: name() }])
    {
        assert!(check_neighbours(&entry(command)) > 100);
    }
    assert!(check_neighbours(&completed(tiny())) > 100);
}

#[test]
fn normalized_digest_survives_every_encoding() {
    for normalized in [claim().print.fingerprint.digest, [9; 32]] {
        let mut claim = claim();
        claim.print.set_normalized(normalized);
        let mut generation = completed(tiny()).generation().unwrap().clone();
        generation.print = claim.print.clone();
        let entry = entry(Command::Claim(claim));
        let record = Record::from(generation);

        assert_eq!(version_for(&record), 16);
        for encoding in [Encoding::Envelope, Encoding::Compact] {
            assert_eq!(LogEntry::decode(&entry.encode_as(encoding)).unwrap(), entry);
            assert_eq!(Record::decode(&record.encode_as(encoding)).unwrap(), record);
        }
    }
}

#[test]
fn predecessor_survives_every_encoding() {
    let mut claim = claim();
    claim.print = claim.print.succeeding(protocol::Fence::new(0, 7));
    let entry = entry(Command::Claim(claim));

    assert_eq!(version_for(&entry), 23);
    for encoding in [Encoding::Envelope, Encoding::Compact] {
        assert_eq!(LogEntry::decode(&entry.encode_as(encoding)).unwrap(), entry);
    }
}

#[test]
fn context_survives_every_encoding() {
    for normalized in [None, Some([9; 32])] {
        let mut claim = claim();
        claim.print.set_context(vec![1, 2, 3]);
        normalized.into_iter().for_each(|digest| claim.print.set_normalized(digest));
        let mut generation = completed(tiny()).generation().unwrap().clone();
        generation.print = claim.print.clone();
        let entry = entry(Command::Claim(claim));
        let record = Record::from(generation);

        assert_eq!(version_for(&record), 18);
        for encoding in [Encoding::Envelope, Encoding::Compact] {
            assert_eq!(LogEntry::decode(&entry.encode_as(encoding)).unwrap(), entry);
            assert_eq!(Record::decode(&record.encode_as(encoding)).unwrap(), record);
        }
    }
}

#[test]
fn record_that_does_not_fit_keeps_its_envelope() {
    let changes: [fn(&mut Generation); 4] = [
        |generation| generation.tainted = true,
        |generation| generation.holder = None,
        |generation| generation.print.fingerprint.version = 0x81,
        |generation| {
            let State::Done { revisions, .. } = &mut generation.state else { unreachable!() };
            revisions.push(revisions[0].clone());
        },
    ];
    for change in changes {
        let mut generation = completed(tiny()).generation().unwrap().clone();
        change(&mut generation);
        let record = Record::from(generation);
        assert_eq!(record.encode_as(Encoding::Compact), record.encode_as(Encoding::Envelope));
    }
}

/// With `--nocapture`, this prints the table of docs/internals/formats.md.
#[test]
fn bytes_of_a_key_are_accounted_for() {
    let command = |command| crate::codec::encode(COMPACT, &CompactCommand(Cow::Owned(command)));
    let values = [
        command(Command::Claim(claim())),
        command(completion(tiny())),
        completed(tiny()).encode_as(Encoding::Compact),
    ];
    let digests = values.each_ref().map(|bytes| crc32fast::hash(bytes));

    let mut short_name = Vec::new();
    protocol::compact::name::shorten(&name(), &mut short_name);
    let print = claim().print;
    let details = print.details().unwrap().len();
    let response = tiny().headers[0].value.len();
    let operation = OPERATION.trim_start_matches("POST /").len();
    let mut rows = vec![
        ("Short name", [short_name.len(), short_name.len(), 0]),
        ("Token, which is also the holder", [GRANT.token.as_bytes().len(); 3]),
        ("Fingerprint", [1, 0, 1].map(|copies| copies * print.fingerprint.digest.len())),
        ("Outline of the body", [1, 0, 1].map(|copies| copies * (print.bytes() - details))),
        ("Details", [details, 0, details]),
        ("Operation", [operation, 0, operation]),
        ("Response", [0, response, response - KEY.len()]),
    ];
    let totals = values.each_ref().map(Vec::len);
    let listed = |column: usize| rows.iter().map(|(_, row)| row[column]).sum::<usize>();
    let rest = [0, 1, 2].map(|column| totals[column] - listed(column));
    rows.extend([("Times, policy, fence, tags and lengths", rest), ("Total", totals)]);

    println!("| Part | Claim | Completion | Record |\n|---|--:|--:|--:|");
    for (part, [claim, completion, record]) in rows {
        println!("| {part} | {claim} | {completion} | {record} |");
    }
    assert_eq!(
        digests,
        [2_599_585_442, 3_699_775_077, 827_666_054],
        "stored formats must not change"
    );
}
