//! What a process holds for each shard. The table grows when shards are added.

use std::sync::{Arc, OnceLock, RwLock};

use super::leader_cache::LeaderCache;
use crate::meta::SHARD_IDS_MAX;
use crate::shard::ShardHandle;
use crate::types::ShardId;

/// Entries are allocated in pages of this many, and never move.
const PAGE: usize = 32;

/// A shard's local replica, if any, and its leader cache.
#[derive(Default)]
pub(super) struct Shard {
    pub(super) here: RwLock<Option<Arc<ShardHandle>>>,
    pub(super) cache: LeaderCache,
}

pub(super) struct ShardTable(Box<[OnceLock<Box<[Shard; PAGE]>>]>);

impl ShardTable {
    pub(super) fn new() -> Self {
        Self((0..SHARD_IDS_MAX / PAGE).map(|_| OnceLock::new()).collect())
    }

    /// `None` if no shard can have this ID.
    pub(super) fn get(&self, id: ShardId) -> Option<&Shard> {
        let id = usize::from(id.0);
        Some(&self.0.get(id / PAGE)?.get_or_init(Box::default)[id % PAGE])
    }
}

impl std::ops::Index<ShardId> for ShardTable {
    type Output = Shard;

    fn index(&self, id: ShardId) -> &Shard {
        self.get(id).expect("the metadata holds only valid shard IDs")
    }
}
