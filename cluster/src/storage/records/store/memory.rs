//! An in-memory engine for simulation that loses in a crash exactly what the real one may lose.
//!
//! Each tree keeps a prefix of its batches that includes everything before its last sync. The
//! length of each prefix is drawn from a seed.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Batch, Items, KeyValueTree, Probe, Slice, Tree, TreeId};
use crate::storage::records::RecordsError;

/// A store that outlives the simulated process using it. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct MemoryEngine {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    trees: BTreeMap<TreeId, Contents>,
    crashed: bool,
}

#[derive(Default)]
struct Contents {
    visible: BTreeMap<Slice, Slice>,
    durable: BTreeMap<Slice, Slice>,
    /// Batches committed since the last sync, in order.
    pending: Vec<Batch>,
}

struct MemoryTree {
    engine: MemoryEngine,
    id: TreeId,
}

impl MemoryEngine {
    pub(super) fn tree(&self, id: TreeId) -> Tree {
        Arc::new(MemoryTree { engine: self.clone(), id })
    }

    pub(super) fn trees(&self) -> Vec<Tree> {
        self.lock().trees.keys().map(|id| self.tree(*id)).collect()
    }

    /// Makes this store fail from now on, and returns the store that the next process finds.
    pub(crate) fn crash(&self, seed: u64) -> Self {
        let mut state = self.lock();
        state.crashed = true;
        let mut random = StdRng::seed_from_u64(seed);
        let trees = state.trees.iter().map(|(id, contents)| {
            let mut durable = contents.durable.clone();
            let surviving = random.random_range(0..=contents.pending.len());
            contents.pending[..surviving].iter().for_each(|batch| apply(&mut durable, batch));
            (*id, Contents { visible: durable.clone(), durable, pending: Vec::new() })
        });
        Self { state: Arc::new(Mutex::new(State { trees: trees.collect(), crashed: false })) }
    }

    /// An independent engine with everything that is durable in this one.
    #[cfg(feature = "testing")]
    pub(crate) fn copy(&self) -> Self {
        let state = self.lock();
        let trees = state.trees.iter().map(|(id, contents)| {
            let durable = contents.durable.clone();
            (*id, Contents { visible: durable.clone(), durable, pending: Vec::new() })
        });
        Self { state: Arc::new(Mutex::new(State { trees: trees.collect(), crashed: false })) }
    }

    /// Removes the keys that `is_lost` selects from every tree, as damage would.
    #[cfg(feature = "testing")]
    pub(crate) fn lose(&self, is_lost: impl Fn(&[u8]) -> bool) {
        for contents in self.lock().trees.values_mut() {
            contents.visible.retain(|key, _| !is_lost(key));
            contents.durable.retain(|key, _| !is_lost(key));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    fn writable(&self) -> Result<MutexGuard<'_, State>, RecordsError> {
        Some(self.lock()).filter(|state| !state.crashed).ok_or(RecordsError::Stopped)
    }
}

impl KeyValueTree for MemoryTree {
    fn id(&self) -> TreeId {
        self.id
    }

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, RecordsError> {
        Ok(self.engine.lock().trees.get(&self.id).and_then(|tree| tree.visible.get(key).cloned()))
    }

    /// Treats a quarter of the keys as on disk, so that simulations take both paths.
    fn probe(&self, key: &[u8]) -> Probe<Slice> {
        let value = self.get(key).ok().filter(|_| !crc32fast::hash(key).is_multiple_of(4));
        value.map_or(Probe::NeedsDisk, Probe::Known)
    }

    fn lacks(&self, key: &[u8]) -> bool {
        matches!(self.get(key), Ok(None))
    }

    fn range(&self, range: Range<Vec<u8>>) -> Items {
        let bounds = (Bound::Included(&range.start[..]), Bound::Excluded(&range.end[..]));
        let state = self.engine.lock();
        let tree = state.trees.get(&self.id).into_iter();
        let items = tree.flat_map(|tree| tree.visible.range::<[u8], _>(bounds));
        let items: Vec<_> = items.map(|(key, value)| Ok((key.clone(), value.clone()))).collect();
        Box::new(items.into_iter())
    }

    fn commit(&self, batch: Batch) -> Result<(), RecordsError> {
        let mut state = self.engine.writable()?;
        let tree = state.trees.entry(self.id).or_default();
        apply(&mut tree.visible, &batch);
        tree.pending.push(batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), RecordsError> {
        if let Some(tree) = self.engine.writable()?.trees.get_mut(&self.id) {
            tree.pending.drain(..).for_each(|batch| apply(&mut tree.durable, &batch));
        }
        Ok(())
    }

    fn set_live_bytes(&self, _bytes: u64) {}

    fn delete(&self) -> Result<(), RecordsError> {
        self.engine.writable()?.trees.remove(&self.id);
        Ok(())
    }
}

fn apply(map: &mut BTreeMap<Slice, Slice>, batch: &Batch) {
    for (key, value) in &batch.changes {
        match value {
            Some(value) => map.insert(key.clone(), value.clone()),
            None => map.remove(key),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ShardId;

    fn tree(engine: &MemoryEngine, shard: u16) -> Tree {
        engine.tree(TreeId { shard: ShardId(shard), generation: 0 })
    }

    fn put(engine: &MemoryEngine, shard: u16, key: &str) {
        let mut batch = Batch::default();
        batch.insert(key.as_bytes(), b"x");
        tree(engine, shard).commit(batch).unwrap();
    }

    fn keys(engine: &MemoryEngine) -> Vec<String> {
        let all = engine.trees().into_iter().flat_map(|tree| tree.range(vec![0]..vec![255]));
        all.map(|item| String::from_utf8(item.unwrap().0.to_vec()).unwrap()).collect()
    }

    #[test]
    fn a_crash_leaves_of_each_shard_a_prefix_that_holds_what_was_synced() {
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let engine = MemoryEngine::default();
            put(&engine, 1, "a-synced");
            tree(&engine, 1).sync().unwrap();
            for number in 0..3 {
                put(&engine, 1, &format!("b{number}"));
                put(&engine, 2, &format!("c{number}"));
            }
            let found = keys(&engine.crash(seed));
            let of = |first: char| -> Vec<_> {
                found.iter().filter(|key| key.starts_with(first)).cloned().collect()
            };
            let (ones, twos) = (of('b'), of('c'));
            assert_eq!(of('a'), ["a-synced"]);
            assert_eq!(ones, ["b0", "b1", "b2"][..ones.len()]);
            assert_eq!(twos, ["c0", "c1", "c2"][..twos.len()]);
            lengths.insert((ones.len(), twos.len()));
            assert!(tree(&engine, 1).commit(Batch::default()).is_err(), "the process has ended");
        }
        assert_eq!(lengths.len(), 16, "each shard's prefix can have any length");
    }
}
