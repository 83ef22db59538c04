//! The shard sets that a policy names records into.

use std::collections::HashMap;
use std::sync::Arc;

use cluster::meta::{SetState, ShardSet};

use crate::config::Policy;

/// The set names of each home. The empty name stands for no home, and for no set name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetNames {
    /// Omits a home whose only set has the home's name.
    by_home: HashMap<String, Arc<HomeSets>>,
    by_name: HashMap<String, Arc<HomeSets>>,
}

/// The sets of one home that requests use.
#[derive(Debug, Default, PartialEq, Eq)]
struct HomeSets {
    /// The name that requests get. It is a draining or dropped set's if the home was removed.
    name: Option<String>,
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

    /// The set name in the current record names of a home.
    pub(crate) fn of_home<'a>(&'a self, home: Option<&'a str>) -> Option<&'a str> {
        self.by_home.get(home.unwrap_or_default()).map_or(home, |sets| sets.name.as_deref())
    }

    /// The draining sets of the home whose current set name is `name`.
    pub(crate) fn draining(&self, name: Option<&str>) -> &[Option<String>] {
        self.by_name.get(name.unwrap_or_default()).map_or(&[], |sets| &sets.draining)
    }

    /// Every set that may have a record of that home.
    pub(crate) fn all(&self, name: Option<&str>) -> Vec<Option<String>> {
        let is_active = self.by_name.get(name.unwrap_or_default()).is_none_or(|it| it.is_active);
        let active = is_active.then(|| name.map(str::to_owned));
        active.into_iter().chain(self.draining(name).iter().cloned()).collect()
    }
}

impl Policy {
    /// Names records into `sets`, which must be of the same metadata version as this policy.
    pub(crate) fn with_sets(self, sets: SetNames) -> Self {
        Self { sets, ..self }
    }
}
