//! Record counts and sizes per group. The store's owner defines the groups.
//!
//! There are few groups, so a shard caches all its counters. Each update commits with the records
//! that caused it, which keeps them consistent across restarts. Node-wide sums are not persisted.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use foldhash::fast::RandomState;
use lsm_tree::Slice;
use serde::{Deserialize, Serialize};

use super::RecordsError;
use super::keys::{self, Kind};
use super::store::Tree;
use crate::codec;

/// The group that sums up [`Share::saved`]. An owner names no group like this.
const SAVED: &[u8] = b"\0saved";

/// The usage of each group that has records.
pub(super) type ByGroup = HashMap<Slice, Tally, RandomState>;

/// The usage of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The number of records.
    pub(crate) records: u64,
    /// Their total size, as computed by the owner.
    pub(crate) bytes: u64,
}

/// One record's contribution to its group's usage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// The group. Each non-empty group uses some memory.
    pub(crate) group: Slice,
    /// The record's size, which the owner must compute deterministically.
    pub(crate) bytes: u64,
    /// How many of those bytes take no space. Otherwise compression would hide garbage.
    pub(crate) saved: u64,
}

/// Usage deltas by group.
#[derive(Debug, Default)]
pub(super) struct Shifts(HashMap<Slice, Shift, RandomState>);

#[derive(Clone, Copy, Debug, Default)]
struct Shift {
    records: i64,
    bytes: i64,
}

/// The usage counters of one shard. Updates also apply to the node-wide sums.
#[derive(Debug)]
pub(super) struct Tallies {
    groups: Mutex<ByGroup>,
    total_bytes: AtomicU64,
    sums: Sums,
}

/// The sums over all shards of a node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Sums(Arc<Mutex<SumTables>>);

#[derive(Debug, Default)]
struct SumTables {
    groups: ByGroup,
    /// By the first byte of a group, so that a total does not visit every tenant.
    kinds: BTreeMap<Option<u8>, Tally>,
}

impl Tally {
    fn shifted(self, by: Shift) -> Self {
        Self {
            records: self.records.saturating_add_signed(by.records),
            bytes: self.bytes.saturating_add_signed(by.bytes),
        }
    }

    /// What this tally of `group` adds to the stored size.
    fn space(self, group: &[u8]) -> i64 {
        if group == SAVED { -self.bytes.cast_signed() } else { self.bytes.cast_signed() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode(codec::TALLY, self)
    }
}

impl Shift {
    fn between(before: Tally, after: Tally) -> Self {
        let by = |before: u64, after: u64| after.wrapping_sub(before).cast_signed();
        Self { records: by(before.records, after.records), bytes: by(before.bytes, after.bytes) }
    }
}

impl Shifts {
    /// Counts an added record.
    pub(super) fn add(&mut self, share: Share) {
        self.shift(share, 1);
    }

    /// Counts a removed record.
    pub(super) fn remove(&mut self, share: Share) {
        self.shift(share, -1);
    }

    fn shift(&mut self, Share { group, bytes, saved }: Share, sign: i64) {
        self.shift_group(group, bytes, sign);
        if saved > 0 {
            self.shift_group(SAVED.into(), saved, sign);
        }
    }

    fn shift_group(&mut self, group: Slice, bytes: u64, sign: i64) {
        let shift = self.0.entry(group).or_default();
        shift.records += sign;
        shift.bytes += sign * bytes.cast_signed();
    }

    /// Converts the deltas to totals, starting from zero.
    pub(super) fn tallies(self) -> ByGroup {
        let tallies = self.0.into_iter();
        tallies.map(|(group, by)| (group, Tally::default().shifted(by))).collect()
    }
}

impl Tallies {
    /// The counters of an empty shard.
    pub(super) fn none(sums: Sums) -> Self {
        Self { groups: Mutex::default(), total_bytes: AtomicU64::new(0), sums }
    }

    /// The stored size of all records in this shard.
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    /// The usage of `group` in this shard.
    pub(super) fn of(&self, group: &[u8]) -> Tally {
        lock(&self.groups).get(group).copied().unwrap_or_default()
    }

    /// Applies deltas. Returns the new totals to persist, with `None` for groups that are now
    /// empty.
    pub(super) fn shift(&self, by: Shifts) -> Vec<(Slice, Option<Tally>)> {
        let mut groups = lock(&self.groups);
        let mut total = self.total_bytes();
        let changed = by.0.into_iter().filter(|(_, by)| (by.records, by.bytes) != (0, 0));
        let changed = changed.map(|(group, by)| {
            let before = groups.get(&group).copied().unwrap_or_default();
            let after = before.shifted(by);
            self.sums.shift(&group, Shift::between(before, after));
            total = total.wrapping_add_signed(after.space(&group) - before.space(&group));
            set(&mut groups, &group, after);
            (group, (after.records > 0).then_some(after))
        });

        let changed = changed.collect();
        self.total_bytes.store(total, Ordering::Relaxed);
        changed
    }

    /// Replaces all counters.
    pub(super) fn replace(&self, groups: ByGroup) {
        let mut own = lock(&self.groups);
        for (group, tally) in own.iter() {
            self.sums.shift(group, Shift::between(*tally, Tally::default()));
        }
        for (group, tally) in &groups {
            self.sums.shift(group, Shift::between(Tally::default(), *tally));
        }
        let total: i64 = groups.iter().map(|(group, tally)| tally.space(group)).sum();
        self.total_bytes.store(total.cast_unsigned(), Ordering::Relaxed);
        *own = groups;
    }
}

impl Sums {
    pub(super) fn of(&self, group: &[u8]) -> Tally {
        lock(&self.0).groups.get(group).copied().unwrap_or_default()
    }

    pub(super) fn all(&self) -> ByGroup {
        lock(&self.0).groups.clone()
    }

    pub(super) fn over(&self, counts: impl Fn(&[u8]) -> bool) -> Tally {
        let sums = lock(&self.0);
        let counted = sums.kinds.iter().filter(|(kind, _)| counts(kind.as_slice()));
        counted.fold(Tally::default(), |sum, (_, tally)| Tally {
            records: sum.records + tally.records,
            bytes: sum.bytes + tally.bytes,
        })
    }

    fn shift(&self, group: &Slice, by: Shift) {
        let mut sums = lock(&self.0);
        let before = sums.groups.get(group).copied().unwrap_or_default();
        let after = Some(before.shifted(by)).filter(|after| after.records > 0).unwrap_or_default();
        set(&mut sums.groups, group, after);

        let kind = sums.kinds.entry(group.first().copied()).or_default();
        *kind = kind.shifted(Shift::between(before, after));
    }
}

/// Reads the tallies stored in `tree`.
pub(super) fn read(tree: &Tree) -> Result<ByGroup, RecordsError> {
    let tallies = tree.range(Kind::Tally.range()).map(|entry| {
        let (key, bytes) = entry?;
        let tally = codec::decode(codec::TALLY, &bytes).map_err(RecordsError::Stored)?;
        Ok((Slice::new(keys::name(&key)), tally))
    });
    tallies.collect()
}

/// Sets a group's usage. Removes empty groups so that they do not accumulate.
fn set(tallies: &mut ByGroup, group: &Slice, tally: Tally) {
    if tally.records == 0 {
        tallies.remove(group);
    } else {
        tallies.insert(group.clone(), tally);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
