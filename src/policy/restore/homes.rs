//! Decides where a restore places the homes of a backup, whose regions may be gone.

use std::collections::{BTreeMap, BTreeSet};

use cluster::NodeId;
use cluster::meta::{PlacementError, REPLICAS, ShardSet, Survive, Zones};

use crate::config::{HomePlacement, Policy};

/// The zones in which each region has nodes.
pub(crate) struct Regions(BTreeMap<String, BTreeSet<String>>);

/// The placement of every home that a backup or the final policy has.
pub(super) struct RestoredHomes {
    pub(super) placements: Vec<HomePlacement>,
    /// One for each removed home whose records leave their region.
    pub(super) warnings: Vec<String>,
}

impl Regions {
    /// Takes the region of each node.
    pub(crate) fn new<'a>(nodes: impl Iterator<Item = (NodeId, &'a str)>, zones: &Zones) -> Self {
        let mut regions = BTreeMap::<_, BTreeSet<_>>::new();
        for (node, region) in nodes {
            regions.entry(region.to_owned()).or_default().extend(zones.get(&node).cloned());
        }
        Self(regions)
    }

    fn check(&self, home: &HomePlacement) -> Result<(), PlacementError> {
        let zones = self.0.get(&home.prefer).map_or(0, BTreeSet::len);
        if home.survive != Survive::Zone || zones >= REPLICAS {
            return Ok(());
        }
        let (home, region) = (home.home.clone(), home.prefer.clone());
        Err(PlacementError::TooFewZones { home, region, zones })
    }
}

impl RestoredHomes {
    /// Places each home where the `last` policy wants it. Any other home only drains: it stays
    /// in its region if that has the zones, and is otherwise spread like any other shard.
    ///
    /// # Errors
    ///
    /// If `last` keeps a home in a region that has too few zones.
    pub(super) fn plan(
        last: &Policy,
        backup: &Policy,
        sets: &[ShardSet],
        regions: &Regions,
    ) -> Result<Self, PlacementError> {
        let (mut placements, mut warnings) = (last.home_placements(), Vec::new());
        placements.iter().try_for_each(|home| regions.check(home))?;
        let draining = sets.iter().filter_map(|set| {
            let (home, prefer) = set.home.clone().zip(set.prefer.clone())?;
            Some(HomePlacement { home, prefer, survive: set.survive })
        });
        for mut removed in backup.home_placements().into_iter().chain(draining) {
            if placements.iter().any(|it| it.home == removed.home) {
                continue;
            }
            if regions.check(&removed).is_err() {
                removed.survive = Survive::Region;
                warnings.push(format!(
                    "the removed home {:?} cannot stay in region {:?}, so its remaining records \
                     may be stored on any node; to choose their region, list the home in --policy",
                    removed.home, removed.prefer
                ));
            }
            placements.push(removed);
        }
        Ok(Self { placements, warnings })
    }

    pub(super) fn place_sets(&self, sets: &mut [ShardSet]) {
        for home in &self.placements {
            for set in sets.iter_mut().filter(|set| set.home.as_ref() == Some(&home.home)) {
                (set.prefer, set.survive) = (Some(home.prefer.clone()), home.survive);
            }
        }
    }
}
