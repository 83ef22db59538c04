//! Model-checks a quarantine that the reconciler resolves, on the real `Machine` and
//! `Reconciliation`.
//!
//! Two different requests share one key. The lost cluster may have sent either of them just before
//! the restore, whatever its backup shows. Both are retried at any time. A lookup may fail, and its
//! verdict may be applied any number of times, at any later moment. Once the lost request is held,
//! the quarantine may end by itself.

use std::collections::{BTreeSet, HashSet};

use protocol::annex::QuarantineRule;
use protocol::command::{Grant, ShardCommand, Verdict};
use protocol::lineage::Handover;
use protocol::machine::MemoryRecords;
use protocol::naming::Qualifier;
use protocol::reconcile::{Finding, Reconciliation, ReleasePolicy};
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::response::StoredBody;
use protocol::{
    Batch, Claim, Command, Fence, Fingerprint, HolderId, Machine, Millis, Outcome, Record,
    RecordName, RecordStore, ReleaseEvidence, RequestDigest, ShardPosition, StoredResponse,
    Timestamp, Token,
};

const LEASE: Millis = Millis::from_secs(2);
const MAX_EXECUTION: Millis = Millis::from_secs(1);
const BACKUP_AT: Timestamp = Timestamp::from_millis(10_000);
const RESTORED_AT: Timestamp = Timestamp::from_millis(20_000);
/// The last moment at which a lost request can execute, and then the ends of three drain periods.
const TIMES: [u64; 5] = [20_000, 23_000, 24_000, 28_000, 32_000];
const RELEASE: ReleasePolicy = ReleasePolicy { after: Millis::ZERO, confirmations: 2 };
const LOOKUPS_MAX: u8 = 3;
const FENCES_MAX: u64 = 5;

const TWICE: &str = "a request executed twice";
const RAN: &str = "a request that the lost cluster never executed runs";
const REPLAYED: &str = "a request that the lost cluster executed is replayed";
const WAITS: &str = "a claim is told to retry";

/// What the API is asked for.
#[derive(Clone, Copy, PartialEq)]
enum Selector {
    Key,
    /// A value that differs between the two requests.
    Reference,
    /// A key that differs between generations.
    DerivedKey,
}

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    DrainCountsFromBackup,
    DerivedKeyMissCounts,
    ReleaseFreesForAnyRequest,
    EndFreesHeldKeys,
}

#[derive(Clone, Copy)]
struct Config {
    selector: Selector,
    bug: Bug,
}

#[derive(Clone, Debug, Default)]
struct World {
    machine: Machine,
    records: MemoryRecords,
    tick: usize,
    /// Counts only the entries that change the record.
    index: u64,
    /// The request that the lost cluster sent, until it executes.
    lost: Option<u8>,
    /// Each request's executions, with the generation that sent it unless the backup lacks that.
    executions: [Vec<Option<Fence>>; 2],
    grant: Option<(u8, Grant)>,
    reconciler: Option<Reconciliation>,
    lookups: u8,
    verdict: Option<Command>,
}

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

fn response() -> StoredResponse {
    StoredResponse { status: 201, headers: Vec::new(), body: StoredBody::Omitted }
}

impl World {
    /// The restored shards: the backup lacks the key, or has the first request in flight.
    fn initial() -> Vec<Self> {
        let mut backed_up = Self::default();
        let claim = backed_up.claim(0, BACKUP_AT, None);
        backed_up.apply_at(BACKUP_AT, None, claim, None);
        let mut worlds = Vec::new();
        for record in [None, backed_up.record()] {
            let (mut world, no_op) = (Self::default(), || Command::Expire { name: name() });
            let order = ShardCommand::Restore { epoch: 1, known_until: BACKUP_AT, time: BACKUP_AT };
            let load = record.map(|it| Command::Restore { name: name(), record: Box::new(it) });
            world.apply_at(RESTORED_AT, Some(order), load.unwrap_or_else(no_op), None);
            world.apply_at(RESTORED_AT, Some(ShardCommand::Open { epoch: 1 }), no_op(), None);
            worlds.extend([None, Some(0), Some(1)].map(|lost| Self { lost, ..world.clone() }));
        }
        worlds
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(TIMES[self.tick])
    }

    fn record(&self) -> Option<Record> {
        self.records.get(&name()).unwrap()
    }

    fn position(&self, time: Timestamp) -> ShardPosition {
        ShardPosition { epoch: self.machine.epoch, index: self.index, time }
    }

    fn claim(&self, request: u8, now: Timestamp, rule: Option<QuarantineRule>) -> Command {
        let mut print = RequestDigest::from(Fingerprint { version: 1, digest: [request; 32] });
        print.set_details(vec![request]).unwrap();
        let (on_unknown, retention) = (OnUnknown::FailClosed, Retention::Forever);
        Command::Claim(Claim {
            name: name(),
            operation: None,
            holder: HolderId::of(&[self.machine.epoch], &self.machine.grants.to_be_bytes()),
            seen: self.position(now),
            print,
            search_terms: Vec::new(),
            provisional: false,
            quarantine: rule,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: LEASE,
            terms: RecordPolicy {
                retention,
                on_unknown,
                max_execution: MAX_EXECUTION,
                expires_unknown: false,
            },
            naming: 0,
            token: Token::new([0; 16]),
        })
    }

    fn apply_at(
        &mut self,
        at: Timestamp,
        order: Option<ShardCommand>,
        command: Command,
        qualifier: Option<Qualifier>,
    ) -> Outcome {
        let (before, batch) = (self.record(), Batch { at, order, commands: vec![command] });
        let outputs =
            self.machine.apply_qualified(&mut self.records, self.index + 1, &batch, &[qualifier]);
        self.index += u64::from(self.record() != before);
        outputs.unwrap().remove(0).outcome
    }

    fn apply(&self, command: Command, qualifier: Option<Qualifier>) -> (Self, Outcome) {
        let mut next = self.clone();
        let outcome = next.apply_at(self.now(), None, command, qualifier);
        (next, outcome)
    }

    fn claim_steps(&self, config: Config, goals: &mut BTreeSet<&str>, steps: &mut Vec<Self>) {
        let is_early = config.bug == Bug::DrainCountsFromBackup;
        let restored_at = if is_early { BACKUP_AT } else { RESTORED_AT };
        let lookup_max_age = Some(Millis::from_secs(3600));
        let rule = match (self.machine.quarantine, config.bug) {
            (_, Bug::EndFreesHeldKeys) => QuarantineRule::Hold { restored_at, lookup_max_age },
            (Some(_), _) => QuarantineRule::HoldUntilDecided { restored_at, lookup_max_age },
            (None, _) => QuarantineRule::ExemptUnlessHeld { epoch: 1, lookup_max_age },
        };
        for request in (0..2).filter(|_| self.machine.grants < FENCES_MAX) {
            let (mut next, outcome) = self.apply(self.claim(request, self.now(), Some(rule)), None);
            let was_lost = self.executions[usize::from(request)].contains(&None);
            match outcome {
                Outcome::Granted { grant, .. } => next.grant = Some((request, grant)),
                Outcome::Replay(_) if was_lost => drop(goals.insert(REPLAYED)),
                Outcome::InProgress { .. } if self.grant.is_none() => drop(goals.insert(WAITS)),
                _ => {}
            }
            steps.push(next);
        }
    }

    /// The holder executes and completes, executes and crashes, or releases the key.
    fn holder_steps(&self, goals: &mut BTreeSet<&str>, steps: &mut Vec<Self>) {
        let Some((request, grant)) = self.grant else { return };
        let mut world = Self { grant: None, ..self.clone() };
        steps.push(
            world
                .apply(
                    Command::Release { name: name(), grant, evidence: ReleaseEvidence::NotSent },
                    None,
                )
                .0,
        );
        world.executions[usize::from(request)].push(Some(grant.fence));
        goals.insert(RAN);
        let complete = Command::Complete { name: name(), grant, response: response() };
        steps.extend([world.apply(complete, None).0, world]);
    }

    fn lookup_steps(&self, config: Config, steps: &mut Vec<Self>) {
        let Some(Record::Live(generation)) = self.record() else { return };
        let fresh = Reconciliation::new(&generation).immediate();
        let progress = self.reconciler.filter(|it| it.has_same_grant(&fresh)).unwrap_or(fresh);
        if self.lookups == LOOKUPS_MAX || !progress.may_look_up(&generation, self.now()) {
            return;
        }
        let own = &self.executions[usize::from(generation.print.details().unwrap()[0])];
        let is_found = match config.selector {
            Selector::Key => self.executions.iter().any(|it| !it.is_empty()),
            Selector::Reference => !own.is_empty(),
            Selector::DerivedKey => own.contains(&Some(generation.id)),
        };
        let answer = if is_found { Finding::Found(response()) } else { Finding::NotFound };
        for finding in [answer, Finding::Inconclusive] {
            let (mut progress, read) = (progress, self.position(self.now()));
            let verdict = match (config.selector, config.bug) {
                (Selector::DerivedKey, Bug::None) => progress.observe(read, finding, Some(RELEASE)),
                _ => progress.observe_any_generation(read, finding, Some(RELEASE)),
            };
            let verdict = verdict.map(|verdict| resolve(progress.fence(), verdict));
            let (verdict, lookups) = (verdict.or(self.verdict.clone()), self.lookups + 1);
            steps.push(Self { reconciler: Some(progress), lookups, verdict, ..self.clone() });
        }
    }

    /// A lost request that first returns after the end is beyond its retention, and may execute.
    fn ending_steps(&self, steps: &mut Vec<Self>) {
        let Some(Record::Live(held)) = self.record() else { return };
        let other = 1 - held.print.details().unwrap()[0];
        let is_other_lost = self.executions[usize::from(other)].contains(&None);
        if held.is_held() && self.lost != Some(other) && !is_other_lost {
            let (mut next, order) = (self.clone(), ShardCommand::EndQuarantine { epoch: 1 });
            next.apply_at(self.now(), Some(order), Command::Expire { name: name() }, None);
            next.index = next.index.max(next.machine.claimable_from);
            steps.push(next);
        }
    }

    fn steps(&self, config: Config, goals: &mut BTreeSet<&str>) -> Vec<Self> {
        let mut steps = Vec::new();
        // A holder acts within its lease.
        if self.tick + 1 < TIMES.len() && self.grant.is_none() {
            let later = Self { tick: self.tick + 1, ..self.clone() };
            steps.push(later.apply(Command::Expire { name: name() }, None).0);
        }
        let deadline = RESTORED_AT.plus(LEASE).plus(MAX_EXECUTION);
        if let Some(request) = self.lost.filter(|_| self.now() <= deadline) {
            let mut next = Self { lost: None, ..self.clone() };
            next.executions[usize::from(request)].push(None);
            steps.push(next);
        }
        if let Some(verdict) = self.verdict.clone() {
            let keeps_request = config.bug != Bug::ReleaseFreesForAnyRequest;
            steps.push(self.apply(verdict, keeps_request.then_some(Qualifier::KeepDetails)).0);
        }
        self.ending_steps(&mut steps);
        self.claim_steps(config, goals, &mut steps);
        self.holder_steps(goals, &mut steps);
        self.lookup_steps(config, &mut steps);
        steps
    }
}

fn resolve(fence: Fence, verdict: Verdict) -> Command {
    let (by, reason) = (String::new(), String::new());
    Command::Resolve {
        name: name(),
        fence,
        verdict,
        by,
        reason,
        force: false,
        handover: Handover::None,
    }
}

/// Explores every state. Returns the goals that were reached, or the first violation.
fn explore(selector: Selector, bug: Bug) -> Result<BTreeSet<&'static str>, &'static str> {
    let (mut visited, mut goals, mut open) = (HashSet::new(), BTreeSet::new(), World::initial());
    while let Some(world) = open.pop() {
        if world.executions.iter().any(|executions| executions.len() > 1) {
            return Err(TWICE);
        }
        for next in world.steps(Config { selector, bug }, &mut goals) {
            let shard = (next.record(), next.machine.grants, next.index, next.tick);
            let shard = (shard, next.machine.quarantine);
            let reconciler = (next.reconciler, next.lookups, next.verdict.clone());
            if visited.insert((shard, reconciler, next.lost, next.executions.clone(), next.grant)) {
                open.push(next);
            }
        }
    }
    Ok(goals)
}

#[test]
fn a_lookup_that_spans_generations_resolves_the_quarantine_without_a_second_execution() {
    for selector in [Selector::Key, Selector::Reference] {
        assert_eq!(explore(selector, Bug::None), Ok([RAN, REPLAYED, WAITS].into()));
    }
}

#[test]
fn a_lookup_of_a_derived_key_releases_nothing() {
    assert!(!explore(Selector::DerivedKey, Bug::None).unwrap().contains(RAN));
}

#[test]
fn each_rule_is_necessary() {
    assert_eq!(explore(Selector::Key, Bug::EndFreesHeldKeys), Err(TWICE));
    assert_eq!(explore(Selector::Key, Bug::DrainCountsFromBackup), Err(TWICE));
    assert_eq!(explore(Selector::DerivedKey, Bug::DerivedKeyMissCounts), Err(TWICE));
    assert_eq!(explore(Selector::Reference, Bug::ReleaseFreesForAnyRequest), Err(TWICE));
}
