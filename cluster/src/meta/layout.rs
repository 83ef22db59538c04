//! Metadata of feature version 7: the shard sets, and the zones of the nodes.
//!
//! A record's name holds the name of a *shard set*, whose shards never change. To add a home or to
//! change a shard count, a new set takes the new records and the old one drains. Shard IDs are
//! never reused.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::plan::{DRAINING_SETS_MAX, SetError, SetPlan, SetSpec};
use super::{
    Change, Healing, HealingChange, MemberAddress, Meta, NamingsChange, Placement, Refusal, Zones,
};
use crate::types::{NodeId, RecordCount, ShardId};

/// The number of shard IDs that a cluster can use in its lifetime.
pub(crate) const SHARD_IDS_MAX: usize = 1 << 15;

/// Every change to this also advances [`Meta::version`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) zones: Zones,
    /// Oldest first. Empty while the cluster has only the sets that it was created with.
    pub(crate) sets: Vec<ShardSet>,
    pub(crate) healing: Healing,
}

/// A fixed list of shards that stores the records with one set name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSet {
    /// The [home part](protocol::Scope::home) of its records' names.
    pub name: Option<String>,
    /// Its home; `None` if it stores the records of tenants without one.
    pub home: Option<String>,
    /// Its shards; empty once it is dropped.
    pub shards: Vec<ShardId>,
    /// The region in which its leaders should be.
    pub prefer: Option<String>,
    /// The failure that its replicas are placed to survive.
    pub survive: Survive,
    /// Its state.
    pub state: SetState,
    /// When it entered that state; zero for a set that the cluster was created with.
    pub since: Timestamp,
    /// Its records at the last count. Only draining sets are counted.
    pub remaining: Option<RecordCount>,
}

/// The failure that a shard set's replicas are placed to survive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Survive {
    /// The loss of a region. Replicas are spread over regions.
    #[default]
    Region,
    /// The loss of a zone. Replicas stay in the preferred region.
    Zone,
}

/// The life cycle of a shard set, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetState {
    /// Its replicas are starting. No request uses it.
    Starting,
    /// It takes its home's new records. A home has at most one active set.
    Active,
    /// It starts no record, and requests look for theirs in it.
    Draining,
    /// It is empty. Its replicas still serve processes whose metadata is a little behind.
    Retired,
    /// It has no replicas.
    Dropped,
}

/// A change to the [`Layout`]. Sets are identified by their position in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LayoutChange {
    /// Adds sets, each with the replicas of its shards. Drops those that are still starting.
    Add(Vec<(SetInfo, Vec<Vec<NodeId>>)>),
    /// Puts sets into service. Every other active set starts to drain.
    Use(Vec<SetUse>),
    /// Stores the record count of a draining set.
    Count(u32, RecordCount),
    /// Retires a draining set that was found empty.
    Retire(u32),
    /// Drops a set that is retired or starting.
    Drop(u32),
    /// Completes the [`Change::Found`] of the same entry with the zones, the homes that survive the
    /// loss of one, and the target placement of each shard.
    Found { zones: Zones, confined: BTreeSet<String>, placements: Vec<Vec<NodeId>> },
    /// Gives zones to the members that have none, after making the [`Change::Add`], if any.
    Zones { zones: Zones, addition: Option<(Box<Change>, Option<MemberAddress>)> },
    /// Leaves the sets and zones alone.
    Healing(HealingChange),
}

/// The settings of a set that is to be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetInfo {
    pub(crate) name: Option<String>,
    pub(crate) home: Option<String>,
    pub(crate) prefer: Option<String>,
    pub(crate) survive: Survive,
}

/// One set of [`LayoutChange::Use`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetUse {
    pub(crate) set: u32,
    /// Otherwise it drains, as a set that a restore recreates may.
    pub(crate) is_active: bool,
    /// An active set passes this on to its home's draining sets.
    pub(crate) survive: Survive,
}

/// A layout change, atomically with a change of the policy and its previous key schemes if there is
/// one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayoutProposal {
    pub(crate) change: LayoutChange,
    pub(crate) namings: Option<NamingsChange>,
}

impl ShardSet {
    /// Whether requests use it.
    pub fn is_serving(&self) -> bool {
        matches!(self.state, SetState::Active | SetState::Draining)
    }

    pub(super) fn info(&self) -> SetInfo {
        let (name, home, prefer) = (self.name.clone(), self.home.clone(), self.prefer.clone());
        SetInfo { name, home, prefer, survive: self.survive }
    }

    fn new(info: SetInfo, shards: Vec<ShardId>, state: SetState, since: Timestamp) -> Self {
        let SetInfo { name, home, prefer, survive } = info;
        Self { name, home, shards, prefer, survive, state, since, remaining: None }
    }

    fn enter(&mut self, state: SetState, at: Timestamp) {
        if self.state != state {
            (self.state, self.since, self.remaining) = (state, at, None);
        }
    }
}

/// The sets of a new cluster: one for the shards outside all homes, then one for each home.
pub(crate) fn initial_sets(shards: u16, homes: &[super::Home]) -> Vec<ShardSet> {
    let set = |home: Option<&super::Home>| {
        let owner = |shard: u16| homes.iter().find(|home| home.has(shard));
        let shards = (0..shards).filter(|shard| owner(*shard) == home).map(ShardId).collect();
        let (name, prefer) = home.map(|it| (it.name.clone(), it.prefer.clone())).unzip();
        let info = SetInfo { home: name.clone(), name, prefer, survive: Survive::Region };
        ShardSet::new(info, shards, SetState::Active, Timestamp::ZERO)
    };
    [None].into_iter().chain(homes.iter().map(Some)).map(set).collect()
}

impl Layout {
    /// Every set, with the region that the active policy prefers for its home.
    pub(super) fn effective_sets(&self, meta: &Meta) -> Arc<[ShardSet]> {
        let mut sets = match self.sets.is_empty() {
            true => initial_sets(meta.shards.len() as u16, &meta.homes),
            false => self.sets.clone(),
        };
        for set in &mut sets {
            let terms = meta.policy.as_ref().map(|policy| &policy.terms);
            let preferred = set.home.as_ref().and_then(|home| terms?.prefer.get(home));
            set.prefer = preferred.cloned().or(set.prefer.take());
        }
        sets.into()
    }

    /// Applies a change to the sets, which must be the effective ones. `is_behind_barrier` tells
    /// whether the same entry activates a new naming version.
    pub(super) fn apply(
        &mut self,
        meta: &mut Meta,
        at: Timestamp,
        base: u64,
        change: LayoutChange,
        is_behind_barrier: bool,
    ) -> Result<(), Refusal> {
        meta.version += 1;
        let require_since = |changed| match base < changed {
            true => Err(Refusal::Stale(changed)),
            false => Ok(()),
        };
        match change {
            LayoutChange::Add(_) | LayoutChange::Retire(_) if meta.renaming.is_some() => {
                return Err(Refusal::Renaming);
            }
            LayoutChange::Add(sets) => {
                require_since(meta.places_changed)?;
                self.add(meta, at, sets)?;
            }
            LayoutChange::Use(sets) => self.put_into_service(at, &sets, is_behind_barrier)?,
            LayoutChange::Count(set, count) => {
                self.set(set, &[SetState::Draining])?.remaining = Some(count);
            }
            LayoutChange::Retire(set) => {
                // A restore, or a barrier that raised fences, may have followed the count.
                require_since(meta.policy_changed)?;
                self.set(set, &[SetState::Draining])?.enter(SetState::Retired, at);
            }
            LayoutChange::Drop(set) => {
                drop_set(meta, self.set(set, &[SetState::Starting, SetState::Retired])?, at);
            }
            LayoutChange::Found { zones, confined, placements } => {
                self.found(meta, &confined, placements)?;
                self.add_zones(meta, zones);
            }
            LayoutChange::Zones { zones, .. } => self.add_zones(meta, zones),
            LayoutChange::Healing(change) => self.healing.apply(meta, base, change)?,
        }
        Ok(())
    }

    fn set(&mut self, position: u32, states: &[SetState]) -> Result<&mut ShardSet, Refusal> {
        let set = self.sets.get_mut(position as usize);
        set.filter(|set| states.contains(&set.state)).ok_or(Refusal::State)
    }

    fn add(
        &mut self,
        meta: &mut Meta,
        at: Timestamp,
        sets: Vec<(SetInfo, Vec<Vec<NodeId>>)>,
    ) -> Result<(), Refusal> {
        for set in self.sets.iter_mut().filter(|set| set.state == SetState::Starting) {
            drop_set(meta, set, at);
        }
        for (info, placements) in sets {
            let (first, end) = (meta.shards.len(), meta.shards.len() + placements.len());
            let is_taken = self.sets.iter().any(|set| set.is_serving() && set.name == info.name);
            if is_taken || placements.is_empty() || end > SHARD_IDS_MAX {
                return Err(Refusal::State);
            }
            for replicas in placements {
                meta.check_placement(&replicas)?;
                meta.shards.push(Placement { replicas, next: None });
            }
            let shards = (first..end).map(|id| ShardId(id as u16)).collect();
            self.sets.push(ShardSet::new(info, shards, SetState::Starting, at));
        }
        meta.places_changed = meta.version;
        Ok(())
    }

    fn put_into_service(
        &mut self,
        at: Timestamp,
        used: &[SetUse],
        is_behind_barrier: bool,
    ) -> Result<(), Refusal> {
        let states = |sets: &[ShardSet]| Vec::from_iter(sets.iter().map(|set| set.state));
        let before = states(&self.sets);
        for (position, set) in (0..).zip(&mut self.sets) {
            if set.state == SetState::Active && used.iter().all(|it| it.set != position) {
                set.enter(SetState::Draining, at);
            }
        }
        for &SetUse { set, is_active, survive } in used {
            let set = self.set(set, &[SetState::Starting, SetState::Active, SetState::Draining])?;
            set.enter(if is_active { SetState::Active } else { SetState::Draining }, at);
            if is_active {
                let home = set.home.clone();
                let same_home = self.sets.iter_mut().filter(|it| it.home == home);
                same_home.for_each(|it| it.survive = survive);
            }
        }
        let has_default =
            self.sets.iter().any(|it| it.home.is_none() && it.state == SetState::Active);
        match has_default && (is_behind_barrier || states(&self.sets) == before) {
            true => Ok(()),
            false => Err(Refusal::State),
        }
    }
}

fn drop_set(meta: &mut Meta, set: &mut ShardSet, at: Timestamp) {
    for shard in std::mem::take(&mut set.shards) {
        meta.shards[usize::from(shard.0)] = Placement::default();
    }
    set.enter(SetState::Dropped, at);
    meta.places_changed = meta.version;
}
