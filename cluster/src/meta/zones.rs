//! The zones of nodes, and the shards that are *confined* to one region because their set survives
//! the loss of a zone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::Timestamp;
use thiserror::Error;

use super::{
    Change, Entry, LayoutChange, Meta, MetaState, REPLICAS, Refusal, SetError, SetInfo, Survive,
    TopologyError,
};
use crate::types::NodeId;

/// The zone of each node that has one.
pub type Zones = BTreeMap<NodeId, String>;

/// Why replicas cannot be placed as requested. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PlacementError {
    /// A reason that does not concern zones.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// A region would have too few zones for a home that stays in it.
    #[error(
        "home {home:?} has survive = \"zone\", so it needs nodes in {REPLICAS} zones of region \
         {region:?}, but would have them in {zones}; first add a node there, with its zone"
    )]
    TooFewZones {
        /// The home.
        home: String,
        /// The region that it prefers.
        region: String,
        /// The number of zones that would have a node.
        zones: usize,
    },
    /// A replica would leave its region, or share a zone.
    #[error(
        "the home of shard {shard} has survive = \"zone\", so its replicas must stay in different \
         zones of region {region:?}"
    )]
    Confined {
        /// The shard.
        shard: u16,
        /// The region that its home prefers.
        region: String,
    },
}

impl Survive {
    /// The region that the replicas must not leave, if any.
    pub(super) fn confinement(self, prefer: Option<&str>) -> Option<&str> {
        prefer.filter(|_| self == Self::Zone)
    }
}

impl MetaState {
    pub(crate) fn zone(&self, node: NodeId) -> Option<&str> {
        self.summary.layout.zones.get(&node).map(String::as_str)
    }

    /// The region that a shard's replicas must not leave, if any.
    pub(crate) fn confinement(&self, shard: u16) -> Option<&str> {
        let set = self.set_of(shard)?;
        set.survive.confinement(set.prefer.as_deref())
    }

    /// Whether none of `nodes` is outside the region that a shard is confined to.
    pub(crate) fn may_host(&self, shard: u16, nodes: &[NodeId]) -> bool {
        let region = self.confinement(shard);
        region.is_none() || nodes.iter().all(|node| self.region(*node) == region)
    }

    /// Whether every confined shard has left the other regions.
    pub(crate) fn is_confinement_complete(&self) -> bool {
        (0..).zip(&self.shards).all(|(shard, placement)| {
            self.may_host(shard, &placement.replicas) && self.may_host(shard, placement.goal())
        })
    }

    /// Checks that a set would have enough zones without the node `leaving`. A node that was added
    /// counts before it has started, and moves wait for it.
    pub(super) fn check_zones(
        &self,
        set: &SetInfo,
        leaving: Option<NodeId>,
    ) -> Result<(), PlacementError> {
        let Some(region) = set.survive.confinement(set.prefer.as_deref()) else { return Ok(()) };
        let nodes = self.staying().filter(|(id, it)| it.region == region && Some(*id) != leaving);
        let zones = nodes.filter_map(|(id, _)| self.zone(id)).collect::<BTreeSet<_>>().len();
        if zones >= REPLICAS {
            return Ok(());
        }
        let (home, region) = (set.home.clone().unwrap_or_default(), region.to_owned());
        Err(PlacementError::TooFewZones { home, region, zones })
    }

    /// The layout of the cluster that `found` creates, in which the homes in `confined` survive the
    /// loss of a zone. `None` if [`Change::Found`] alone gives the same, with the `configured`
    /// number of shards.
    pub(crate) fn first_layout(
        found: Change,
        configured: u16,
        zones: &Zones,
        confined: &BTreeSet<String>,
    ) -> Result<Option<LayoutChange>, SetError> {
        let mut meta = Meta::default();
        meta.apply(&Entry { at: Timestamp::ZERO, base: 0, change: found })?;
        let mut state = Self::from(meta);
        Arc::make_mut(&mut state.summary).layout.zones.clone_from(zones);
        let mut sets = Vec::from_iter(state.sets.iter().map(|set| (set.info(), &set.shards)));
        for (info, _) in &mut sets {
            if info.home.as_ref().is_some_and(|home| confined.contains(home)) {
                info.survive = Survive::Zone;
            }
        }
        // Confined sets have the fewest choices, so the others are balanced around them.
        sets.sort_by_key(|(info, _)| info.survive != Survive::Zone);
        let counts = sets.iter().map(|(info, shards)| (info, shards.len() as u16));
        let placed = state.place_new(counts, &state.nodes.keys().copied().collect())?;
        let shards = sets.iter().flat_map(|(_, shards)| shards.iter());
        let by_shard: BTreeMap<_, _> = shards.zip(placed.into_iter().flatten()).collect();
        let placements: Vec<_> = by_shard.into_values().collect();
        let is_same = placements.iter().zip(&state.shards).all(|(new, old)| new == old.goal());
        let (zones, confined) = (zones.clone(), confined.clone());
        let is_same = is_same && placements.len() == usize::from(configured);
        let is_needed = !(is_same && zones.is_empty() && confined.is_empty());
        Ok(is_needed.then_some(LayoutChange::Found { zones, confined, placements }))
    }
}

impl super::Layout {
    /// Applies [`LayoutChange::Found`] to a cluster that the same entry has created.
    pub(super) fn found(
        &mut self,
        meta: &mut Meta,
        confined: &BTreeSet<String>,
        placements: Vec<Vec<NodeId>>,
    ) -> Result<(), Refusal> {
        placements.iter().try_for_each(|replicas| meta.check_placement(replicas))?;
        for (placement, goal) in meta.shards.iter_mut().zip(placements) {
            placement.next = (goal != placement.replicas).then_some(goal);
        }
        self.sets = super::initial_sets(meta.shards.len() as u16, &meta.homes);
        for set in &mut self.sets {
            if set.home.as_ref().is_some_and(|home| confined.contains(home)) {
                set.survive = Survive::Zone;
            }
        }
        Ok(())
    }

    /// Gives zones to the members that have none.
    pub(super) fn add_zones(&mut self, meta: &mut Meta, zones: Zones) {
        for (node, zone) in zones.into_iter().filter(|(node, _)| meta.nodes.contains_key(node)) {
            self.zones.entry(node).or_insert(zone);
        }
        meta.places_changed = meta.version;
    }
}
