//! Drives a shard with clocks that step, and judges it by real time.

mod journals;
mod lag;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::command::{Batch, Claim, Command, Grant, Import, Outcome, ShardCommand, Verdict};
use crate::journal::JournalClaim;
use crate::lineage::Handover;
use crate::machine::{Directive, ExtendedMachine, LogEntry, MemoryRecords, RecordStore};
use crate::response::{StoredBody, StoredResponse};
use crate::{
    Fingerprint, HolderId, RecordName, RecordPolicy, ReleaseEvidence, ShardPosition, Token,
};

const START: u64 = 1_800_000_000_000;
const LEASE: u64 = 10_000;
const RETENTION: u64 = 60_000;
const DRAIN: u64 = LEASE + 20_000 + 1000;
const DAY: i64 = 86_400_000;

const TERMS: RecordPolicy = RecordPolicy {
    retention: Retention::For(Millis::new(RETENTION)),
    on_unknown: OnUnknown::FailClosed,
    max_execution: Millis::new(20_000),
    expires_unknown: false,
};

const TAKEOVER: RecordPolicy = RecordPolicy {
    on_unknown: OnUnknown::Takeover {
        downstream_retention: Millis::new(3_600_000),
        by_client_key: true,
    },
    ..TERMS
};

/// A shard and its leader.
#[derive(Default)]
struct Shard {
    state: ExtendedMachine,
    records: MemoryRecords,
    index: u64,
    /// Real time since the start, now and at the last entry.
    real: u64,
    real_at_entry: u64,
    /// How far the leader's clock is ahead of real time.
    error: i64,
    /// 0 for a leader of an earlier release.
    era: u64,
    may_lag: bool,
    /// Whether feature version 15 is active.
    corrects_all: bool,
    /// See [`Directive::Lag`].
    lag: Option<Millis>,
}

impl Shard {
    fn new() -> Self {
        Self { era: 1, corrects_all: true, ..Self::default() }
    }

    fn clock(&self) -> Timestamp {
        Timestamp::from_millis((START + self.real).saturating_add_signed(self.error))
    }

    fn set_clock(&mut self, error: i64) {
        (self.error, self.era) = (error, self.era + 1);
        self.append(None, Vec::new());
    }

    fn append(&mut self, order: Option<ShardCommand>, commands: Vec<Command>) -> Vec<Outcome> {
        let measured = self.state.machine.time.plus(Millis::new(self.real - self.real_at_entry));
        let measured_in = self.state.extension.clock.era();
        let reading = ClockReading::new(self.era, self.may_lag, measured, measured_in);
        let mut directives = Vec::from_iter((self.era > 0).then_some(Directive::Clock(reading)));
        directives.extend(self.corrects_all.then_some(Directive::CorrectAll));
        directives.extend(self.lag.map(Directive::Lag));
        let batch = Batch { at: self.clock(), order, commands };
        (self.index, self.real_at_entry) = (self.index + 1, self.real);
        let entry = LogEntry::new(batch, directives);
        let Ok(outputs) = self.state.apply(&mut self.records, self.index, &entry);
        outputs.into_iter().map(|output| output.outcome).collect()
    }

    fn submit(&mut self, command: Command) -> Outcome {
        self.append(None, vec![command]).remove(0)
    }

    fn claim(&mut self, key: u8, terms: RecordPolicy) -> Outcome {
        self.claim_with(key, terms, None)
    }

    /// Claims as a new holder, and again if the first copy is superseded.
    fn claim_with(
        &mut self,
        key: u8,
        terms: RecordPolicy,
        journal: Option<&JournalClaim>,
    ) -> Outcome {
        let mut copy = || {
            let (epoch, index) = (self.state.machine.epoch, self.index);
            let time = self.clock().max(self.state.machine.time);
            self.submit(Command::Claim(Claim {
                name: name(key),
                operation: None,
                holder: HolderId::of(b"", &index.to_le_bytes()),
                seen: ShardPosition { epoch, index, time },
                print: Fingerprint::UNKNOWN.into(),
                search_terms: Vec::new(),
                provisional: false,
                quarantine: None,
                keeps_attempts: journal.is_some(),
                caller_tag_bytes: 0,
                journal: journal.cloned().map(Box::new),
                lookup_max_age: None,
                lease: Millis::new(LEASE),
                terms,
                naming: 0,
                token: Token::new([key; 16]),
            }))
        };
        match copy() {
            Outcome::Superseded => copy(),
            outcome => outcome,
        }
    }

    fn grant(&mut self, key: u8, terms: RecordPolicy) -> Grant {
        match self.claim(key, terms) {
            Outcome::Granted { grant, .. } => grant,
            other => panic!("not granted: {other:?}"),
        }
    }

    fn complete(&mut self, key: u8, grant: Grant) {
        let command = Command::Complete { name: name(key), grant, response: response() };
        assert_eq!(self.submit(command), Outcome::Completed);
    }

    fn release(&mut self, key: u8, fence: Fence) -> Outcome {
        let (by, reason, verdict) =
            (String::new(), String::new(), Verdict::Released(ReleaseEvidence::Operator));
        self.submit(Command::Resolve {
            name: name(key),
            fence,
            verdict,
            by,
            reason,
            force: false,
            handover: Handover::None,
        })
    }

    /// Does what the leader does after a step back.
    fn touch(&mut self, keys: std::ops::Range<u8>) {
        self.append(None, keys.map(|key| Command::Expire { name: name(key) }).collect());
    }
}

fn name(key: u8) -> RecordName {
    RecordName::from_bytes(vec![key])
}

fn response() -> StoredResponse {
    StoredResponse { status: 201, headers: Vec::new(), body: StoredBody::Omitted }
}

#[derive(Clone, Copy, Debug)]
enum Key {
    Free,
    Granted { at: u64, grant: Grant },
    Completed { at: u64 },
}

/// Makes one request and checks that nothing has ended early by real time.
fn request(shard: &mut Shard, random: &mut StdRng, key: u8, known: Key) -> Key {
    let now = shard.real;
    match known {
        Key::Granted { grant, .. } if random.random_bool(0.2) => {
            shard.complete(key, grant);
            Key::Completed { at: now }
        }
        Key::Granted { at, grant } if random.random_bool(0.5) => {
            let is_released = matches!(shard.release(key, grant.fence), Outcome::Resolved { .. });
            assert!(!is_released || now >= at + DRAIN, "released after {} ms", now - at);
            if is_released { Key::Free } else { known }
        }
        _ => match (shard.claim(key, TERMS), known) {
            (Outcome::Granted { grant, .. }, Key::Free) => Key::Granted { at: now, grant },
            (Outcome::Granted { grant, .. }, Key::Completed { at }) if now >= at + RETENTION => {
                Key::Granted { at: now, grant }
            }
            (Outcome::Indeterminate, Key::Granted { at, .. }) if now >= at + LEASE => known,
            (Outcome::InProgress { .. }, Key::Granted { .. })
            | (Outcome::Replay(_), Key::Completed { .. }) => known,
            (outcome, _) => panic!("{outcome:?} at {now} for {known:?}"),
        },
    }
}

#[test]
fn no_sequence_of_steps_ends_a_deadline_early_and_all_end_afterwards() {
    const ERRORS: [i64; 9] = [0, 0, 5000, -5000, 45_000, -45_000, 2 * DAY, -2 * DAY, 3650 * DAY];
    for seed in 0..300 {
        let (mut random, mut shard) = (StdRng::seed_from_u64(seed), Shard::new());
        shard.corrects_all = seed % 2 == 0;
        let mut keys = [Key::Free; 6];
        let step_rate = [0.02, 0.1, 0.5][seed as usize % 3];
        for _ in 0..300 {
            shard.real += random.random_range(1..2000);
            if random.random_bool(step_rate) {
                shard.set_clock(ERRORS[random.random_range(0..ERRORS.len())]);
            }
            let key = random.random_range(0..keys.len());
            keys[key] = request(&mut shard, &mut random, key as u8, keys[key]);
        }
        assert!(shard.state.extension.clock.steps.len() <= STEPS_MAX);
        shard.set_clock(0);
        shard.touch(0..6);
        shard.real += 3 * RETENTION;
        for (key, known) in (0..).zip(keys) {
            if let Key::Granted { grant, .. } = known {
                let outcome = shard.release(key, grant.fence);
                assert!(matches!(outcome, Outcome::Resolved { .. }), "seed {seed}: {outcome:?}");
            }
            let outcome = shard.claim(key, TERMS);
            assert!(matches!(outcome, Outcome::Granted { .. }), "seed {seed}: {outcome:?}");
        }
    }
}

#[test]
fn retention_resumes_where_it_was_before_a_step() {
    let mut shard = Shard::new();
    let grant = shard.grant(0, TERMS);
    shard.complete(0, grant);
    shard.real += 20_000;
    shard.set_clock(2 * DAY);
    shard.real = RETENTION - 1;
    assert!(matches!(shard.claim(0, TERMS), Outcome::Replay(_)));
    shard.real = RETENTION;
    shard.grant(0, TERMS);
}

#[test]
fn new_era_at_the_measured_time_is_no_step() {
    let mut shard = Shard::new();
    shard.grant(0, TERMS);
    shard.real += 3_600_000;
    shard.set_clock(300);
    assert_eq!(shard.state.extension.clock.steps, []);
}

#[test]
fn future_shard_time_of_an_earlier_release_is_repaired() {
    let mut shard = Shard::default();
    let week = RecordPolicy { retention: Retention::For(Millis::new(7 * DAY as u64)), ..TERMS };
    let grant = shard.grant(0, week);
    shard.complete(0, grant);
    shard.error = 2 * DAY;
    shard.touch(0..1);
    shard.error = 0;
    let (crashed, grant) = (shard.grant(1, TERMS), shard.grant(2, TERMS));
    shard.complete(2, grant);
    shard.real += 2 * DRAIN;
    assert!(matches!(shard.claim(1, TERMS), Outcome::InProgress { .. }), "shard time stands");
    assert_eq!(shard.state.extension, Default::default());

    shard.set_clock(0);
    assert_eq!(shard.state.machine.time, shard.clock());
    assert!(shard.state.extension.clock.rewound_from(shard.clock()).is_some());
    shard.touch(0..3);
    shard.real += LEASE;
    assert_eq!(shard.records.due(shard.clock(), 9), [name(1)]);
    assert_eq!(shard.claim(1, TERMS), Outcome::Indeterminate);
    shard.real += RETENTION;
    assert!(matches!(shard.release(1, crashed.fence), Outcome::Resolved { .. }));
    shard.grant(2, TERMS);
    shard.real = 7 * DAY as u64 - 1;
    assert!(matches!(shard.claim(0, week), Outcome::Replay(_)));
}

#[test]
fn takeover_ends_when_shard_time_may_be_behind_real_time() {
    let back: fn(&mut Shard) = |shard| shard.set_clock(-DAY);
    let lags: fn(&mut Shard) = |shard| shard.may_lag = true;
    let forward: fn(&mut Shard) = |shard| shard.set_clock(5000);
    for (fault, takes_over) in [(back, false), (lags, false), (forward, true)] {
        let mut shard = Shard::new();
        shard.grant(0, TAKEOVER);
        fault(&mut shard);
        shard.grant(1, TAKEOVER);
        shard.real += LEASE;
        assert_eq!(matches!(shard.claim(0, TAKEOVER), Outcome::Granted { .. }), takes_over);
        shard.grant(1, TAKEOVER);
    }
}

#[test]
fn restored_record_outlasts_a_wrong_clock_of_the_new_cluster() {
    let mut lost = Shard::new();
    let grant = lost.grant(0, TERMS);
    lost.complete(0, grant);
    let Ok(record) = lost.records.get(&name(0));
    for (error, takes_over) in [(2 * DAY, false), (-2 * DAY, false), (5000, true)] {
        let mut shard = Shard { error, ..Shard::new() };
        shard.touch(0..1);
        let time = lost.clock();
        shard.append(Some(ShardCommand::Restore { epoch: 1, known_until: time, time }), Vec::new());
        shard.submit(Command::Restore { name: name(0), record: record.clone().unwrap().into() });
        shard.append(Some(ShardCommand::Open { epoch: 1 }), Vec::new());
        shard.real = RETENTION - 1;
        assert!(matches!(shard.claim(0, TERMS), Outcome::Replay(_)), "{error}");
        assert_eq!(matches!(shard.claim(1, TAKEOVER), Outcome::Granted { .. }), takes_over);
    }
}

#[test]
fn step_does_not_skip_the_stated_end_of_an_import() {
    let mut shard = Shard::new();
    shard.submit(Command::Import(Box::new(Import {
        name: name(0),
        operation: None,
        print: Fingerprint::UNKNOWN.into(),
        search_terms: Vec::new(),
        terms: RecordPolicy { retention: Retention::Forever, ..TERMS },
        response: response(),
        retain_until: Some(shard.clock().plus(Millis::new(5000))),
        token: Token::new([0; 16]),
    })));
    shard.set_clock(2 * DAY);
    shard.real = 4999;
    assert!(matches!(shard.claim(0, TERMS), Outcome::Replay(_)));
    shard.real = 5000;
    shard.grant(0, TERMS);
}

#[test]
fn step_forward_does_not_end_an_unknown_outcome_early() {
    let retention = Retention::For(Millis::new(7 * DAY as u64));
    let terms = RecordPolicy { retention, expires_unknown: true, ..TERMS };
    let mut shard = Shard::new();
    shard.grant(1, terms);
    shard.real += LEASE;
    assert_eq!(shard.claim(1, terms), Outcome::Indeterminate);

    // By then, a record that waits for an operator would need no correction.
    shard.real += 2 * DAY as u64;
    shard.append(None, Vec::new());
    shard.set_clock(30 * DAY);
    shard.real += 4 * DAY as u64;
    assert_eq!(shard.claim(1, terms), Outcome::Indeterminate);

    shard.real += 4 * DAY as u64;
    shard.grant(1, terms);
}
