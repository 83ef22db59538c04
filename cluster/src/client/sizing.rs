//! Tells when a shard set has too few shards.

use super::Client;
use crate::meta::placement::SLOTS;
use crate::meta::{MemberState, SetState, ShardSet};

/// A snapshot and a full compaction each copy a whole shard, and a node reserves space for two.
const SHARD_BYTES_MAX: u64 = 16 << 30;

impl Client {
    /// The shard count to reshard `set` to, if it is active and has too few. Only a node with one
    /// of its replicas knows whether its shards are too large.
    pub fn recommended_shards(&self, set: &ShardSet) -> Option<u16> {
        let is_active = |set: &&ShardSet| set.state == SetState::Active;
        let (router, set) = (self.router(), Some(set).filter(is_active)?);
        let state = router.meta_state();
        let nodes = state.nodes.values().filter(|it| it.standing == MemberState::Active).count();
        let shards: usize = state.sets.iter().filter(is_active).map(|it| it.shards.len()).sum();
        let idle_nodes = if set.home.is_none() { nodes.saturating_sub(shards) } else { 0 };
        let sizes = set.shards.iter().filter_map(|id| Some(router.replica(*id)?.live_bytes()));
        recommended(set.shards.len() as u64, idle_nodes as u64, sizes.max().unwrap_or(0))
    }
}

/// Gives every node a shard to lead, and brings oversized shards to half of the limit.
fn recommended(shards: u64, idle_nodes: u64, shard_bytes: u64) -> Option<u16> {
    let for_size = match shard_bytes > SHARD_BYTES_MAX {
        true => (shards * shard_bytes).div_ceil(SHARD_BYTES_MAX / 2),
        false => shards,
    };
    let count = for_size.max(shards + idle_nodes).min(SLOTS.into());
    (count > shards).then_some(count as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_shards_are_recommended_for_idle_nodes_and_large_shards() {
        assert_eq!(recommended(3, 0, SHARD_BYTES_MAX), None);
        assert_eq!(recommended(3, 2, 0), Some(5));
        assert_eq!(recommended(3, 2, 20 << 30), Some(8));
        assert_eq!(recommended(4000, 0, 20 << 30), Some(SLOTS));
        assert_eq!(recommended(SLOTS.into(), 1, 20 << 30), None);
    }
}
