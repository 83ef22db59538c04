//! Tests of held keys, trails and released generations.

use crate::annex::{Lookup, LookupResult, QuarantineRule};
use crate::cause::Cause;
use crate::command::{Claim, Import, Verdict};
use crate::decide::{RecordStatus, standing};
use crate::lease::{HolderId, Token};
use crate::lineage::Handover;
use crate::naming::NameStatus;
use crate::record::{Generation, OnUnknown, RecordPolicy, Retention};
use crate::response::{StoredBody, StoredResponse};
use crate::{Fingerprint, Millis, ReleaseEvidence, RequestDigest};

use super::super::*;

const NOW: Timestamp = Timestamp::from_millis(100_000);
const TERMS: RecordPolicy = RecordPolicy {
    retention: Retention::For(Millis::from_secs(3600)),
    on_unknown: OnUnknown::FailClosed,
    max_execution: Millis::from_secs(1),
    expires_unknown: false,
};
const EXEMPT: QuarantineRule = QuarantineRule::Exempt { epoch: 1 };

struct Shard(Machine, MemoryRecords, u64);

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

fn hold(lookup_max_age: Option<u64>) -> QuarantineRule {
    let lookup_max_age = lookup_max_age.map(Millis::from_secs);
    QuarantineRule::Hold { restored_at: Timestamp::from_millis(50_000), lookup_max_age }
}

impl Shard {
    /// A shard in quarantine, whose backup is 60 s old, that holds the key.
    fn holding() -> Self {
        let quarantine = Quarantine { known_until: Timestamp::from_millis(40_000), open: true };
        let machine = Machine { epoch: 1, quarantine: Some(quarantine), ..Machine::default() };
        let mut shard = Self(machine, MemoryRecords::default(), 0);
        assert_eq!((shard.claim(None), shard.record()), (Outcome::Indeterminate, None));
        assert_eq!(shard.claim(Some(hold(None))), Outcome::Indeterminate);
        assert!(shard.generation().is_held());
        shard
    }

    fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        self.2 += 1;
        let batch = Batch { at: NOW, order: None, commands: vec![command] };
        let Ok(mut outputs) = self.0.apply_qualified(&mut self.1, self.2, &batch, &[qualifier]);
        outputs.remove(0).outcome
    }

    fn claim(&mut self, rule: Option<QuarantineRule>) -> Outcome {
        let mut print = RequestDigest::from(Fingerprint { version: 1, digest: [0; 32] });
        print.set_details(b"order 4711".to_vec()).unwrap();
        let claim = Claim {
            name: name(),
            operation: None,
            holder: HolderId::of(b"tests", &self.2.to_be_bytes()),
            seen: ShardPosition { epoch: 1, index: self.2, time: NOW },
            print,
            search_terms: vec![4711],
            provisional: false,
            quarantine: rule,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: Millis::from_secs(2),
            terms: TERMS,
            naming: 0,
            token: Token::new([0; 16]),
        };
        self.apply(Command::Claim(claim), None)
    }

    fn look_up(&mut self, result: LookupResult) {
        let lookup = Lookup::new(NOW, result, None, Some(NOW.plus(Millis::from_secs(self.2))));
        let qualifier = Qualifier::LookedUp { fence: self.generation().fence, lookup };
        self.apply(Command::Expire { name: name() }, Some(qualifier));
    }

    fn record(&self) -> Option<Record> {
        let Ok(record) = self.1.get(&name());
        record
    }

    fn generation(&self) -> Generation {
        let Some(Record::Live(generation)) = self.record() else { panic!("no generation") };
        *generation
    }
}

#[test]
fn a_held_key_is_retryable_only_while_the_reconciler_can_decide_it() {
    let mut shard = Shard::holding();
    assert!(matches!(shard.claim(Some(hold(Some(3600)))), Outcome::InProgress { .. }));
    assert_eq!(shard.claim(Some(hold(Some(59)))), Outcome::Indeterminate, "the backup is older");
    shard.look_up(LookupResult::Error);
    assert!(matches!(shard.claim(Some(hold(Some(3600)))), Outcome::InProgress { .. }));
    shard.look_up(LookupResult::Skipped);
    assert_eq!(shard.claim(Some(hold(Some(3600)))), Outcome::Indeterminate);
    assert_eq!(shard.generation().trail().unwrap().lookups, 2);
}

#[test]
fn every_end_of_the_quarantine_frees_a_held_key_unless_it_may_be_pending() {
    let ends: [fn(&mut Shard); 3] = [
        |shard| drop(shard.claim(Some(EXEMPT))),
        |shard| {
            let ended = Qualifier::QuarantineEnded { epoch: 1 };
            shard.apply(Command::Expire { name: name() }, Some(ended));
        },
        |shard| {
            shard.0.quarantine = None;
            shard.claim(None);
        },
    ];
    for end in ends {
        let mut shard = Shard::holding();
        end(&mut shard);
        assert!(matches!(shard.claim(Some(EXEMPT)), Outcome::Granted { attempt_no: 1, .. }));
        let stored = crate::untagged::Generation::from(shard.generation().clone()).print;
        assert_eq!(stored.quarantine_rule(), None);

        let mut shard = Shard::holding();
        shard.look_up(LookupResult::Inconclusive);
        shard.look_up(LookupResult::Error);
        end(&mut shard);
        assert_eq!(shard.claim(Some(EXEMPT)), Outcome::Indeterminate);
    }
}

#[test]
fn the_end_of_another_quarantine_frees_nothing() {
    let mut shard = Shard::holding();
    assert_eq!(shard.claim(Some(QuarantineRule::Exempt { epoch: 0 })), Outcome::Indeterminate);
    shard.apply(Command::Expire { name: name() }, Some(Qualifier::QuarantineEnded { epoch: 0 }));
    assert!(shard.generation().is_held());
}

#[test]
fn an_import_replaces_a_held_key_under_its_generation() {
    let mut shard = Shard::holding();
    let id = shard.generation().id;
    let import = Import {
        name: name(),
        operation: None,
        print: Fingerprint::UNKNOWN.into(),
        search_terms: Vec::new(),
        terms: TERMS,
        response: StoredResponse { status: 201, headers: Vec::new(), body: StoredBody::Omitted },
        retain_until: None,
        token: Token::new([1; 16]),
    };
    assert_eq!(shard.apply(Command::Import(Box::new(import)), None), Outcome::Kept);
    assert!(matches!(shard.claim(Some(EXEMPT)), Outcome::Replay(it) if it.generation == id));
}

#[test]
fn a_released_generation_keeps_its_details_and_decides_nothing() {
    let mut shard = Shard::holding();
    let (by, reason, fence) = ("ada".to_owned(), String::new(), shard.generation().fence);
    let verdict = Verdict::Released(ReleaseEvidence::Operator);
    let resolve = Command::Resolve {
        name: name(),
        fence,
        verdict,
        by,
        reason,
        force: false,
        handover: Handover::None,
    };
    shard.apply(resolve, Some(Qualifier::KeepDetails));
    let (record, released) = (shard.record().unwrap(), shard.generation());
    assert_eq!(standing(NOW, Some(&record)), RecordStatus::Released);
    assert_eq!((released.cause(), record.search_terms()), (Cause::Quarantined, &[4711][..]));
    assert_eq!(released.trail().unwrap().indeterminate_since, Some(NOW));
    assert_eq!(NameStatus::of(Some(&record), fence).generation, None);
    let tombstone = Record::from(released.tombstone().unwrap());
    assert_eq!(record.due_at(), tombstone.due_at());

    shard.apply(Command::Erase { name: name(), generation: released.id }, None);
    assert_eq!(shard.record(), Some(tombstone));
}
