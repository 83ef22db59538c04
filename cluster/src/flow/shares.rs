//! Decides whose new keys are refused when a window is full.
//!
//! Suppose that one tenant's export fills the window, and another tenant sends a payment. If every
//! key that does not fit were refused, the payment would nearly always be. Keeping a part of the
//! window free for each tenant would leave the link idle while it is short.
//!
//! So nothing is kept free. A *light* holder may overdraw the window instead, and the heavy ones
//! are then refused until that is paid back. A holder is light if the window would have room,
//! supposing that no rival held more than this holder would with its new key. That is max-min
//! fairness.
//!
//! The comparison is made at four levels: the callers of a route, the routes with or without
//! `money`, those two classes of a tenant, and the tenants. A flood therefore gains nothing by
//! inventing callers. They still count as one route, and as equals they leave each other no room.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use protocol::Claim;
use xxhash_rust::xxh3::Xxh3Default;

/// Whom a claim is charged to. The digests are only compared, and never leave the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Claimant {
    /// The tenant.
    pub tenant: u64,
    /// The route. All unlisted routes have the same digest.
    pub route: u64,
    /// The credential or the account.
    pub caller: u64,
    /// Whether the operation is marked as `money`.
    pub is_money: bool,
}

impl Claimant {
    /// As much as a claim itself says.
    pub(super) fn of(claim: &Claim) -> Self {
        let Some(scope) = claim.name.scope() else { return Self::default() };
        Self {
            tenant: digest(&scope.tenant),
            route: digest(claim.operation.as_ref().or(scope.operation.as_ref())),
            caller: digest((&scope.credential, &scope.sub_account)),
            is_money: false,
        }
    }

    fn levels(self) -> [u64; 4] {
        [self.tenant, self.is_money.into(), self.route, self.caller]
    }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = Xxh3Default::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The bytes of a holder, and how they are divided at the next level.
#[derive(Default)]
pub(super) struct Shares {
    bytes: usize,
    parts: BTreeMap<u64, Shares>,
}

impl Shares {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, claimant: Claimant, bytes: usize) {
        self.update(claimant, |held| held + bytes);
    }

    pub(super) fn subtract(&mut self, claimant: Claimant, bytes: usize) {
        self.update(claimant, |held| held - bytes);
    }

    /// Whether `claimant` may add `bytes` to a full window of `limit` bytes.
    pub(super) fn admit(&self, claimant: Claimant, bytes: usize, limit: usize) -> bool {
        // A window begins far below what is promised, and the heavy holders must pay that back.
        self.levelled_is_below(claimant, bytes, limit.max(self.bytes / 3 * 2))
    }

    pub(super) fn levelled_is_below(&self, claimant: Claimant, bytes: usize, limit: usize) -> bool {
        self.levelled(&claimant.levels(), bytes, limit) < limit
    }

    /// What would be held, if no rival had more than the holder at `levels` asks for. Counting
    /// stops at `limit`.
    fn levelled(&self, levels: &[u64], bytes: usize, limit: usize) -> usize {
        let Some((own, below)) = levels.split_first() else { return self.bytes };
        let held = self.parts.get(own).map_or(0, |part| part.levelled(below, bytes, limit));

        let mut total = held;
        for (_, rival) in self.parts.iter().filter(|(holder, _)| *holder != own) {
            if total >= limit {
                break;
            }
            total += rival.bytes.min(held + bytes);
        }
        total
    }

    fn update(&mut self, claimant: Claimant, change: impl Fn(usize) -> usize) {
        self.bytes = change(self.bytes);

        let mut holder = self;
        for level in claimant.levels() {
            holder = holder.parts.entry(level).or_default();
            holder.bytes = change(holder.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAVY: Claimant = Claimant { tenant: 0, route: 0, caller: 0, is_money: false };

    /// How many requests are admitted, in a window for 20.
    fn flood(shares: &mut Shares, claimant: impl Fn(u64) -> Claimant) -> usize {
        let mut admitted = 0;
        for claimant in (0..100).map(claimant) {
            if shares.admit(claimant, 1000, 20_000) {
                shares.add(claimant, 1000);
                admitted += 1;
            }
        }
        admitted
    }

    #[test]
    fn lone_holder_has_the_whole_window_and_yields_half_to_any_rival() {
        for rival in [
            Claimant { tenant: 1, ..HEAVY },
            Claimant { is_money: true, ..HEAVY },
            Claimant { route: 1, ..HEAVY },
            Claimant { caller: 1, ..HEAVY },
        ] {
            let mut shares = Shares::default();
            assert_eq!(flood(&mut shares, |_| HEAVY), 20);
            assert_eq!(flood(&mut shares, |_| rival), 10, "{rival:?}");

            shares.subtract(HEAVY, 11_000);
            assert_eq!(flood(&mut shares, |_| HEAVY), 1, "{rival:?}");
        }
    }

    #[test]
    fn invented_callers_gain_nothing() {
        let mut shares = Shares::default();
        assert_eq!(flood(&mut shares, |caller| Claimant { caller, ..HEAVY }), 20);
        assert_eq!(flood(&mut shares, |caller| Claimant { caller, route: 1, ..HEAVY }), 10);
    }
}
