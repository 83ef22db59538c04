//! Tests of command ordering, shard time, fence allocation and store errors.

mod annex;

use crate::Fingerprint;
use crate::cause::Cause;
use crate::command::{Claim, Grant, ShardCommand};
use crate::lease::{HolderId, Token};
use crate::record::{OnUnknown, RecordPolicy, Retention, Tombstone, Watermark};
use crate::time::Millis;

use super::*;

#[test]
fn batch_commands_see_the_effects_of_earlier_ones() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    let decided = apply(&mut machine, &mut records, 1, 1000, vec![claim("a", 1), claim("a", 2)]);
    assert!(matches!(decided[0].outcome, Outcome::Granted { .. }));
    assert!(matches!(decided[1].outcome, Outcome::InProgress { .. }));
}

/// Such a command should never reach the log, but must not stop a replica if it does.
#[test]
fn a_command_for_a_name_that_is_too_long_changes_nothing() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    let long = "a".repeat(crate::scope::NAME_BYTES_MAX + 1);
    let commands = vec![claim(&long, 1), expire(&long), claim("b", 1)];
    let decided = apply(&mut machine, &mut records, 1, 1000, commands);
    assert_eq!(
        (&decided[0].outcome, &decided[1].outcome),
        (&Outcome::Conflict, &Outcome::Conflict)
    );
    assert!(matches!(decided[2].outcome, Outcome::Granted { .. }));
    assert_eq!(records.iter().count(), 1);
}

#[test]
fn every_output_carries_the_position_of_its_entry() {
    let (mut machine, mut records) = (Machine { epoch: 4, ..Machine::default() }, no_records());
    let decided = apply(&mut machine, &mut records, 9, 1000, vec![expire("a"), expire("b")]);
    let position = ShardPosition { epoch: 4, index: 9, time: Timestamp::from_millis(1000) };
    assert!(decided.iter().all(|decided| decided.basis == position));
}

#[test]
fn shard_time_never_goes_back() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    apply(&mut machine, &mut records, 1, 5000, vec![]);
    let decided = apply(&mut machine, &mut records, 2, 1000, vec![expire("a")]);
    assert_eq!(decided[0].basis.time, Timestamp::from_millis(5000));
    assert_eq!(machine.time, Timestamp::from_millis(5000));
}

#[test]
fn fences_are_counted_by_the_shard_within_its_restore_epoch() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    let commands = vec![claim("a", 1), claim("a", 2), claim("b", 1)];
    let decided = apply(&mut machine, &mut records, 1, 1000, commands);
    assert_eq!(fence_of(&decided[0]), Fence::new(0, 1));
    assert_eq!(fence_of(&decided[2]), Fence::new(0, 2));
    assert_eq!(machine.grants, 2);

    machine.epoch = 1;
    let mut claim = claim("c", 1);
    if let Command::Claim(claim) = &mut claim {
        claim.seen.epoch = 1;
    }
    let decided = apply(&mut machine, &mut records, 2, 1000, vec![claim]);
    assert_eq!(fence_of(&decided[0]), Fence::new(1, 3));
}

#[test]
fn a_fault_of_the_store_stops_the_batch_and_leaves_the_machine_as_it_was() {
    let before = Machine { time: Timestamp::from_millis(7), ..Machine::default() };
    let mut machine = before;
    let mut records = Broken { records: no_records(), writes_left: 1 };
    let at = Timestamp::from_millis(1000);
    let batch = Batch { at, order: None, commands: vec![claim("a", 1), claim("b", 1)] };
    assert_eq!(machine.apply(&mut records, 1, &batch), Err("the disk is gone"));
    assert_eq!(machine, before);
}

#[test]
fn due_records_are_ordered_oldest_first_and_limited() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    apply(&mut machine, &mut records, 1, 1000, vec![claim("late", 1)]);
    apply(&mut machine, &mut records, 2, 500, vec![claim("late too", 1)]);
    let mut short = claim("early", 1);
    if let Command::Claim(claim) = &mut short {
        claim.lease = Millis::new(2000);
    }
    apply(&mut machine, &mut records, 3, 1000, vec![short]);

    let due = |until, limit| records.due(Timestamp::from_millis(until), limit);
    assert_eq!(due(2999, 10), vec![]);
    assert_eq!(due(3000, 10), vec![name("early")]);
    assert_eq!(due(11_000, 2), vec![name("early"), name("late")]);
    assert_eq!(due(11_000, 10).len(), 3);
    assert_eq!(records.iter().count(), 3);
}

#[test]
fn a_record_leaves_the_index_of_due_records_when_it_leaves_its_state() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    let decided = apply(&mut machine, &mut records, 1, 1000, vec![claim("a", 1)]);
    let Outcome::Granted { grant, .. } = decided[0].outcome else { panic!("it was granted") };
    let later = Timestamp::from_millis(1_000_000);
    assert_eq!(records.due(later, 10), vec![name("a")]);
    let unknown = Command::Unknown { name: name("a"), grant, cause: Cause::Reported };
    apply(&mut machine, &mut records, 2, 2000, vec![unknown]);
    assert_eq!(records.due(later, 10), vec![]);
}

/// A store that fails after some writes.
struct Broken {
    records: MemoryRecords,
    writes_left: usize,
}

impl RecordStore for Broken {
    type Error = &'static str;

    fn get(&self, name: &RecordName) -> Result<Option<Record>, Self::Error> {
        let Ok(record) = self.records.get(name);
        Ok(record)
    }

    fn replace(
        &mut self,
        name: &RecordName,
        before: Option<&Record>,
        after: Option<&Record>,
    ) -> Result<(), Self::Error> {
        self.writes_left = self.writes_left.checked_sub(1).ok_or("the disk is gone")?;
        let Ok(()) = self.records.replace(name, before, after);
        Ok(())
    }
}

fn apply(
    machine: &mut Machine,
    records: &mut MemoryRecords,
    index: u64,
    at: u64,
    commands: Vec<Command>,
) -> Vec<CommandOutput> {
    let batch = Batch { at: Timestamp::from_millis(at), order: None, commands };
    let Ok(decided) = machine.apply(records, index, &batch);
    decided
}

fn fence_of(decided: &CommandOutput) -> Fence {
    match decided.outcome {
        Outcome::Granted { grant: Grant { fence, .. }, .. } => fence,
        ref other => panic!("not granted but {other:?}"),
    }
}

fn claim(key: &str, attempt: u8) -> Command {
    Command::Claim(Claim {
        naming: 0,
        operation: None,
        name: name(key),
        holder: HolderId::of(b"tests", &[attempt]),
        seen: ShardPosition { epoch: 0, index: 0, time: Timestamp::from_millis(1000) },
        print: Fingerprint { version: 1, digest: [0; 32] }.into(),
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        keeps_attempts: false,
        caller_tag_bytes: 0,
        journal: None,
        lookup_max_age: None,
        lease: Millis::new(10_000),
        terms: RecordPolicy {
            retention: Retention::Forever,
            on_unknown: OnUnknown::FailClosed,
            max_execution: Millis::new(60_000),
            expires_unknown: false,
        },
        token: Token::new([attempt; 16]),
    })
}

fn expire(key: &str) -> Command {
    Command::Expire { name: name(key) }
}

fn name(key: &str) -> RecordName {
    RecordName::from_bytes(key.as_bytes().to_vec())
}

fn no_records() -> MemoryRecords {
    MemoryRecords::default()
}

#[test]
fn shard_being_restored_rejects_other_commands() {
    let (mut machine, mut records) = (Machine::default(), no_records());
    let known_until = Timestamp::from_millis(7);
    order(
        &mut machine,
        &mut records,
        ShardCommand::Restore { epoch: 2, known_until, time: known_until },
    );
    assert_eq!((machine.epoch, machine.time), (2, known_until));
    let tombstone = Tombstone {
        watermark: Watermark { index: 900, time: known_until },
        keep_until: known_until,
        history: Vec::new(),
    };
    let record = || Box::new(Record::Tombstone(tombstone.clone()));
    let restore = || Command::Restore { name: claim("a", 1).name().clone(), record: record() };
    let responses =
        outcomes(apply(&mut machine, &mut records, 2, 8, vec![claim("a", 1), restore()]));
    assert_eq!(responses, [Outcome::Restoring, Outcome::Kept]);
    // A command for another epoch is ignored, and quarantine cannot end before the shard opens.
    order(&mut machine, &mut records, ShardCommand::Open { epoch: 1 });
    order(&mut machine, &mut records, ShardCommand::EndQuarantine { epoch: 2 });
    assert_eq!(machine.quarantine, Some(Quarantine { known_until, open: false }));
    order(&mut machine, &mut records, ShardCommand::Open { epoch: 2 });
    let responses =
        outcomes(apply(&mut machine, &mut records, 3, 9, vec![claim("a", 1), restore()]));
    assert_eq!(responses, [Outcome::Indeterminate, Outcome::Conflict]);
    order(&mut machine, &mut records, ShardCommand::EndQuarantine { epoch: 2 });
    assert_eq!((machine.quarantine, machine.claimable_from), (None, 50));
}

#[test]
fn a_shard_that_has_granted_anything_is_not_restored() {
    let mut records = no_records();
    let used = Machine { grants: 1, ..Machine::default() };
    let opened = Machine {
        epoch: 1,
        quarantine: Some(Quarantine { known_until: Timestamp::ZERO, open: true }),
        ..Machine::default()
    };
    for before in [used, opened] {
        let mut machine = before;
        let (known_until, time) = (Timestamp::ZERO, Timestamp::from_millis(9));
        order(&mut machine, &mut records, ShardCommand::Restore { epoch: 4, known_until, time });
        assert_eq!(machine, before);
    }
}

/// Applies an entry that holds only a shard command, at index 50.
fn order(machine: &mut Machine, records: &mut MemoryRecords, order: ShardCommand) {
    let batch = Batch { at: Timestamp::ZERO, order: Some(order), commands: Vec::new() };
    let Ok(_) = machine.apply(records, 50, &batch);
}

fn outcomes(decided: Vec<CommandOutput>) -> Vec<Outcome> {
    decided.into_iter().map(|decided| decided.outcome).collect()
}
