//! Works out which shard sets a policy, a resharding or a restore needs.

use thiserror::Error;

use super::{SHARD_IDS_MAX, SetInfo, SetState, SetUse, ShardSet, Survive};
use crate::error::SubmitError;
use crate::meta::placement::SLOTS;
use crate::meta::{MetaState, Refusal};

/// The most sets of one home that can drain at once. Each costs every request a lookup.
pub const DRAINING_SETS_MAX: usize = 16;

/// The active set that one home should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetSpec {
    /// The home; `None` for tenants without one.
    pub home: Option<String>,
    /// The number of shards of a new set.
    pub shards: u16,
    /// Whether an active set with another number of shards is replaced.
    pub resize: bool,
    /// The region in which its leaders should be.
    pub prefer: Option<String>,
    /// The failure that its replicas are placed to survive.
    pub survive: Survive,
}

/// The steps from a cluster's sets to the wanted ones.
#[derive(Clone, Debug, Default)]
pub struct SetPlan {
    /// The sets to add, each with its shard count and whether it becomes active.
    pub(crate) added: Vec<(SetInfo, u16, bool)>,
    /// The sets that are active afterwards, and once they have started the added ones.
    pub(crate) used: Vec<SetUse>,
    switches: bool,
    is_change: bool,
}

/// Why the shard sets cannot be changed. No request is affected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SetError {
    /// The shard count is out of range.
    #[error(
        "a set has at least one shard, and a cluster at most {SLOTS} at once, including draining \
         ones, and {SHARD_IDS_MAX} in its lifetime"
    )]
    ShardCount,
    /// Too many sets of a home are draining.
    #[error(
        "at most {DRAINING_SETS_MAX} shard sets of one home can drain at once; see `oncegate \
         cluster status`"
    )]
    TooManyDraining,
    /// A set of a backup has the name of another home's set.
    #[error("this cluster's shard sets conflict with the backup's; restore into a new cluster")]
    Conflict,
    /// The replicas cannot be placed, for this reason.
    #[error("{0}")]
    Placement(String),
    /// The metadata changed concurrently.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A shard or the metadata group did not respond.
    #[error("the new shards did not start: {0}")]
    Unavailable(#[from] SubmitError),
}

impl SetSpec {
    /// A set that survives the loss of a region and prefers none. An active set is kept.
    pub fn new(home: Option<String>, shards: u16) -> Self {
        Self { home, shards, resize: false, prefer: None, survive: Survive::Region }
    }

    /// Keeps the active `set` as it is.
    pub fn of(set: &ShardSet) -> Self {
        let kept = Self::new(set.home.clone(), set.shards.len() as u16);
        Self { prefer: set.prefer.clone(), survive: set.survive, ..kept }
    }

    fn info(&self, name: Option<String>) -> SetInfo {
        let (home, prefer) = (self.home.clone(), self.prefer.clone());
        SetInfo { name, home, prefer, survive: self.survive }
    }
}

impl SetPlan {
    /// Whether it changes anything.
    pub fn is_change(&self) -> bool {
        self.is_change
    }

    /// Whether it changes the sets that requests use, and so needs a barrier.
    pub fn switches_sets(&self) -> bool {
        self.switches
    }
}

/// A set that must exist afterwards: its settings, shard count and whether it is active.
type Wanted = (SetInfo, u16, bool);

impl MetaState {
    /// Plans one active set for each of `specs`. The sets of other homes drain.
    pub(crate) fn plan_sets(&self, specs: &[SetSpec]) -> Result<SetPlan, SetError> {
        let mut wanted: Vec<Wanted> = Vec::new();
        for spec in specs {
            let kept = self.sets.iter().find(|set| {
                (set.state, &set.home) == (SetState::Active, &spec.home)
                    && (!spec.resize || set.shards.len() == usize::from(spec.shards))
            });
            let name = kept.map_or_else(|| self.unused_name(spec, &wanted), |it| it.name.clone());
            wanted.push((spec.info(name), spec.shards, true));
        }
        self.plan(wanted)
    }

    /// Plans the sets that a backup's records are named into. `sets` is empty if the backup has
    /// only one for each of `specs`. An existing set is used whatever its size.
    pub(crate) fn plan_restored_sets(
        &self,
        specs: &[SetSpec],
        sets: &[ShardSet],
    ) -> Result<SetPlan, SetError> {
        let initial = specs.iter().map(|spec| (spec.info(spec.home.clone()), spec.shards, true));
        let restored = sets.iter().map(|set| {
            let spec = specs.iter().find(|spec| spec.home == set.home);
            let info = spec.map_or_else(|| set.info(), |spec| spec.info(set.name.clone()));
            (info, set.shards.len() as u16, set.state == SetState::Active)
        });
        self.plan(if sets.is_empty() { initial.collect() } else { restored.collect() })
    }

    /// The home's name for its first set, and then that name with a number.
    fn unused_name(&self, spec: &SetSpec, wanted: &[Wanted]) -> Option<String> {
        let home = spec.home.as_deref().unwrap_or_default();
        let numbered = (2_u32..).map(|number| Some(format!("{home}#{number}")));
        let is_unused = |name: &Option<String>| {
            self.sets.iter().all(|set| set.name != *name)
                && wanted.iter().all(|(info, ..)| info.name != *name)
        };
        [spec.home.clone()].into_iter().chain(numbered).find(is_unused).flatten()
    }

    fn plan(&self, wanted: Vec<Wanted>) -> Result<SetPlan, SetError> {
        let serving = || (0..).zip(self.sets.iter()).filter(|(_, set)| set.is_serving());
        let mut plan = SetPlan::default();
        for (info, shards, is_active) in wanted {
            if serving().all(|(_, set)| set.info() != info) {
                let checked = self.check_zones(&info, None);
                checked.map_err(|error| SetError::Placement(error.to_string()))?;
            }
            match serving().find(|(_, set)| set.name == info.name) {
                None => plan.added.push((info, shards, is_active)),
                Some((_, set)) if set.home != info.home => return Err(SetError::Conflict),
                Some((position, set)) if is_active => {
                    plan.is_change |= set.survive != info.survive;
                    plan.used.push(SetUse { set: position, is_active, survive: info.survive });
                }
                Some(_) => {}
            }
        }
        let stays_active = |position: u32| plan.used.iter().any(|it| it.set == position);
        plan.switches = !plan.added.is_empty()
            || serving().any(|(at, set)| (set.state == SetState::Active) != stays_active(at));
        plan.is_change |= plan.switches;
        let added: usize = plan.added.iter().map(|(_, shards, _)| usize::from(*shards)).sum();
        let existing: usize = serving().map(|(_, set)| set.shards.len()).sum();
        if plan.added.iter().any(|(_, shards, _)| *shards == 0)
            || existing + added > usize::from(SLOTS)
            || self.shards.len() + added > SHARD_IDS_MAX
        {
            return Err(SetError::ShardCount);
        }
        let sets_of = |info: &SetInfo| serving().filter(|(_, set)| set.home == info.home).count();
        if plan.added.iter().any(|(info, ..)| sets_of(info) > DRAINING_SETS_MAX) {
            return Err(SetError::TooManyDraining);
        }
        Ok(plan)
    }
}
