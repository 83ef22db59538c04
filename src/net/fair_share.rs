//! Divides a bounded resource among tenants, without fixed partitions.
//!
//! A tenant may take more only while it holds at most four times what would remain free. Alone, it
//! gets 80% of the resource; `n` busy tenants converge on equal shares and leave `1 / (4n + 1)` for
//! the others. Network switches share packet buffers by the same dynamic threshold.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

const HELD_PER_FREE: usize = 4;

/// The usage of each tenant that holds something. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FairShares(Arc<Mutex<HashMap<Arc<str>, usize>>>);

/// An amount charged to a tenant until it is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    shares: FairShares,
    tenant: Arc<str>,
    amount: usize,
}

impl FairShares {
    /// An empty share.
    pub(crate) fn of(&self, tenant: &Arc<str>) -> Share {
        Share { shares: self.clone(), tenant: Arc::clone(tenant), amount: 0 }
    }
}

impl Share {
    /// Adds `amount`, after which `free` is left. Returns `false` if the tenant is over its share.
    pub(crate) fn try_grow(&mut self, amount: usize, free: usize) -> bool {
        let mut usage = self.shares.0.lock().expect("no holder panics");
        let held = usage.entry(Arc::clone(&self.tenant)).or_default();
        let fits = *held <= free.saturating_mul(HELD_PER_FREE);
        if fits {
            *held += amount;
            self.amount += amount;
        }
        fits
    }

    /// What all shares of this tenant hold together.
    pub(crate) fn tenant_total(&self) -> usize {
        self.shares.0.lock().expect("no holder panics").get(&self.tenant).copied().unwrap_or(0)
    }

    /// Releases everything beyond `amount`.
    pub(crate) fn shrink_to(&mut self, amount: usize) {
        if self.amount <= amount {
            return;
        }
        let mut usage = self.shares.0.lock().expect("no holder panics");
        if let Some(held) = usage.get_mut(&self.tenant) {
            *held -= self.amount - amount;
            if *held == 0 {
                usage.remove(&self.tenant);
            }
        }
        self.amount = amount;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flooding_tenant_leaves_a_fifth_of_what_it_found() {
        let (shares, mut free) = (FairShares::default(), 1000);
        let held = ["a", "b", "c"].map(|tenant| {
            let mut share = shares.of(&tenant.into());
            while share.try_grow(1, free - 1) {
                free -= 1;
            }
            share
        });
        assert_eq!(held.each_ref().map(|share| share.amount), [800, 160, 32]);
        drop(held);
        assert!(shares.0.lock().unwrap().is_empty());
    }
}
