//! Checks that old values keep their meaning as envelopes, and pins the envelopes' bytes.

use std::fmt::Debug;

use protocol::annex::{Lookup, LookupResult, QuarantineRule};
use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::machine::MemoryRecords;
use protocol::naming::Qualifier;
use protocol::record::{OnUnknown, Retention};
use protocol::untagged::{RecordPolicy, RequestDigest, Verdict};
use protocol::{
    Fence, Fingerprint, HolderId, Machine, Millis, RecordName, RecordStore, ShardPosition,
    Timestamp, Token,
};
use sha2::{Digest, Sha256};

use super::*;
use crate::codec::Encoding;

const GRANT: Grant = Grant { fence: Fence::new(0, 1), token: Token::new([3; 16]) };

/// Decodes `value` from both encodings, which must agree.
pub(crate) fn round_trip<T: Enveloped + PartialEq + Debug>(value: &T) -> T {
    let old = T::decode(&value.encode_as(Encoding::Untagged)).unwrap();
    assert_eq!(old, T::decode(&value.encode_as(Encoding::Envelope)).unwrap());
    old
}

/// Converts `old` to an envelope, which must lose nothing.
fn upgraded<T: Enveloped>(old: &[u8]) -> Vec<u8> {
    let value = T::decode(old).unwrap();
    let envelope = value.encode_as(Encoding::Envelope);
    let back = T::decode(&envelope).unwrap();
    assert_eq!(back.encode_as(Encoding::Untagged), value.encode_as(Encoding::Untagged));
    envelope
}

fn short(digest: Sha256) -> String {
    digest.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

/// Untagged commands that use every field of version 7, each with the record that it leaves.
fn life() -> Vec<(protocol::untagged::Batch, protocol::untagged::Record)> {
    use protocol::untagged::Command;
    let mut print = RequestDigest::from(Fingerprint { version: 1, digest: [7; 32] });
    print.set_details(b"order 4711".to_vec()).unwrap();
    print.set_search_terms(vec![4711]);
    print.set_provisional(true);
    print.set_quarantine_rule(Some(QuarantineRule::Exempt { epoch: 2 }));
    let (lease, at, Grant { fence, token }) = (Millis::from_secs(9), Timestamp::ZERO, GRANT);
    let (retention, on_unknown) = (Retention::Forever, OnUnknown::FailClosed);
    let claim = protocol::untagged::Claim {
        name: name(),
        operation: Some("pay".into()),
        holder: HolderId::of(b"tests", b"1"),
        seen: ShardPosition::default(),
        print,
        lease,
        terms: RecordPolicy { retention, on_unknown, max_execution: lease },
        naming: 0,
        token,
    };
    let lookup = Lookup::new(at, LookupResult::Inconclusive, Some(202), None);
    let (verdict, by, reason) = (Verdict::Released, "ada".into(), "not charged".into());
    let steps = [
        (Command::Claim(claim), None),
        (Command::unknown_because(name(), GRANT, Cause::UpstreamStatus(502)), None),
        (Command::withdraw(name(), token), Some(Qualifier::LookedUp { fence, lookup })),
        (Command::Resolve { name: name(), fence, verdict, by, reason, force: true }, None),
        (Command::erase(name(), fence), None),
    ];
    let (mut machine, mut records) = (Machine::default(), MemoryRecords::default());
    let apply = |(index, (command, qualifier))| {
        let batch = protocol::untagged::Batch { at, order: None, commands: vec![command] };
        machine.apply_qualified(&mut records, index, &batch.clone().into(), &[qualifier]).unwrap();
        (batch, records.get(&name()).unwrap().unwrap().into())
    };
    (1..).zip(steps).map(apply).collect()
}

#[test]
fn fields_of_version_7_keep_their_bytes_in_both_encodings() {
    let (mut old, mut new) = (Sha256::new(), Sha256::new());
    for (batch, record) in life() {
        let (batch, record) = (encode(codec::BATCH, &batch), encode(codec::RECORD, &record));
        assert_eq!(Record::decode(&record).unwrap().encode_untagged().unwrap(), record);
        for (envelope, bytes) in
            [(upgraded::<LogEntry>(&batch), batch), (upgraded::<Record>(&record), record)]
        {
            old.update(bytes);
            new.update(envelope);
        }
    }
    assert_eq!([short(old), short(new)], ["6a476d85b6da44f2", "6e49de4775437ab6"]);
}

/// A new section or variant changes none of these digests.
#[cfg(feature = "testing")]
#[test]
fn envelopes_of_existing_values_never_change() {
    use crate::testing::formats::{formats, tests::bytes};

    fn digest<T: Enveloped>(names: &[&str]) -> String {
        let mut digest = Sha256::new();
        for name in names {
            let format = formats().into_iter().find(|format| format.name == *name).unwrap();
            for old in (0..1000).filter_map(|seed| (format.sample)(&bytes(seed))) {
                digest.update(upgraded::<T>(&old));
            }
        }
        short(digest)
    }
    let found = [
        digest::<Record>(&["record"]),
        digest::<LogEntry>(&["batch", "extended batch"]),
        digest::<crate::meta::Proposal>(&[
            "meta proposal",
            "namings proposal",
            "layout proposal",
            "annex proposal",
        ]),
        digest::<crate::raft::SummaryHead>(&[
            "meta head with summary",
            "meta head with history",
            "meta head with layout",
            "meta head with annex",
        ]),
    ];
    assert_eq!(
        found,
        ["3c92462ac4c5364b", "f3790d55e538aad0", "98df07a1430fe7ef", "a95e6fd757bd92da"]
    );
}

#[test]
fn value_without_an_old_form_is_written_as_an_envelope() {
    let mut record = Record::from(life().remove(1).1);
    // The old format has room for a cause only beside the details.
    let Record::Live(generation) = &mut record else { panic!("{record:?}") };
    generation.print.set_details(Vec::new()).unwrap();
    assert_eq!(Encoding::of(&record.encode_as(Encoding::Untagged)), Encoding::Envelope);
    assert_eq!(round_trip(&record), record);
}

#[test]
fn unknown_or_repeated_section_is_refused() {
    let mut bytes = Record::from(life().remove(0).1).encode_as(Encoding::Envelope);
    assert_eq!(bytes.pop(), Some(0));
    assert!(matches!(Record::decode(&bytes), Err(CodecError::Truncated)));
    for tag in [5, 200] {
        let error = Record::decode(&[&bytes[..], &[tag, 1, 0]].concat()).unwrap_err().to_string();
        assert!(error.contains(&format!("unexpected tag {tag} in Generation")), "{error}");
    }
}
