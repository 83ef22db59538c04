//! Model-checks what follows a lookup's hit, on the real `Machine` and `Reconciliation`.
//!
//! The API may give any answers in any order, as one with a lagging replica does. An operator's
//! lookup runs beside the reconciler's, a leader may lose its progress, and a verdict may be late.

use protocol::annex::{Lookup, LookupResult};
use protocol::cause::Cause;
use protocol::command::{Batch, Claim, Command, Outcome, Verdict};
use protocol::lineage::Handover;
use protocol::machine::{Machine, MemoryRecords, RecordStore};
use protocol::naming::Qualifier;
use protocol::reconcile::{Finding, Reconciliation, ReleasePolicy};
use protocol::record::{Generation, OnUnknown, Retention};
use protocol::untagged::{self, RecordPolicy};
use protocol::{Fingerprint, HolderId, Millis, RecordName, ShardPosition, Timestamp, Token};

const STEPS: usize = 5;
const RELEASE: ReleasePolicy = ReleasePolicy { after: Millis::ZERO, confirmations: 1 };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Hit,
    /// The record is not told of this one.
    UnrecordedHit,
    OperatorsHit,
    Pending,
    Miss,
    NewLeader,
    VerdictArrives,
}

#[derive(Clone)]
struct World {
    records_hits: bool,
    machine: Machine,
    records: MemoryRecords,
    now: Timestamp,
    progress: Option<Reconciliation>,
    verdict: Option<Verdict>,
    /// Whether the reconciler has seen a hit that the record lacks.
    knows_hit: bool,
    has_recorded_hit: bool,
    was_pending: bool,
}

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

impl World {
    fn blocked(records_hits: bool) -> Self {
        let mut world = Self {
            records_hits,
            machine: Machine::default(),
            records: MemoryRecords::default(),
            now: Timestamp::from_millis(1000),
            progress: None,
            verdict: None,
            knows_hit: false,
            has_recorded_hit: false,
            was_pending: false,
        };
        let lease = Millis::from_secs(5);
        let claim = Claim::from(untagged::Claim {
            name: name(),
            operation: None,
            holder: HolderId::of(&[], &[]),
            seen: ShardPosition { epoch: 0, index: 1, time: world.now },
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
        let Outcome::Granted { grant, .. } = world.apply(Command::Claim(claim), None) else {
            panic!("the key is new")
        };
        world.apply(untagged::Command::unknown_because(name(), grant, Cause::Reset).into(), None);
        world
    }

    fn generation(&self) -> Option<Generation> {
        self.records.get(&name()).unwrap()?.generation().cloned()
    }

    fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        let batch = Batch { at: self.now, order: None, commands: vec![command] };
        let outputs = self.machine.apply_qualified(&mut self.records, 1, &batch, &[qualifier]);
        outputs.unwrap().remove(0).outcome
    }

    fn note(&mut self, generation: &Generation, result: LookupResult) {
        let fence = generation.fence;
        let lookup = Lookup::new(self.now, result, Some(200), Some(self.now));
        let is_hit = result == LookupResult::Ambiguous;
        self.has_recorded_hit |= is_hit;
        let qualifier = match is_hit && self.records_hits {
            true => Qualifier::Hit { fence, lookup },
            false => Qualifier::LookedUp { fence, lookup },
        };
        self.apply(Command::Expire { name: name() }, Some(qualifier));
    }

    fn observe(&mut self, generation: &Generation, finding: Finding) {
        let read = ShardPosition { epoch: 0, index: 1, time: self.now };
        let progress = self.progress.get_or_insert_with(|| Reconciliation::new(generation));
        let verdict = progress.observe(read, finding, Some(RELEASE));
        assert!(verdict.is_none() || !self.knows_hit, "the reconciler has forgotten its hit");
        self.verdict = verdict.or(self.verdict.take());
    }

    fn step(mut self, step: Step, generation: &Generation) -> Self {
        self.now = self.now.plus(Millis::from_secs(60));
        match step {
            Step::Hit | Step::UnrecordedHit => {
                self.observe(generation, Finding::Ambiguous);
                self.knows_hit = true;
                if step == Step::Hit {
                    self.note(generation, LookupResult::Ambiguous);
                }
            }
            Step::OperatorsHit => self.note(generation, LookupResult::Ambiguous),
            Step::Pending => {
                self.was_pending = true;
                self.observe(generation, Finding::Inconclusive);
                self.note(generation, LookupResult::Inconclusive);
            }
            Step::Miss => {
                self.observe(generation, Finding::NotFound);
                self.note(generation, LookupResult::NotFound);
            }
            Step::NewLeader => (self.progress, self.knows_hit) = (None, false),
            Step::VerdictArrives => {
                let Some(verdict) = self.verdict.take() else { return self };
                let command = Command::Resolve {
                    name: name(),
                    fence: generation.fence,
                    verdict,
                    by: String::new(),
                    reason: String::new(),
                    force: false,
                    handover: Handover::SameKey,
                };
                self.apply(command, None);
            }
        }
        self
    }

    /// The worlds in which the reconciler has released the key within `steps`.
    fn releases(self, steps: usize) -> Vec<Self> {
        use Step::{Hit, Miss, NewLeader, OperatorsHit, Pending, UnrecordedHit, VerdictArrives};
        let Some(generation) = self.generation() else { return vec![self] };
        let is_safe = generation.trail().is_none_or(|trail| !trail.may_be_pending);
        assert!(!(is_safe && self.has_recorded_hit && self.records_hits), "no force is needed");

        let all = [Hit, UnrecordedHit, OperatorsHit, Pending, Miss, NewLeader, VerdictArrives];
        let next = all.into_iter().filter(|_| steps > 0);
        next.flat_map(|step| self.clone().step(step, &generation).releases(steps - 1)).collect()
    }
}

#[test]
fn miss_releases_after_a_pending_answer_but_never_after_a_recorded_hit() {
    let releases = World::blocked(true).releases(STEPS);
    assert!(releases.iter().any(|world| world.was_pending));
    assert!(!releases.iter().any(|world| world.has_recorded_hit));
}

#[test]
fn record_must_keep_the_hit() {
    assert!(World::blocked(false).releases(STEPS).iter().any(|world| world.has_recorded_hit));
}
