//! The placements that [`Change::Found`](crate::meta::Change::Found) computes in the state machine.
//! Replaying old logs depends on them, so they must never change.

use std::collections::{BTreeMap, BTreeSet};

use super::REPLICAS;
use crate::meta::Meta;
use crate::types::NodeId;

impl Meta {
    /// In order of priority: distinct regions, the preferred region, and the lowest load.
    pub(in crate::meta) fn first_placements(&self) -> Vec<Vec<NodeId>> {
        let mut loads = BTreeMap::<NodeId, usize>::new();
        let place = |shard: usize| {
            let prefer = self.preferred_region(shard as u16);
            let (mut chosen, mut regions) = (BTreeSet::new(), BTreeSet::new());
            while chosen.len() < REPLICAS {
                let hosts = self.staying().filter(|(_, member)| member.instance.is_some());
                let free = hosts.filter(|(node, _)| !chosen.contains(node));
                let best = free.min_by_key(|(node, member)| {
                    let (region, load) = (&*member.region, loads.get(node).copied().unwrap_or(0));
                    (regions.contains(region), prefer != Some(region), load, *node)
                });
                let Some((node, member)) = best else { break };
                chosen.insert(node);
                regions.insert(&*member.region);
                *loads.entry(node).or_default() += 1;
            }
            Vec::from_iter(chosen)
        };
        (0..self.shards.len()).map(place).collect()
    }
}
