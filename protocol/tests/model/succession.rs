//! Model-checks two senders with one key, one body and different contexts, on the real `Machine`.
//!
//! They are either two users, who must share no response and no derived key, or one client with a
//! new token, who must still be able to pay. A rejected sender reads the record, and may claim as a
//! successor any number of steps later. An operator may release the key, and drop its derived key.

use std::collections::{BTreeSet, HashSet};

use protocol::cause::Cause;
use protocol::command::{Batch, Claim, Command, Grant, Outcome, Verdict};
use protocol::lineage::{Handover, Tie};
use protocol::machine::{Machine, MemoryRecords, RecordStore};
use protocol::naming::Qualifier;
use protocol::next::{Operation, next};
use protocol::record::{Generation, OnUnknown, Record, Retention};
use protocol::response::StoredBody;
use protocol::untagged::{self, RecordPolicy};
use protocol::{
    Fence, Fingerprint, HolderId, Millis, RecordName, ReleaseEvidence, RequestDigest,
    ShardPosition, StoredResponse, Timestamp, Token,
};

const NOW: Timestamp = Timestamp::from_millis(1000);
const GRANTS_MAX: usize = 3;

const LEAKED: &str = "a sender got the other's response";
const SHARED: &str = "both senders had one derived key";
const STOPPED: &str = "a sender was told to stop, although nothing has run";
const REFUSED: &str = "a released key that passes nothing on was refused";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Bug {
    #[default]
    None,
    RefusedWhileRunning,
    NoSuccessors,
    SuccessorAdoptsContext,
    TieIgnored,
    FenceNotNamed,
}

type Sender = u8;

#[derive(Clone, Debug, Default)]
struct World {
    bug: Bug,
    /// Whether the API gets a derived key.
    is_derived: bool,
    machine: Machine,
    records: MemoryRecords,
    facts: Facts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Facts {
    grants: usize,
    /// The current grant, and the fence of its derived key.
    holder: Option<(Sender, Grant, Fence)>,
    /// The attempts that have reached the API, with those fences.
    calls: BTreeSet<(Sender, Fence)>,
    completed_by: Option<Sender>,
    /// The senders who are about to claim as successors, and the fences that they have read.
    successors: BTreeSet<(Sender, Fence)>,
    /// Whether the operator has dropped the derived key since the latest call.
    is_key_dropped: bool,
    has_final_refusal: bool,
    violations: BTreeSet<&'static str>,
}

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

fn digest(sender: Sender) -> RequestDigest {
    let mut digest = RequestDigest::from(Fingerprint { version: 1, digest: [1; 32] });
    digest.set_details(vec![1]).unwrap();
    digest.set_context(vec![sender]);
    digest
}

impl World {
    fn record(&self) -> Option<Record> {
        self.records.get(&name()).unwrap()
    }

    fn generation(&self) -> Option<Generation> {
        let Record::Live(generation) = self.record()? else { return None };
        Some(*generation)
    }

    fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        let batch = Batch { at: NOW, order: None, commands: vec![command] };
        let outputs = self.machine.apply_qualified(&mut self.records, 1, &batch, &[qualifier]);
        outputs.unwrap().remove(0).outcome
    }

    fn claim(mut self, sender: Sender, print: RequestDigest) -> Self {
        let lease = Millis::from_secs(5);
        let mut claim = Claim::from(untagged::Claim {
            name: name(),
            operation: None,
            holder: HolderId::of(&[], &self.facts.grants.to_be_bytes()),
            seen: ShardPosition { epoch: 0, index: 1, time: NOW },
            print: Fingerprint::UNKNOWN.into(),
            lease,
            terms: RecordPolicy {
                retention: Retention::Forever,
                on_unknown: OnUnknown::FailClosed,
                max_execution: lease,
            },
            naming: 0,
            token: Token::new([0; 16]),
        });
        claim.print = print;

        match self.apply(Command::Claim(claim.clone()), None) {
            Outcome::Granted { grant, generation, .. } => {
                assert_eq!(self.generation().unwrap().print.predecessor(), None);
                self.facts.holder = Some((sender, grant, generation));
                self.facts.grants += 1;
            }
            Outcome::Replay(_) if self.facts.completed_by != Some(sender) => {
                self.facts.violations.insert(LEAKED);
            }
            Outcome::Reused { .. } => self.review(sender, &claim),
            _ => {}
        }
        self
    }

    /// What the sender of a rejected claim does.
    fn review(&mut self, sender: Sender, claim: &Claim) {
        let record = self.record().unwrap();
        let next = next(&record, &Operation::of_claim(claim, Millis::ZERO), NOW);
        if next.is_some_and(|it| it.is_pending()) && self.bug != Bug::RefusedWhileRunning {
            return;
        }

        let generation = self.generation().unwrap();
        let is_released = record.generation().is_none();
        let is_tied = match generation.tie(&claim.print, None) {
            Some(Tie::Key) => self.is_derived && self.bug != Bug::TieIgnored,
            Some(Tie::Journal | Tie::Restore) => true,
            None => false,
        };
        if is_released && !is_tied && self.bug != Bug::NoSuccessors {
            self.facts.successors.insert((sender, generation.fence));
            return;
        }

        self.facts.has_final_refusal = true;
        if is_released && (!self.is_derived || self.facts.is_key_dropped) {
            self.facts.violations.insert(REFUSED);
        }
    }

    fn succeed(mut self, sender: Sender, read: Fence) -> Self {
        self.facts.successors.remove(&(sender, read));
        let print = match self.bug {
            Bug::SuccessorAdoptsContext => digest(1 - sender),
            Bug::FenceNotNamed => digest(sender).succeeding(self.generation().unwrap().fence),
            _ => digest(sender).succeeding(read),
        };
        self.claim(sender, print)
    }

    /// The holder releases its grant, completes, or loses the response.
    fn holder_steps(&self) -> Option<[Self; 3]> {
        let mut unsent = self.clone();
        let (sender, grant, key) = unsent.facts.holder.take()?;
        let mut lost = unsent.clone();
        lost.facts.calls.insert((sender, key));
        lost.facts.is_key_dropped = false;
        let mut completed = lost.clone();
        completed.facts.completed_by = Some(sender);

        unsent.apply(untagged::Command::Release { name: name(), grant }.into(), None);
        lost.apply(untagged::Command::unknown_because(name(), grant, Cause::Reset).into(), None);
        let response = StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
        completed.apply(Command::Complete { name: name(), grant, response }, None);
        Some([unsent, completed, lost])
    }

    fn release(mut self, handover: Handover) -> Option<Self> {
        let command = Command::Resolve {
            name: name(),
            fence: self.generation()?.fence,
            verdict: Verdict::Released(ReleaseEvidence::Operator),
            by: String::new(),
            reason: String::new(),
            force: true,
            handover,
        };
        let outcome = self.apply(command, Some(Qualifier::KeepDetails));
        self.facts.is_key_dropped = handover.changes_key();
        matches!(outcome, Outcome::Resolved { .. }).then_some(self)
    }

    fn steps(&self) -> Vec<Self> {
        let mut steps = Vec::from_iter(self.holder_steps().into_iter().flatten());
        let handovers = [Handover::SameKey, Handover::DropKeys];
        steps.extend(handovers.into_iter().filter_map(|it| self.clone().release(it)));
        if self.facts.grants < GRANTS_MAX {
            steps.extend([0, 1].map(|sender| self.clone().claim(sender, digest(sender))));
            let successors = self.facts.successors.iter();
            steps.extend(successors.map(|(sender, read)| self.clone().succeed(*sender, *read)));
        }
        steps
    }

    fn violations(&self) -> impl Iterator<Item = &'static str> {
        let Facts { calls, holder, has_final_refusal, violations, .. } = &self.facts;
        let is_shared = calls.iter().any(|(sender, key)| calls.contains(&(1 - sender, *key)));
        let is_stopped = *has_final_refusal && calls.is_empty() && holder.is_none();
        let found = [(self.is_derived && is_shared, SHARED), (is_stopped, STOPPED)];
        let found = found.into_iter().filter_map(|(holds, text)| holds.then_some(text));
        violations.iter().copied().chain(found)
    }
}

/// Explores every state. Returns the violations, and whether the senders ever both reach the API.
fn explore(bug: Bug, is_derived: bool) -> (BTreeSet<&'static str>, bool) {
    let mut visited = HashSet::new();
    let mut open = vec![World { bug, is_derived, ..World::default() }];
    let mut violations = BTreeSet::new();
    let mut has_succession = false;
    while let Some(world) = open.pop() {
        violations.extend(world.violations());
        let senders = BTreeSet::from_iter(world.facts.calls.iter().map(|(sender, _)| sender));
        has_succession |= senders.len() == 2;
        let steps = world.steps().into_iter();
        open.extend(steps.filter(|it| visited.insert((it.record(), it.facts.clone()))));
    }
    (violations, has_succession)
}

#[test]
fn other_context_withholds_a_response_and_stops_no_payment() {
    for is_derived in [false, true] {
        assert_eq!(explore(Bug::None, is_derived), (BTreeSet::new(), true), "{is_derived}");
    }
}

#[test]
fn each_rule_is_necessary() {
    for (bug, is_derived, violation) in [
        (Bug::RefusedWhileRunning, false, STOPPED),
        (Bug::NoSuccessors, false, REFUSED),
        (Bug::NoSuccessors, true, REFUSED),
        (Bug::SuccessorAdoptsContext, false, LEAKED),
        (Bug::TieIgnored, true, SHARED),
        (Bug::FenceNotNamed, true, SHARED),
    ] {
        assert!(explore(bug, is_derived).0.contains(violation), "{bug:?}");
    }
}
