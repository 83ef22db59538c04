//! Tells a policy which shard set gets new records, and which sets may still have old records.
//!
//! A record's name includes the name of a *shard set*, and is hashed to one of the shards in that
//! set. Each home has its own sets, and so have the tenants without a home. Suppose that an
//! operator changes the shard count of the home `eu` from 4 to 8. That would hash existing names to
//! different shards, so the cluster starts a new set of 8 shards under a new name instead. New keys
//! go to the new set. The old set is *draining*: it keeps its records until they expire, and a
//! request must look for its record there too.

use std::collections::HashMap;
use std::sync::Arc;

use cluster::meta::{SetState, ShardSet};

use super::ClusterPolicy;

/// The shard sets of each home. As a key of these maps, the empty string stands for "no home" or
/// for the set without a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetNames {
    /// The sets by the name of their home. Omits the usual case, in which a home's only set is
    /// active and has the home's name.
    by_home: HashMap<String, Arc<HomeSets>>,
    /// The same entries, by the name of the home's current set.
    by_name: HashMap<String, Arc<HomeSets>>,
}

/// The sets of one home that requests use.
#[derive(Debug, Default, PartialEq, Eq)]
struct HomeSets {
    /// The name of the current set, which new record names include. If the home has been removed,
    /// this is the name of a draining or dropped set.
    name: Option<String>,
    /// Whether the set `name` is active, rather than draining or dropped.
    is_active: bool,
    draining: Vec<Option<String>>,
}

impl SetNames {
    pub(crate) fn new(sets: &[ShardSet]) -> Self {
        let mut homes = HashMap::<String, HomeSets>::new();
        for set in sets.iter().filter(|set| set.state != SetState::Starting) {
            let home = homes.entry(set.home.clone().unwrap_or_default()).or_default();
            if set.state == SetState::Active || !home.is_active {
                (home.name, home.is_active) = (set.name.clone(), set.state == SetState::Active);
            }
            home.draining.extend((set.state == SetState::Draining).then(|| set.name.clone()));
        }
        let mut names = Self::default();
        for (home, sets) in homes {
            let name = sets.name.clone().unwrap_or_default();
            if name != home || !sets.is_active || !sets.draining.is_empty() {
                let sets = Arc::new(sets);
                names.by_name.insert(name, Arc::clone(&sets));
                names.by_home.insert(home, sets);
            }
        }
        names
    }

    /// Returns the name of the current set of `home`, which new record names include.
    pub(crate) fn of_home<'a>(&'a self, home: Option<&'a str>) -> Option<&'a str> {
        self.by_home.get(home.unwrap_or_default()).map_or(home, |sets| sets.name.as_deref())
    }

    /// Returns the draining sets of the home whose current set is `name`.
    pub(crate) fn draining(&self, name: Option<&str>) -> &[Option<String>] {
        self.by_name.get(name.unwrap_or_default()).map_or(&[], |sets| &sets.draining)
    }

    /// Returns every set that may have records of the home whose current set is `name`.
    pub(crate) fn all(&self, name: Option<&str>) -> Vec<Option<String>> {
        let is_active = self.by_name.get(name.unwrap_or_default()).is_none_or(|it| it.is_active);
        let active = is_active.then(|| name.map(str::to_owned));
        active.into_iter().chain(self.draining(name).iter().cloned()).collect()
    }
}

impl ClusterPolicy {
    /// Makes this policy use `sets` in record names. Both must come from the same version of the
    /// cluster's metadata.
    pub(crate) fn with_sets(self, sets: SetNames) -> Self {
        Self { sets, ..self }
    }
}
