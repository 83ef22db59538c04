//! A gateway's attempt: look up the former names, claim or import, and report the outcome.

use protocol::cause::Cause;
use protocol::command::{Grant, Import};
use protocol::decide::{RecordStatus, answer_applied, standing};
use protocol::naming::{NameStatus, Qualifier};
use protocol::record::{OnUnknown, Retention, State};
use protocol::response::StoredBody;
use protocol::{
    Claim, Command, Fence, Fingerprint, HolderId, Millis, Outcome, RecordPolicy, ReleaseEvidence,
    ShardPosition, StoredResponse, Token,
};

use super::config::{Config, Goal, Name, Variant};
use super::shard::{INDEX, Origin, Shard, record_name};
use super::world::{Metadata, PreviousScheme, Replica, Step, TICK, World};

const LEASE: Millis = Millis::from_secs(10);
const NO_FENCE: Fence = Fence::new(0, 0);
const RESPONSE: StoredResponse =
    StoredResponse { status: 201, headers: Vec::new(), body: StoredBody::Omitted };

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Attempt {
    holder: u8,
    caller: usize,
    is_import: bool,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    LookingUp(Lookups),
    Submitting(Target),
    Holding(Name, Grant),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lookups {
    metadata: Metadata,
    through_log: bool,
    /// Sorted by name.
    found: Vec<(Name, NameStatus)>,
}

/// The result of the lookups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Target {
    name: Name,
    policy: usize,
    version: u64,
    /// Set if the name is a former one.
    boundary: Option<Fence>,
    floor: Fence,
    takeover: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptStep {
    LookUp(Name, Replica),
    Submit,
    SubmitAndLoseGrant,
    ReplayLocally(Replica),
    Complete,
    Release,
    ReportUnknown,
    Crash,
}

impl Lookups {
    fn status(&self, name: Name) -> Option<NameStatus> {
        self.found.iter().find(|(found, _)| *found == name).map(|(_, status)| *status)
    }

    /// The previous key schemes that have a generation for the caller, oldest first, with its ID.
    fn hits(&self, config: &Config, caller: usize) -> Vec<(PreviousScheme, Fence)> {
        let hit = |former: &PreviousScheme| {
            let status = self.status(config.name_of(former.policy, caller))?;
            Some((*former, status.generation_before(former.boundary)?))
        };
        self.metadata.former.iter().filter_map(hit).collect()
    }

    /// The generation of the oldest hit, if it is from a backup and so may hide its successor.
    fn restored_hit(&self, config: &Config, caller: usize) -> Option<Fence> {
        let epoch = self.found.iter().map(|(_, status)| status.last_fence.epoch()).max()?;
        Some(self.hits(config, caller).first()?.1).filter(|it| it.epoch() < epoch)
    }

    /// The names that remain to be looked up. The current name needs no lookup without a hit.
    fn pending(&self, config: &Config, caller: usize) -> Vec<Name> {
        let current = config.name_of(self.metadata.policy, caller);
        let skips_current =
            self.hits(config, caller).is_empty() || config.has(Variant::CurrentNameNeverWins);
        let names = self.metadata.former.iter().map(|it| config.name_of(it.policy, caller));
        names
            .chain(self.restored_hit(config, caller).map(|_| current))
            .filter(|name| self.status(*name).is_none() && !(skips_current && *name == current))
            .collect()
    }

    fn target(&self, config: &Config, caller: usize) -> Target {
        let mut hits = self.hits(config, caller);
        if config.has(Variant::OldestGenerationWins) {
            hits.sort_by_key(|(_, generation)| *generation);
        }
        if config.has(Variant::NewestWinsEqualBoundaries) {
            hits.reverse();
            hits.sort_by_key(|(former, _)| former.boundary);
        }
        let hit = hits.first().map(|(former, _)| former);
        let Metadata { policy, version, .. } = self.metadata;
        let fences = self.found.iter().map(|(_, status)| status.last_fence);
        let current = self.status(config.name_of(policy, caller)).and_then(|it| it.generation);
        let newest = hits.iter().map(|it| it.1).chain(current).max();
        Target {
            takeover: self.restored_hit(config, caller).is_none_or(|it| Some(it) >= newest)
                || config.has(Variant::HiddenSuccessorIgnored),
            name: config.name_of(hit.map_or(policy, |former| former.policy), caller),
            policy,
            version,
            boundary: hit.map(|former| former.boundary),
            floor: fences.max().unwrap_or(NO_FENCE),
        }
    }

    fn may_read(&self, config: &Config, replica: &Shard) -> bool {
        let machine = &replica.machine;
        (machine.naming >= self.metadata.version || config.has(Variant::LookupBeforeBarrier))
            && (!machine.is_filling() || config.has(Variant::LookupDuringRestore))
    }
}

impl Attempt {
    fn qualifier(&self, config: &Config, target: &Target) -> Option<Qualifier> {
        let (qualifier, removed_by) = match target.boundary {
            Some(boundary) => {
                let has_floor = !config.has(Variant::NoFenceFloorOnTakeover);
                let floor = if has_floor { target.floor } else { NO_FENCE };
                let qualifier =
                    Qualifier::FormerName { boundary, takeover: target.takeover, floor };
                (qualifier, Variant::UnqualifiedFormerName)
            }
            None if self.is_import => {
                (Qualifier::Naming(target.version), Variant::ImportIgnoresNaming)
            }
            None => (Qualifier::FenceFloor(target.floor), Variant::NoFenceFloor),
        };
        (!config.has(removed_by)).then_some(qualifier)
    }

    fn claim(&self, config: &Config, target: &Target, shard: &Shard) -> Claim {
        let machine = &shard.machine;
        Claim {
            name: record_name(target.name),
            operation: None,
            holder: holder_id(self.holder),
            seen: ShardPosition { epoch: machine.epoch, index: INDEX, time: machine.time },
            print: Fingerprint::UNKNOWN.into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: LEASE,
            terms: terms(config),
            naming: if config.has(Variant::NoBarrier) { machine.naming } else { target.version },
            token: Token::new([0; 16]),
        }
    }

    fn command(&self, config: &Config, target: &Target, shard: &Shard) -> Command {
        if !self.is_import {
            return Command::Claim(self.claim(config, target, shard));
        }
        Command::Import(Box::new(Import {
            name: record_name(target.name),
            operation: None,
            print: Fingerprint::UNKNOWN.into(),
            search_terms: Vec::new(),
            terms: terms(config),
            response: RESPONSE,
            retain_until: Some(shard.machine.time.plus(TICK)),
            token: Token::new([0; 16]),
        }))
    }
}

impl World {
    pub(crate) fn gateway_steps(&self, config: &Config, steps: &mut Vec<Step>) {
        if self.attempts.len() < config.concurrency {
            for caller in 0..config.callers() {
                steps.push(Step::Request { caller });
                steps.extend(config.imports.then_some(Step::Import { caller }));
            }
        }
        for attempt in &self.attempts {
            let next = self.attempt_steps(config, attempt).into_iter();
            steps.extend(next.map(|step| Step::Attempt { holder: attempt.holder, step }));
        }
    }

    fn attempt_steps(&self, config: &Config, attempt: &Attempt) -> Vec<AttemptStep> {
        let mut steps = Vec::new();
        match &attempt.phase {
            Phase::LookingUp(lookups) => {
                for name in lookups.pending(config, attempt.caller) {
                    let may_serve = |replica: &Shard| lookups.may_read(config, replica);
                    for replica in self.replicas(self.shard_of(name), may_serve) {
                        if replica == Replica::Current || !lookups.through_log {
                            steps.push(AttemptStep::LookUp(name, replica));
                        }
                    }
                }
            }
            Phase::Submitting(_) if attempt.is_import => steps.push(AttemptStep::Submit),
            Phase::Submitting(target) => {
                let may_serve =
                    |replica: &Shard| self.local_replay(config, attempt, target, replica).is_some();
                let replicas = self.replicas(self.shard_of(target.name), may_serve);
                steps.extend(replicas.into_iter().map(AttemptStep::ReplayLocally));
                steps.extend(config.lost_replies.then_some(AttemptStep::SubmitAndLoseGrant));
                steps.push(AttemptStep::Submit);
            }
            Phase::Holding(..) => {
                steps.push(AttemptStep::Complete);
                steps.extend(config.releases.then_some(AttemptStep::Release));
                if config.holder_failures {
                    steps.extend([AttemptStep::ReportUnknown, AttemptStep::Crash]);
                }
            }
        }
        steps
    }

    /// Starts an attempt and returns its holder: the lowest that no attempt or lease uses.
    pub(crate) fn begin_attempt(&mut self, config: &Config, caller: usize, is_import: bool) -> u8 {
        let is_used = |holder: u8| {
            self.attempts.iter().any(|attempt| attempt.holder == holder)
                || self.entries().filter_map(|entry| entry.generation()).any(|generation| {
                    !matches!(generation.state, State::Done { .. })
                        && generation.holder == Some(holder_id(holder))
                })
        };
        let holder = (0..u8::MAX).find(|holder| !is_used(*holder)).expect("few holders are in use");
        let phase = self.first_phase(config, (caller, is_import), false);
        self.resume(Attempt { holder, caller, is_import, phase });
        holder
    }

    /// Runs a new attempt without interruption, on stale replicas where it may use them. Returns
    /// the outcome that decides it, if there is one within `limit` steps.
    pub(crate) fn retry(
        &mut self,
        config: &Config,
        caller: usize,
        limit: usize,
    ) -> Option<Outcome> {
        let holder = self.begin_attempt(config, caller, false);
        for _ in 0..limit {
            let attempt = self.attempts.iter().find(|attempt| attempt.holder == holder)?;
            let step = self.attempt_steps(config, attempt).pop()?;
            match self.step_attempt(config, holder, step) {
                None | Some(Outcome::OtherNaming { .. } | Outcome::Superseded) => {}
                decided => return decided,
            }
        }
        None
    }

    /// Returns the outcome of the attempt's claim or import, if the step submits it.
    pub(crate) fn step_attempt(
        &mut self,
        config: &Config,
        holder: u8,
        step: AttemptStep,
    ) -> Option<Outcome> {
        let position = self.attempts.iter().position(|attempt| attempt.holder == holder)?;
        let attempt = self.attempts.remove(position);
        match (attempt.phase.clone(), step) {
            (Phase::LookingUp(lookups), AttemptStep::LookUp(name, replica)) => {
                let phase = self.look_up(config, attempt.caller, lookups, name, replica);
                self.resume(Attempt { phase, ..attempt });
                None
            }
            (Phase::Submitting(target), AttemptStep::ReplayLocally(replica)) => {
                let replica = self.replica(self.shard_of(target.name), replica).clone();
                self.check_served(config, attempt.caller, replica.entry(target.name)?);
                self.reach_if(target.boundary.is_some(), Goal::LocalFormerReplay);
                self.local_replay(config, &attempt, &target, &replica)
            }
            (Phase::Submitting(target), _) => {
                let outcome = self.submit(config, &attempt, &target);
                let loses_grant = step == AttemptStep::SubmitAndLoseGrant;
                self.receive(config, attempt, target.name, &outcome, loses_grant);
                Some(outcome)
            }
            (Phase::Holding(held, grant), _) => {
                let name = record_name(held);
                let command = match step {
                    AttemptStep::Complete => Command::Complete { name, grant, response: RESPONSE },
                    AttemptStep::Release => {
                        Command::Release { name, grant, evidence: ReleaseEvidence::NotSent }
                    }
                    AttemptStep::ReportUnknown => {
                        Command::Unknown { name, grant, cause: Cause::Reported }
                    }
                    _ => return None,
                };
                self.leader(held).apply(command, None);
                None
            }
            (Phase::LookingUp(_), _) => unreachable!("{step:?} needs a target"),
        }
    }

    fn resume(&mut self, attempt: Attempt) {
        let position = self.attempts.partition_point(|other| other.holder < attempt.holder);
        self.attempts.insert(position, attempt);
    }

    fn first_phase(
        &mut self,
        config: &Config,
        (caller, is_import): (usize, bool),
        through_log: bool,
    ) -> Phase {
        let mut metadata = self.metadata.clone();
        let former = &mut metadata.former;
        match config.variant {
            Some(Variant::NoLookup) => former.clear(),
            Some(Variant::ImportWithoutLookup) if is_import => former.clear(),
            Some(Variant::NewestNamingOnly) => *former = Vec::from_iter(former.pop()),
            Some(Variant::NoBoundary) => {
                former.iter_mut().for_each(|it| it.boundary = Fence::from_number(u64::MAX));
            }
            _ => {}
        }
        self.next_phase(config, caller, Lookups { metadata, through_log, found: Vec::new() })
    }

    fn next_phase(&mut self, config: &Config, caller: usize, lookups: Lookups) -> Phase {
        if !lookups.pending(config, caller).is_empty() {
            return Phase::LookingUp(lookups);
        }
        let hits = lookups.hits(config, caller);
        let is_stored = lookups.found.iter().any(|(_, status)| status.generation.is_some());
        self.reach_if(hits.iter().any(|(_, id)| *id != hits[0].1), Goal::SeveralHits);
        self.reach_if(hits.is_empty() && is_stored, Goal::NewerGenerationIgnored);
        Phase::Submitting(lookups.target(config, caller))
    }

    fn look_up(
        &mut self,
        config: &Config,
        caller: usize,
        mut lookups: Lookups,
        name: Name,
        replica: Replica,
    ) -> Phase {
        if lookups.through_log && !config.has(Variant::LookupWithoutExpire) {
            self.leader(name).expire(name, None);
        }
        let replica = self.replica(self.shard_of(name), replica);
        let mut status = replica.status(name);
        if config.has(Variant::ExpiredIsAbsent)
            && standing(self.now, replica.record(name)) == RecordStatus::Absent
        {
            status.generation = None;
        }
        lookups.found.push((name, status));
        lookups.found.sort_by_key(|(name, _)| *name);
        self.next_phase(config, caller, lookups)
    }

    /// The replay that `replica` may serve without the log.
    fn local_replay(
        &self,
        config: &Config,
        attempt: &Attempt,
        target: &Target,
        replica: &Shard,
    ) -> Option<Outcome> {
        let record = replica.record(target.name)?;
        let qualifier = attempt.qualifier(config, target);
        let is_admitted = qualifier.is_none_or(|it| it.applies_to(self.now, Some(record)))
            || config.has(Variant::ReplayIgnoresQualifier);
        let is_current =
            replica.machine.naming <= target.version || config.has(Variant::ReplayIgnoresNaming);
        if !(is_admitted && is_current) {
            return None;
        }
        answer_applied(Some(record), &attempt.claim(config, target, replica), self.now)
    }

    /// Applies the attempt's claim or import, and checks the invariants.
    fn submit(&mut self, config: &Config, attempt: &Attempt, target: &Target) -> Outcome {
        let (caller, is_former) = (attempt.caller, target.boundary.is_some());
        let shard = self.leader(target.name);
        let before = shard.clone();
        let command = attempt.command(config, target, shard);
        let origin = Origin { caller, policy: target.policy };
        let outcome = shard.apply_as(origin, command, attempt.qualifier(config, target));
        self.check_outcome(config, caller, (target.name, &before), &outcome);
        let machine = before.machine;
        let goal = match &outcome {
            Outcome::Replay(it) if it.generation.epoch() < machine.epoch => Goal::RestoredReplay,
            Outcome::Replay(_) => Goal::FormerReplay,
            Outcome::Granted { attempt_no: 1, .. } => Goal::GrantRecovered,
            Outcome::Granted { .. } => Goal::FormerTakeover,
            Outcome::Kept => Goal::FormerImport,
            Outcome::OtherNaming { naming } if *naming == target.version => Goal::HitEnded,
            _ => return outcome,
        };
        self.reach_if(is_former, goal);
        outcome
    }

    /// Continues the attempt, unless `outcome` ends it.
    fn receive(
        &mut self,
        config: &Config,
        attempt: Attempt,
        name: Name,
        outcome: &Outcome,
        loses_grant: bool,
    ) {
        let request = (attempt.caller, attempt.is_import);
        let phase = match *outcome {
            Outcome::Granted { grant, .. } if !loses_grant => Phase::Holding(name, grant),
            Outcome::Granted { .. } | Outcome::Superseded | Outcome::Restoring => attempt.phase,
            Outcome::OtherNaming { .. } => self.first_phase(config, request, true),
            Outcome::Spent { grant } => {
                self.leader(name).apply(
                    Command::Release {
                        name: record_name(name),
                        grant,
                        evidence: ReleaseEvidence::NotSent,
                    },
                    None,
                );
                attempt.phase
            }
            _ => return,
        };
        self.resume(Attempt { phase, ..attempt });
    }
}

fn holder_id(holder: u8) -> HolderId {
    HolderId::of(&[], &[holder])
}

fn terms(config: &Config) -> RecordPolicy {
    let takeover =
        OnUnknown::Takeover { downstream_retention: TICK.times(9), by_client_key: false };
    RecordPolicy {
        retention: Retention::For(TICK),
        on_unknown: if config.takeover { takeover } else { OnUnknown::FailClosed },
        max_execution: LEASE,
        expires_unknown: false,
    }
}
