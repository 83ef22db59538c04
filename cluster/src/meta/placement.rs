//! Maps record names to shards. The mapping must never change; golden tests pin it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;
use protocol::RecordName;
use ring::digest::{SHA256, digest};

use crate::meta::{SetState, ShardSet};
use crate::types::ShardId;

/// Number of slots that names hash to, and so the largest number of shards.
pub const SLOTS: u16 = 4096;

/// How many slots a thread remembers.
const RECENT_NAMES: usize = 128;

/// The slot of a name: the first eight bytes of its SHA-256, big endian, modulo [`SLOTS`].
pub fn slot_of(name: &RecordName) -> u16 {
    thread_local! {
        /// A request needs its shard for each of its commands, and others run in between.
        static RECENT: RefCell<Vec<Option<(RecordName, u16)>>> =
            RefCell::new(vec![None; RECENT_NAMES]);
    }
    let place = FixedState::default().hash_one(name) as usize % RECENT_NAMES;
    RECENT.with_borrow_mut(|recent| {
        recent[place].take_if(|(other, _)| other != name);
        let (_, slot) = recent[place].get_or_insert_with(|| {
            let hash = digest(&SHA256, name.as_bytes());
            let head = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
            (name.clone(), (u64::from_be_bytes(*head) % u64::from(SLOTS)) as u16)
        });
        *slot
    })
}

/// One cluster's mapping of record names to shards.
#[derive(Debug)]
pub(crate) struct SlotTable {
    /// The shards for each set name. The empty name stands for none.
    sets: HashMap<String, Arc<[ShardId]>>,
    /// The shards for names without a known set.
    default: Arc<[ShardId]>,
    /// The shards that requests use, in order.
    pub(crate) serving: Arc<[ShardId]>,
    /// One more than the highest ID that a shard has had.
    pub(crate) id_count: u16,
}

impl SlotTable {
    /// The table for `sets`, oldest first. The names of a dropped set have no records, and go to
    /// their home's active set, which says so.
    pub(crate) fn new(sets: &[ShardSet], id_count: u16) -> Self {
        let active = |home: Option<&str>| {
            sets.iter().find(|set| set.state == SetState::Active && set.home.as_deref() == home)
        };
        let entry = |set: &ShardSet| {
            let own = Some(set).filter(|set| set.state != SetState::Dropped);
            let target = own.or_else(|| active(set.home.as_deref())).or_else(|| active(None))?;
            Some((set.name.clone().unwrap_or_default(), Arc::from(target.shards.as_slice())))
        };
        let by_name: HashMap<_, _> = sets.iter().filter_map(entry).collect();
        let serving = sets.iter().filter(|set| set.is_serving()).flat_map(|set| &set.shards);
        let mut serving: Vec<_> = serving.copied().collect();
        serving.sort_unstable();
        let default = by_name.get("").cloned().unwrap_or_default();
        Self { sets: by_name, default, serving: serving.into(), id_count }
    }

    /// The shard that owns `name`. Slots are divided into even, contiguous ranges over the shards
    /// of the name's set.
    pub(crate) fn shard_of(&self, name: &RecordName) -> ShardId {
        let shards = name.home().and_then(|set| self.sets.get(set)).unwrap_or(&self.default);
        shards[usize::from(slot_of(name)) * shards.len() / usize::from(SLOTS)]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protocol::{IdempotencyKey, Scope};

    use super::*;
    use crate::meta::{Home, initial_sets};

    fn place(name: &RecordName, shards: u16, homes: &[Home]) -> ShardId {
        SlotTable::new(&initial_sets(shards, homes), shards).shard_of(name)
    }

    fn name(tenant: &str, key: &str) -> RecordName {
        at_home(tenant, None, key)
    }

    fn at_home(tenant: &str, home: Option<&str>, key: &str) -> RecordName {
        let scope = Scope {
            tenant: tenant.into(),
            home: home.map(str::to_owned),
            sub_account: vec![],
            credential: None,
            operation: Some("orders".into()),
        };
        RecordName::new(&scope, &IdempotencyKey::from_text(key, 255).unwrap())
    }

    #[test]
    fn every_shard_owns_an_equal_share_of_slots() {
        for shards in [1_u16, 3, 16, 48, 4096] {
            let mut owned = vec![0; usize::from(shards)];
            for slot in 0..u32::from(SLOTS) {
                owned[(slot * u32::from(shards) / u32::from(SLOTS)) as usize] += 1;
            }
            let (least, most) = (owned.iter().min().unwrap(), owned.iter().max().unwrap());
            assert!(most - least <= 1, "{shards} shards: {least}..{most}");
        }
    }

    fn home(name: &str, first_shard: u16, shards: u16) -> Home {
        Home { name: name.to_owned(), first_shard, shards, prefer: String::new() }
    }

    #[test]
    fn a_home_keeps_its_names_to_its_shards_and_all_others_out() {
        let homes = [home("eu", 0, 3), home("us", 5, 2)];
        let owners = |home: Option<&str>| {
            let keys = (0..2000).map(|key| at_home("acme", home, &key.to_string()));
            keys.map(|name| place(&name, 10, &homes).0).collect::<BTreeSet<_>>()
        };
        assert_eq!(owners(Some("eu")), BTreeSet::from([0, 1, 2]));
        assert_eq!(owners(Some("us")), BTreeSet::from([5, 6]));
        assert_eq!(owners(None), BTreeSet::from([3, 4, 7, 8, 9]));
        assert_eq!(owners(Some("nowhere")), owners(None));
    }

    #[test]
    fn golden_shards_never_move() {
        let homes = [home("eu", 0, 8), home("us", 8, 4)];
        let shards = |homes: &[Home]| {
            let names = [("acme", None), ("acme", Some("eu")), ("acme", Some("us"))];
            let names = names
                .iter()
                .flat_map(|(tenant, home)| ["a", "b", "c"].map(|key| at_home(tenant, *home, key)));
            names.map(|name| place(&name, 16, homes).0).collect::<Vec<_>>()
        };
        assert_eq!(shards(&homes), [15, 14, 14, 7, 5, 6, 8, 11, 8]);
        assert_eq!(shards(&[]), [14, 8, 9, 15, 10, 13, 2, 13, 3]);
    }

    #[test]
    fn golden_slots_never_move() {
        let golden = [("acme", "a", 3671), ("acme", "b", 2180), ("other", "a", 3530)];
        for (tenant, key, slot) in golden {
            assert_eq!(slot_of(&name(tenant, key)), slot, "{tenant}/{key}");
        }
    }
}
