//! The state of the model, and the events that involve no gateway or coordinator.

use protocol::command::Verdict;
use protocol::decide::{RecordStatus, standing};
use protocol::lineage::Handover;
use protocol::naming::Qualifier;
use protocol::record::{Record, Retention};
use protocol::{Command, Fence, Millis, ReleaseEvidence, Timestamp};

use super::config::{Config, Goal, Name};
use super::coordinator::{Coordinator, CoordinatorStep};
use super::gateway::{Attempt, AttemptStep};
use super::invariant::Witness;
use super::restore::{Restore, RestoreStep};
use super::shard::{Entry, Shard, record_name};

/// The step of time, which is also the retention.
pub(crate) const TICK: Millis = Millis::from_secs(3600);

/// The number of shards before a restore.
const SHARDS: usize = 2;

/// What a gateway learns from the metadata group, always as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Metadata {
    pub(crate) policy: usize,
    /// The naming version.
    pub(crate) version: u64,
    /// Oldest first.
    pub(crate) former: Vec<PreviousScheme>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreviousScheme {
    pub(crate) policy: usize,
    pub(crate) boundary: Fence,
}

/// The replica that serves a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replica {
    Current,
    Stale,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) now: Timestamp,
    pub(crate) shards: Vec<Shard>,
    /// Replicas that have stopped applying the log, sorted by shard.
    pub(crate) stale: Vec<(usize, Shard)>,
    pub(crate) metadata: Metadata,
    /// The naming version of the staged policy.
    pub(crate) staged: Option<u64>,
    pub(crate) coordinators: Vec<Coordinator>,
    pub(crate) coordinator_failures: u8,
    pub(crate) other_grants: u8,
    /// Sorted by holder.
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) restore: Restore,
    pub(crate) witness: Witness,
    /// One bit for each goal that the last step reached. Cleared before the state is stored.
    pub(crate) reached: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Request { caller: usize },
    Import { caller: usize },
    Attempt { holder: u8, step: AttemptStep },
    Coordinator(CoordinatorStep),
    Restore(RestoreStep),
    Tick,
    OtherKeyIsGranted { shard: usize },
    ReplicaStalls { shard: usize },
    Expire(Name),
    RaiseRetention(Name),
    OperatorReleases(Name, Fence),
}

impl World {
    pub(crate) fn new() -> Self {
        Self { shards: vec![Shard::default(); SHARDS], ..Self::default() }
    }

    pub(crate) fn shard_of(&self, name: Name) -> usize {
        usize::from(name) % self.shards.len()
    }

    pub(crate) fn leader(&mut self, name: Name) -> &mut Shard {
        let shard = self.shard_of(name);
        &mut self.shards[shard]
    }

    pub(crate) fn replica(&self, shard: usize, replica: Replica) -> &Shard {
        let stale = self.stale.iter().find(|(of, _)| replica == Replica::Stale && *of == shard);
        stale.map_or(&self.shards[shard], |(_, state)| state)
    }

    /// The replicas of `shard` that satisfy `may_serve`, the current one first.
    pub(crate) fn replicas(
        &self,
        shard: usize,
        may_serve: impl Fn(&Shard) -> bool,
    ) -> Vec<Replica> {
        let mut replicas = vec![Replica::Current];
        if self.stale.iter().any(|(of, _)| *of == shard) {
            replicas.push(Replica::Stale);
        }
        replicas.retain(|replica| may_serve(self.replica(shard, *replica)));
        replicas
    }

    /// Whether the shard accepts claims of the active naming.
    pub(crate) fn is_serving(&self, shard: usize) -> bool {
        let machine = &self.shards[shard].machine;
        machine.naming == self.metadata.version && !machine.is_filling()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.shards.iter().flat_map(Shard::entries)
    }

    pub(crate) fn reach_if(&mut self, condition: bool, goal: Goal) {
        self.reached |= u32::from(condition) << goal as u32;
    }

    /// Appends every step that can happen next.
    pub(crate) fn steps(&self, config: &Config, steps: &mut Vec<Step>) {
        self.gateway_steps(config, steps);
        self.coordinator_steps(config, steps);
        self.restore_steps(config, steps);
        if self.now < Timestamp::ZERO.plus(TICK.times(config.ticks.into())) {
            steps.push(Step::Tick);
        }
        if self.other_grants < config.other_grants {
            let shards = (0..self.shards.len()).filter(|shard| self.is_serving(*shard));
            steps.extend(shards.map(|shard| Step::OtherKeyIsGranted { shard }));
        }
        if self.stale.len() < config.stale_replicas {
            let current = |shard: &usize| self.stale.iter().all(|(of, _)| of != shard);
            let shards = (0..self.shards.len()).filter(current);
            steps.extend(shards.map(|shard| Step::ReplicaStalls { shard }));
        }
        for Entry { name, record, .. } in self.entries() {
            let Record::Live(generation) = record else { continue };
            if record.due_at().is_some_and(|due| due <= self.now) {
                steps.push(Step::Expire(*name));
            }
            if config.raises_retention
                && standing(self.now, Some(record)) == RecordStatus::Completed
            {
                steps.push(Step::RaiseRetention(*name));
            }
            if config.operator && record.indeterminate_since().is_some() {
                steps.push(Step::OperatorReleases(*name, generation.fence));
            }
        }
    }

    pub(crate) fn take(&mut self, config: &Config, step: Step) {
        match step {
            Step::Request { caller } => drop(self.begin_attempt(config, caller, false)),
            Step::Import { caller } => drop(self.begin_attempt(config, caller, true)),
            Step::Attempt { holder, step } => drop(self.step_attempt(config, holder, step)),
            Step::Coordinator(step) => self.step_coordinator(config, step),
            Step::Restore(step) => self.step_restore(config, step),
            Step::Tick => {
                self.now = self.now.plus(TICK);
                self.shards.iter_mut().for_each(|shard| shard.advance_to(self.now));
            }
            Step::OtherKeyIsGranted { shard } => {
                self.other_grants += 1;
                self.shards[shard].machine.grants += 1;
            }
            Step::ReplicaStalls { shard } => {
                self.stale.push((shard, self.shards[shard].clone()));
                self.stale.sort_by_key(|(shard, _)| *shard);
            }
            Step::Expire(name) => self.leader(name).expire(name, None),
            Step::RaiseRetention(name) => {
                self.leader(name).expire(name, Some(Qualifier::RaiseRetention(Retention::Forever)));
            }
            Step::OperatorReleases(name, fence) => {
                // The operator states that the request has not executed, also since a backup.
                let caller = self.leader(name).entry(name).expect("it is stored").origin.caller;
                self.witness.lost[caller] = false;
                let resolve = Command::Resolve {
                    name: record_name(name),
                    fence,
                    verdict: Verdict::Released(ReleaseEvidence::Operator),
                    by: String::new(),
                    reason: String::new(),
                    force: true,
                    handover: Handover::SameKey,
                };
                self.leader(name).apply(resolve, Some(Qualifier::KeepDetails));
            }
        }
    }
}
