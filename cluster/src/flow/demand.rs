//! Tells a flood from its victims, by what each has recently asked of a congested path.
//!
//! Suppose that one caller sends a thousand keys a second, and another sends five. `shares`
//! compares the bytes that they hold in the window. But most of the flood is refused, so in a small
//! window it soon holds no more than its victim does, and both would be refused alike.
//!
//! So this counts every key that was asked for in the last few seconds, whether or not it was
//! admitted. A key counts once, so that the retries of a refused client do not make it look like a
//! flood. A caller who asks for little, compared with the others, is *modest*, and gets a more
//! generous limit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::shares::{Claimant, Shares};

/// How long a key counts. A client's first retries fall within this time, and add nothing.
const PERIOD: Duration = Duration::from_secs(4);

/// A shorter period would take one burst for a flood.
const PERIOD_MIN: Duration = Duration::from_secs(1);

/// Beyond this many keys, the first ones stand for all.
const KEYS_MAX: usize = 2048;

#[derive(Default)]
pub(super) struct Demand {
    /// By the hash of their names.
    keys: BTreeMap<u64, Key>,
    shares: Shares,
}

struct Key {
    claimant: Claimant,
    bytes: usize,
    since: Instant,
}

impl Demand {
    pub(super) fn note(&mut self, name: u64, claimant: Claimant, bytes: usize, now: Instant) {
        if self.keys.len() < KEYS_MAX && !self.keys.contains_key(&name) {
            self.keys.insert(name, Key { claimant, bytes, since: now });
            self.shares.add(claimant, bytes);
        }
    }

    pub(super) fn forget_old(&mut self, now: Instant) {
        self.keys.retain(|_, key| now < key.since + PERIOD);

        self.shares = Shares::default();
        for key in self.keys.values() {
            self.shares.add(key.claimant, key.bytes);
        }
    }

    /// In bytes per second.
    pub(super) fn rate(&self, now: Instant) -> f64 {
        let first = self.keys.values().map(|key| key.since).min().unwrap_or(now);
        let period = now.saturating_duration_since(first).max(PERIOD_MIN);
        self.shares.bytes() as f64 / period.as_secs_f64()
    }

    /// Whether the demand would halve, if nobody asked for more than `claimant` does.
    pub(super) fn is_modest(&self, claimant: Claimant, bytes: usize) -> bool {
        self.shares.levelled_is_below(claimant, bytes, self.shares.bytes() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAVY: Claimant = Claimant { tenant: 0, route: 0, caller: 0, is_money: false };
    const LIGHT: Claimant = Claimant { caller: 1, ..HEAVY };

    fn demand_of(keys: impl Iterator<Item = (u64, Claimant)>) -> Demand {
        let mut demand = Demand::default();
        for (name, claimant) in keys {
            demand.note(name, claimant, 1000, Instant::now());
        }
        demand
    }

    #[test]
    fn victim_of_a_flood_is_modest_however_often_it_retries() {
        let flood = (100..200).map(|name| (name, HEAVY));
        let retries = (0..100).map(|attempt| (attempt % 15, LIGHT));
        let mut demand = demand_of(flood.chain(retries));
        assert!(demand.is_modest(LIGHT, 1000));
        assert!(!demand.is_modest(HEAVY, 1000));

        demand.forget_old(Instant::now() + PERIOD);
        assert!(!demand.is_modest(LIGHT, 1000), "the flood has ended");
    }

    #[test]
    fn none_of_many_equal_callers_is_modest() {
        let mut demand = demand_of((2..5000).map(|caller| (caller, Claimant { caller, ..HEAVY })));
        demand.note(1, LIGHT, 1000, Instant::now());
        assert!(!demand.is_modest(LIGHT, 1000));
        assert!(demand.is_modest(Claimant { is_money: true, ..LIGHT }, 1000));
    }
}
