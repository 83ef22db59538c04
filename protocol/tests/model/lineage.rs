//! Model-checks what a released unknown outcome passes on, on the real `Machine`.
//!
//! Two different requests share one key, and a provider charges once for each derived key. Any
//! attempt may charge and then be lost, and any indeterminate key may be released, however wrongly.
//! At any time the key gets a new name, as after a renaming or resharding, and the former name is
//! retired once a census finds it unused.

use std::collections::{BTreeSet, HashSet};

use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::internal::command::{Batch, Claim, Command, Outcome, Verdict};
use protocol::internal::lineage::{ATTEMPTS_MAX, AttemptOutcome, Handover};
use protocol::internal::machine::{Machine, MemoryRecords, RecordStore};
use protocol::internal::naming::{NameStatus, Qualifier};
use protocol::internal::record::Record;
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::response::StoredBody;
use protocol::{
    Fence, Fingerprint, HolderId, Millis, RecordName, ShardPosition, StoredResponse, Timestamp,
    Token,
};

const NOW: Timestamp = Timestamp::from_millis(1000);
const GRANTS_MAX: usize = 4;

const TWICE: &str = "a request was charged twice";
const SHARED: &str = "two requests had one derived key";
const UNLISTED: &str = "the timeline lacks an attempt that charged";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Bug {
    #[default]
    None,
    NothingHandedOver,
    RequestsNotCompared,
    HolderReleaseEndsLineage,
    ReleasedNameIsFree,
    CensusSkipsReleased,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Naming {
    #[default]
    Original,
    Draining(Fence),
    Retired,
}

/// The name and the fence from which a key is derived.
type Key = (u8, Fence);

#[derive(Clone, Debug, Default)]
struct World {
    bug: Bug,
    machine: Machine,
    records: MemoryRecords,
    naming: Naming,
    grants: usize,
    holder: Option<(u8, Key, Grant)>,
    /// The request, key and fence of every attempt that reached the provider.
    calls: BTreeSet<(u8, Key, Fence)>,
}

fn name(number: u8) -> RecordName {
    RecordName::from_bytes(vec![number])
}

impl World {
    fn record(&self, number: u8) -> Option<Record> {
        self.records.get(&name(number)).unwrap()
    }

    /// Claims are never delayed here, so every entry can have the same index.
    fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        let batch = Batch { at: NOW, order: None, commands: vec![command] };
        let outputs = self.machine.apply_qualified(&mut self.records, 1, &batch, &[qualifier]);
        outputs.unwrap().remove(0).outcome
    }

    /// Whether the first name is in use. With `bug`, a released record does not count.
    fn has_former_record(&self, boundary: Fence, bug: Bug) -> bool {
        let record = self.record(0).filter(|it| self.bug != bug || it.generation().is_some());
        NameStatus::of(record.as_ref(), boundary).generation_before(boundary).is_some()
    }

    fn claim(mut self, request: u8, takeover: bool) -> Self {
        let (number, qualifier) = match self.naming {
            Naming::Original => (0, None),
            Naming::Draining(boundary)
                if self.has_former_record(boundary, Bug::ReleasedNameIsFree) =>
            {
                (0, Some(Qualifier::FormerName { boundary, takeover, floor: boundary }))
            }
            Naming::Draining(_) | Naming::Retired => (1, None),
        };
        let digest = [if self.bug == Bug::RequestsNotCompared { 0 } else { request }; 32];
        let (retention, lease) = (Retention::Forever, Millis::from_secs(5));
        let claim = Claim::from(protocol::Claim {
            name: name(number),
            operation: None,
            holder: HolderId::of(&[], &self.grants.to_be_bytes()),
            seen: ShardPosition { epoch: 0, index: 1, time: NOW },
            print: Fingerprint { version: 1, digest }.into(),
            lease,
            terms: RecordPolicy {
                retention,
                on_unknown: OnUnknown::FailClosed,
                max_execution: lease,
            },
            naming: 0,
            token: Token::new([0; 16]),
        });
        let outcome = self.apply(Command::Claim(claim), qualifier);
        if let Outcome::Granted { grant, generation, .. } = outcome {
            self.holder = Some((request, (number, generation), grant));
            self.grants += 1;
        }
        self
    }

    /// The holder releases its grant, charges and completes, or charges and loses the response.
    fn holder_steps(&self) -> Option<[Self; 3]> {
        let (request, key, grant) = self.holder?;
        let (name, mut unsent) = (name(key.0), Self { holder: None, ..self.clone() });
        let mut lost = unsent.clone();
        lost.calls.insert((request, key, grant.fence));
        let mut completed = lost.clone();
        unsent.apply(protocol::Command::Release { name: name.clone(), grant }.into(), None);
        if self.bug == Bug::HolderReleaseEndsLineage {
            let before = unsent.record(key.0);
            unsent.records.replace(&name, before.as_ref(), None).unwrap();
        }
        lost.apply(
            protocol::Command::unknown_because(name.clone(), grant, Cause::Reset).into(),
            None,
        );
        let response = StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
        completed.apply(Command::Complete { name, grant, response }, None);
        Some([unsent, completed, lost])
    }

    fn release(mut self, number: u8) -> Option<Self> {
        let is_kept = self.bug != Bug::NothingHandedOver;
        let command = Command::Resolve {
            name: name(number),
            fence: self.record(number)?.generation()?.fence,
            verdict: Verdict::Released(protocol::internal::ReleaseEvidence::Operator),
            by: String::new(),
            reason: String::new(),
            force: true,
            handover: if is_kept { Handover::SameKey } else { Handover::None },
        };
        self.apply(command, Some(Qualifier::KeepDetails));
        Some(self)
    }

    fn renamed(self) -> Self {
        let naming = match self.naming {
            Naming::Original => Naming::Draining(self.machine.last_fence()),
            Naming::Draining(it) if self.has_former_record(it, Bug::CensusSkipsReleased) => {
                self.naming
            }
            Naming::Draining(_) | Naming::Retired => Naming::Retired,
        };
        Self { naming, ..self }
    }

    fn steps(&self) -> Vec<Self> {
        let requests = (0..2).filter(|_| self.grants < GRANTS_MAX);
        let mut steps = Vec::from_iter(requests.map(|it| self.clone().claim(it, true)));
        steps.extend(self.holder_steps().into_iter().flatten());
        steps.extend((0..2).filter_map(|it| self.clone().release(it)));
        steps.push(self.clone().renamed());
        steps
    }

    fn violations(&self) -> BTreeSet<&'static str> {
        let mut found = BTreeSet::new();
        for (request, key, fence) in &self.calls {
            for (other_request, other_key, _) in &self.calls {
                found.extend((request == other_request && key != other_key).then_some(TWICE));
                found.extend((request != other_request && key == other_key).then_some(SHARED));
            }
            let timeline = self.record(key.0).and_then(|it| Some(it.occupant()?.timeline(NOW)));
            let is_listed = timeline.into_iter().flatten().any(|it| {
                (it.fence, it.key_fence) == (*fence, key.1)
                    && it.outcome != AttemptOutcome::NotExecuted
            });
            found.extend((!is_listed).then_some(UNLISTED));
        }
        found
    }

    /// The first request is sent, lost and released.
    fn lose_and_release(self) -> Self {
        let [.., lost] = self.claim(0, true).holder_steps().unwrap();
        lost.release(0).unwrap()
    }
}

/// Explores every state. Returns the violations, and the most calls that reached the provider.
fn explore(bug: Bug) -> (BTreeSet<&'static str>, usize) {
    let (mut visited, mut open) = (HashSet::new(), vec![World { bug, ..World::default() }]);
    let (mut violations, mut calls) = (BTreeSet::new(), 0);
    while let Some(world) = open.pop() {
        violations.extend(world.violations());
        calls = calls.max(world.calls.len());
        open.extend(world.steps().into_iter().filter(|it| {
            let shard = (it.record(0), it.record(1), it.machine.grants);
            visited.insert((shard, it.naming, it.grants, it.holder, it.calls.clone()))
        }));
    }
    (violations, calls)
}

#[test]
fn wrong_releases_never_charge_twice() {
    assert_eq!(explore(Bug::None), (BTreeSet::new(), GRANTS_MAX));
}

#[test]
fn each_rule_is_necessary() {
    for (bug, violation) in [
        (Bug::NothingHandedOver, TWICE),
        (Bug::RequestsNotCompared, SHARED),
        (Bug::HolderReleaseEndsLineage, TWICE),
        (Bug::ReleasedNameIsFree, TWICE),
        (Bug::CensusSkipsReleased, TWICE),
    ] {
        assert!(explore(bug).0.contains(violation), "{bug:?}");
    }
}

#[test]
fn a_retry_that_cannot_use_the_former_name_gets_the_current_one() {
    let refused = World::default().lose_and_release().renamed().claim(0, false);
    assert_eq!(refused.holder, None);
    assert!(matches!(refused.claim(0, false).holder, Some((0, (1, _), _))));
}

#[test]
fn a_full_timeline_keeps_its_first_and_last_attempts() {
    let world = (0..40).fold(World::default(), |world, _| world.lose_and_release());
    let timeline = world.record(0).unwrap().occupant().unwrap().timeline(NOW);
    assert_eq!(timeline.len(), ATTEMPTS_MAX);
    assert!(timeline.iter().map(|it| it.number).eq((1..=16).chain(25..=40)));
}
