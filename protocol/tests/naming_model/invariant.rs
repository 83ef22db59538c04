//! The invariants. They use who started each generation, and never a boundary or a lookup.

use protocol::decide::{RecordStatus, standing};
use protocol::{Fence, Outcome};

use super::config::{Config, Goal, Name};
use super::shard::{Entry, Shard};
use super::world::World;

const CALLERS_MAX: usize = 2;

/// Enough for two rounds of lookups and claims, and for resending a superseded claim.
const RETRY_STEPS_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Invariant {
    /// A request starts no generation while one that serves it is retained, under any name.
    OneGeneration,
    /// A request that started a retained generation is decided by no other.
    OwnGeneration,
    /// A generation decides another caller's request only if they have shared its name since it
    /// started.
    Isolation,
    /// A request's fences strictly increase, across names and shards.
    FencesIncrease,
    /// Between changes, a retry is decided, and replayed if it has a retained outcome.
    RetryIsDecided,
}

impl Invariant {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::OneGeneration => "N1 one generation",
            Self::OwnGeneration => "N2 own generation",
            Self::Isolation => "N3 isolation",
            Self::FencesIncrease => "N4 fences increase",
            Self::RetryIsDecided => "N5 a retry is decided",
        }
    }
}

/// The history that the invariants need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Witness {
    /// The number of grants and imports.
    pub(crate) grants: u8,
    /// The last fence granted to each caller.
    fences: [Option<Fence>; CALLERS_MAX],
    /// Whether a restore lost the caller's generation. Ending the quarantine accepts the loss.
    pub(crate) lost: [bool; CALLERS_MAX],
    /// One bit for each violated invariant.
    violated: u8,
}

impl Witness {
    pub(crate) fn has_violated(&self, invariant: Invariant) -> bool {
        self.violated & (1 << invariant as u8) != 0
    }

    pub(crate) fn has_violation(&self) -> bool {
        self.violated != 0
    }

    fn require(&mut self, holds: bool, invariant: Invariant) {
        self.violated |= u8::from(!holds) << invariant as u8;
    }
}

impl World {
    /// The generations that have neither expired nor been released.
    pub(crate) fn retained(&self) -> impl Iterator<Item = &Entry> {
        self.entries().filter(|entry| {
            let status = standing(self.now, Some(&entry.record));
            !matches!(status, RecordStatus::Absent | RecordStatus::Released)
        })
    }

    /// Whether the caller started the generation, or has had its name under a policy since.
    fn serves(&self, config: &Config, entry: &Entry, caller: usize) -> bool {
        let mut policies = entry.origin.policy..=self.metadata.policy;
        entry.origin.caller == caller
            || policies.any(|policy| config.name_of(policy, caller) == entry.name)
    }

    /// Whether the generation is indeterminate and from a backup. Shards are copied one by one, so
    /// the backup may also hold its successor, which it hides until an operator resolves it.
    fn is_restored_unfinished(&self, entry: &Entry) -> bool {
        entry.record.indeterminate_since().is_some()
            && entry.generation().is_some_and(|it| it.id.epoch() < self.shards[0].machine.epoch)
    }

    /// Checks that the generation in `entry` may decide the caller's request.
    pub(crate) fn check_served(&mut self, config: &Config, caller: usize, entry: &Entry) {
        let has_other =
            self.retained().any(|it| it.origin.caller == caller && it.name != entry.name);
        let is_excused = self.is_restored_unfinished(entry);
        self.reach_if(has_other && is_excused, Goal::SuccessorHidden);
        self.witness.require(!has_other || is_excused, Invariant::OwnGeneration);
        self.witness.require(self.serves(config, entry, caller), Invariant::Isolation);
    }

    /// Checks the outcome of a claim or import of `name`, given the shard before it was applied.
    pub(crate) fn check_outcome(
        &mut self,
        config: &Config,
        caller: usize,
        (name, before): (Name, &Shard),
        outcome: &Outcome,
    ) {
        if matches!(outcome, Outcome::OtherNaming { .. } | Outcome::Superseded | Outcome::Restoring)
        {
            return;
        }
        let Some(entry) = self.retained().find(|entry| entry.name == name).cloned() else {
            return self.reach_if(self.witness.lost[caller], Goal::Quarantined);
        };
        let generation = entry.generation().expect("a retained record is a generation");
        let previous = before.entry(name).and_then(Entry::generation);
        let is_grant = matches!(outcome, Outcome::Granted { .. });
        if previous.is_some_and(|previous| previous.id == generation.id) {
            self.check_served(config, caller, &entry);
        } else {
            let has_other =
                self.retained().any(|it| it.name != name && self.serves(config, it, caller));
            let is_lost = is_grant && self.witness.lost[caller];
            self.witness.require(!has_other && !is_lost, Invariant::OneGeneration);
            // An import replaces the lost generation.
            self.witness.lost[caller] = false;
            let is_next = self.witness.fences[caller].is_some() && entry.origin.policy > 0;
            self.reach_if(is_grant && is_next, Goal::NextGeneration);
        }
        if previous.is_none_or(|previous| previous.fence != generation.fence) {
            self.witness.grants += 1;
            if is_grant {
                let last = self.witness.fences[caller].replace(generation.fence);
                self.witness.require(last < Some(generation.fence), Invariant::FencesIncrease);
            }
        }
    }

    /// Checks [`Invariant::RetryIsDecided`] by running a retry of each caller on a copy.
    pub(crate) fn decides_retries(&self, config: &Config) -> bool {
        let is_idle = self.attempts.is_empty() && self.coordinators.is_empty();
        if !(is_idle && (0..self.shards.len()).all(|shard| self.is_serving(shard))) {
            return true;
        }
        (0..config.callers()).all(|caller| {
            let completed = self.retained().find(|entry| {
                entry.origin.caller == caller
                    && standing(self.now, Some(&entry.record)) == RecordStatus::Completed
            });
            let outcome = self.clone().retry(config, caller, RETRY_STEPS_MAX);
            match (completed.and_then(Entry::generation), outcome) {
                (Some(generation), Some(Outcome::Replay(it))) => it.generation == generation.id,
                (Some(_), Some(Outcome::Indeterminate)) => self
                    .retained()
                    .any(|it| self.is_restored_unfinished(it) && self.serves(config, it, caller)),
                (completed, outcome) => completed.is_none() && outcome.is_some(),
            }
        })
    }
}
