//! Changes of naming, their rollback, and the retirement of previous key schemes.

use protocol::Fence;
use protocol::command::ShardCommand;

use super::config::{Config, Goal, INITIAL_POLICY, Variant};
use super::restore::Restore;
use super::shard::Shard;
use super::world::{Metadata, PreviousScheme, Replica, Step, World};

/// A process that takes every shard through each phase, in any order, and then updates the
/// metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Coordinator {
    task: Task,
    /// The staged naming version, or the active one at the start of a retirement.
    version: u64,
    phase: Phase,
    /// One bit for each shard that has finished the phase.
    finished: u8,
    /// The highest fence read so far.
    fence: Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Task {
    Change,
    Retire(PreviousScheme),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Barrier,
    /// Reads the last fence. A retirement also scans the records.
    Read,
    Align,
    Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorStep {
    Stage,
    BeginRetirement(PreviousScheme),
    Barrier {
        coordinator: usize,
        shard: usize,
    },
    Read {
        coordinator: usize,
        shard: usize,
        replica: Replica,
    },
    Align {
        coordinator: usize,
        shard: usize,
    },
    Commit {
        coordinator: usize,
    },
    /// The coordinator stops, and the metadata leader rolls back its staged policy.
    Crash {
        coordinator: usize,
    },
    /// The metadata leader rolls back the staged policy, but the coordinator keeps running.
    Timeout,
    /// The metadata leader switches a shard to the active naming version.
    Switch {
        shard: usize,
    },
}

impl Coordinator {
    fn new(task: Task, version: u64, phase: Phase) -> Self {
        Self { task, version, phase, finished: 0, fence: Fence::new(0, 0) }
    }

    fn finish(&mut self, shard: usize, shards: usize) {
        self.finished |= 1 << shard;
        if self.finished.count_ones() as usize == shards {
            self.finished = 0;
            self.phase = match self.phase {
                Phase::Barrier => Phase::Read,
                Phase::Read => Phase::Align,
                Phase::Align | Phase::Commit => Phase::Commit,
            };
        }
    }

    fn may_scan(&self, config: &Config, replica: &Shard) -> bool {
        (replica.machine.naming >= self.version || config.has(Variant::ScanBeforeBarrier))
            && (!replica.machine.is_filling() || config.has(Variant::ScanDuringRestore))
    }
}

impl World {
    pub(crate) fn coordinator_steps(&self, config: &Config, steps: &mut Vec<Step>) {
        let mut push = |step| steps.push(Step::Coordinator(step));
        let policy = self.metadata.policy;
        if self.staged.is_none() && (policy == INITIAL_POLICY || policy + 1 < config.namings.len())
        {
            push(CoordinatorStep::Stage);
        }
        if config.retirement && self.coordinators.iter().all(|it| it.task == Task::Change) {
            self.metadata.former.iter().for_each(|it| push(CoordinatorStep::BeginRetirement(*it)));
        }
        if self.coordinator_failures < config.coordinator_failures {
            for coordinator in 0..self.coordinators.len() {
                push(CoordinatorStep::Crash { coordinator });
            }
            if self.staged.is_some() {
                push(CoordinatorStep::Timeout);
            }
        }
        for (shard, state) in self.shards.iter().enumerate() {
            if state.machine.naming < self.metadata.version {
                push(CoordinatorStep::Switch { shard });
            }
        }
        for coordinator in 0..self.coordinators.len() {
            self.phase_steps(config, coordinator, &mut push);
        }
    }

    fn phase_steps(
        &self,
        config: &Config,
        coordinator: usize,
        push: &mut impl FnMut(CoordinatorStep),
    ) {
        let state = &self.coordinators[coordinator];
        for shard in (0..self.shards.len()).filter(|shard| state.finished & (1 << shard) == 0) {
            match (state.phase, state.task) {
                (Phase::Barrier, _) => push(CoordinatorStep::Barrier { coordinator, shard }),
                (Phase::Read, Task::Change) => {
                    push(CoordinatorStep::Read { coordinator, shard, replica: Replica::Current });
                }
                (Phase::Read, Task::Retire(former)) => {
                    let home = usize::from(config.name_of(former.policy, 0)) % self.shards.len();
                    let is_drained = |it: &Shard| {
                        (config.shard_sets && shard != home)
                            || (state.may_scan(config, it) && self.is_drained(config, former, it))
                    };
                    for replica in self.replicas(shard, is_drained) {
                        push(CoordinatorStep::Read { coordinator, shard, replica });
                    }
                }
                (Phase::Align, _) => push(CoordinatorStep::Align { coordinator, shard }),
                (Phase::Commit, _) => return push(CoordinatorStep::Commit { coordinator }),
            }
        }
    }

    /// Whether `replica` stores no generation that a lookup for `former` could match.
    fn is_drained(&self, config: &Config, former: PreviousScheme, replica: &Shard) -> bool {
        let older = self.metadata.former.iter().take_while(|it| **it != former).last();
        let ignored = older.filter(|_| config.has(Variant::RetiresWithOlderRecords));
        let mut generations = replica.entries().iter().filter_map(|entry| entry.generation());
        config.has(Variant::RetiresWithRecords)
            || generations.all(|generation| {
                generation.named_at() > former.boundary
                    || ignored.is_some_and(|older| generation.named_at() <= older.boundary)
            })
    }

    pub(crate) fn step_coordinator(&mut self, config: &Config, step: CoordinatorStep) {
        let (shards, active) = (self.shards.len(), self.metadata.version);
        match step {
            CoordinatorStep::Stage => {
                let is_restore = self.metadata.policy == INITIAL_POLICY;
                let keeps_version = is_restore && config.has(Variant::RestoreWithoutBarrier);
                let version = active + u64::from(!keeps_version);
                self.staged = Some(version);
                self.coordinators.push(Coordinator::new(Task::Change, version, Phase::Barrier));
            }
            CoordinatorStep::BeginRetirement(former) => {
                let retirement = Coordinator::new(Task::Retire(former), active, Phase::Read);
                self.coordinators.insert(0, retirement);
            }
            CoordinatorStep::Barrier { coordinator, shard } => {
                let coordinator = &mut self.coordinators[coordinator];
                self.shards[shard].order(ShardCommand::Naming(coordinator.version));
                coordinator.finish(shard, shards);
            }
            CoordinatorStep::Read { coordinator, shard, replica } => {
                let fence = self.replica(shard, replica).machine.last_fence();
                let coordinator = &mut self.coordinators[coordinator];
                coordinator.fence = coordinator.fence.max(fence);
                coordinator.finish(shard, shards);
            }
            CoordinatorStep::Align { coordinator, shard } => {
                let coordinator = &mut self.coordinators[coordinator];
                let removed_by = match coordinator.task {
                    Task::Change => Variant::NoAlignmentAtBarrier,
                    Task::Retire(_) => Variant::NoAlignmentAtRetirement,
                };
                if !config.has(removed_by) {
                    self.shards[shard].raise_fence(coordinator.fence);
                }
                coordinator.finish(shard, shards);
            }
            CoordinatorStep::Commit { coordinator } => {
                let coordinator = self.coordinators.remove(coordinator);
                self.commit(config, &coordinator);
            }
            CoordinatorStep::Crash { coordinator } => {
                let Coordinator { task, version, .. } = self.coordinators.remove(coordinator);
                self.fail_coordinator(task == Task::Change && self.staged == Some(version));
            }
            CoordinatorStep::Timeout => self.fail_coordinator(true),
            CoordinatorStep::Switch { shard } => {
                self.shards[shard].order(ShardCommand::Naming(active));
            }
        }
    }

    /// A rollback keeps the policy under a new version, since shards may have the staged one.
    fn fail_coordinator(&mut self, rolls_back: bool) {
        self.coordinator_failures += 1;
        if let Some(staged) = self.staged.take_if(|_| rolls_back) {
            self.metadata.version = staged + 1;
        }
    }

    /// Updates the metadata, unless another change is staged or this one was rolled back.
    fn commit(&mut self, config: &Config, coordinator: &Coordinator) {
        match coordinator.task {
            Task::Change if self.staged == Some(coordinator.version) => {
                self.activate(config, coordinator.version, coordinator.fence);
            }
            Task::Retire(former) if self.staged.is_none() => {
                self.metadata.former.retain(|it| *it != former);
                self.reach_if(true, Goal::Retired);
            }
            Task::Change | Task::Retire(_) => {}
        }
    }

    fn activate(&mut self, config: &Config, version: u64, boundary: Fence) {
        let boundary = if config.shard_sets { Fence::from_number(u64::MAX) } else { boundary };
        let outgoing = PreviousScheme { policy: self.metadata.policy, boundary };
        self.staged = None;
        match &self.restore {
            Restore::Closed(backup) if outgoing.policy == INITIAL_POLICY => {
                self.metadata = Metadata { version, ..backup.metadata.clone() };
                let keeps = config.has(Variant::RestoreKeepsInitialNaming);
                self.metadata.former.extend(keeps.then_some(outgoing));
            }
            _ => {
                self.metadata.policy += 1;
                self.metadata.version = version;
                self.metadata.former.push(outgoing);
            }
        }
        self.reach_if(version > self.metadata.policy as u64 + 1, Goal::ActivatedAfterRollback);
    }
}
