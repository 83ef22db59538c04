//! Assigns shard replicas to engine threads.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::runtime::engine::{Engine, Engines};
use crate::storage::wal::SyncBatcher;
use crate::types::ShardId;

/// Gives each new replica the engine with the fewest. Shard IDs modulo the engine count would not
/// balance, because a node of a large cluster may hold only every second or third shard.
pub(super) struct ShardEngines {
    engines: Vec<(Engine, SyncBatcher)>,
    assigned: Mutex<BTreeMap<ShardId, usize>>,
}

impl ShardEngines {
    pub(super) fn new(engines: &Engines) -> Self {
        let engine = |index| (engines.get(index).clone(), SyncBatcher::default());
        Self { engines: (0..engines.count()).map(engine).collect(), assigned: Mutex::default() }
    }

    pub(super) fn assign(&self, shard: ShardId) -> (Engine, SyncBatcher) {
        let mut assigned = self.assigned.lock().expect("no holder panics");
        let index = least_loaded(&assigned, self.engines.len());
        self.engines[*assigned.entry(shard).or_insert(index)].clone()
    }

    pub(super) fn release(&self, shard: ShardId) {
        self.assigned.lock().expect("no holder panics").remove(&shard);
    }
}

/// Ties rotate with each pass over the engines. Leadership is dealt to the nodes in shard order, so
/// a fixed order could put all of a node's leaders on one engine.
fn least_loaded(assigned: &BTreeMap<ShardId, usize>, engines: usize) -> usize {
    let load = |engine: &usize| assigned.values().filter(|it| *it == engine).count();
    let pass = assigned.len() / engines;
    let first = pass * (pass + 1) / 2;
    (first..first + engines).map(|index| index % engines).min_by_key(load).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn replicas_are_balanced_and_every_third_one_is_not_on_the_same_engine() {
        for (engines, step) in [(2, 1), (2, 2), (3, 1), (3, 3), (4, 1), (6, 2), (8, 1)] {
            let mut assigned = BTreeMap::new();
            for shard in (0..).step_by(step).take(24) {
                assigned.insert(ShardId(shard), least_loaded(&assigned, engines));
            }
            for engine in 0..engines {
                assert_eq!(assigned.values().filter(|it| **it == engine).count(), 24 / engines);
            }
            for node in 0..3 {
                let leading: BTreeSet<_> = assigned.values().skip(node).step_by(3).collect();
                assert!(leading.len() > 1, "{engines} engines: {leading:?}");
            }
        }
    }
}
