//! Maps record names to shards. The mapping must never change; golden tests pin it.

use std::sync::Arc;

use protocol::RecordName;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::meta::{Home, Meta};

#[doc(hidden)]
pub use crate::compat::placement::*;

/// Number of slots that names hash to. Slots map to shards by a table fixed when the cluster is
/// created, so that a later version may split shards without moving names between slots.
pub const SLOTS: u16 = 4096;

/// The slot of a name: the first eight bytes of its SHA-256, big endian, modulo [`SLOTS`].
pub fn slot_of(name: &RecordName) -> u16 {
    let digest = Sha256::digest(name.as_bytes());
    let mut head = [0; 8];
    head.copy_from_slice(&digest[..8]);
    (u64::from_be_bytes(head) % u64::from(SLOTS)) as u16
}

/// The shard that owns `name`. Slots are divided into even, contiguous ranges over the shards of
/// the name's home or, if it has none, over the shards outside all homes.
///
/// `homes` must be sorted by first shard and leave at least one shard unassigned.
fn place(name: &RecordName, shards: u16, homes: &[Home]) -> ShardId {
    let dealt = |among: u16| {
        let slot = u32::from(slot_of(name));
        (slot * u32::from(among) / u32::from(SLOTS)) as u16
    };
    let home = name.home().and_then(|of| homes.iter().find(|home| home.name == of));
    if let Some(home) = home {
        return ShardId(home.first_shard + dealt(home.shards));
    }
    let taken: u16 = homes.iter().map(|home| home.shards).sum();
    let among_free = dealt(shards - taken);
    // Skip over each home that starts at or before the shard.
    ShardId(homes.iter().fold(among_free, |shard, home| {
        if home.first_shard <= shard { shard + home.shards } else { shard }
    }))
}

/// One cluster's mapping of record names to shards.
#[derive(Clone, Debug)]
pub(crate) struct SlotTable {
    shards: u16,
    /// Supplies the homes, which never change. Until they are known there is no policy either, so
    /// no record name can be built.
    metadata: watch::Receiver<Arc<Meta>>,
}

impl SlotTable {
    /// The table of a cluster with `shards` shards.
    ///
    /// # Panics
    /// When `shards` is 0 or above [`SLOTS`]; the configuration layer refuses such a number.
    pub(crate) fn new(shards: u16, metadata: watch::Receiver<Arc<Meta>>) -> Self {
        assert!((1..=SLOTS).contains(&shards), "a cluster has 1 to {SLOTS} shards");
        Self { shards, metadata }
    }

    /// The shard that owns `name`.
    pub(crate) fn shard_of(&self, name: &RecordName) -> ShardId {
        place(name, self.shards, &self.metadata.borrow().homes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protocol::{IdempotencyKey, Scope};

    use super::*;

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
