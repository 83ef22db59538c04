//! Divides a bounded resource among callers, routes and tenants, without fixed partitions.
//!
//! A holder may take more only while it holds at most a multiple of what would remain free.
//! Network switches share packet buffers by the same dynamic threshold. Every level is tested
//! against the same free amount, and a wider level has a larger multiple. Whoever fills one level
//! therefore leaves something to the others in the next.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard};

use cluster::QueueUse;
use foldhash::fast::FixedState;

use super::usage::{Holding, Usage};
use super::{Holder, Resource};

/// Alone, a caller gets 80%. So does a tenant that has rivals.
const CALLER_MULTIPLE: usize = 4;

/// 86%.
const ROUTE_MULTIPLE: usize = 6;

/// 89%, for all of a tenant's operations without `money`.
const ORDINARY_MULTIPLE: usize = 8;

/// 94%.
const TENANT_MULTIPLE: usize = 16;

/// Whoever holds at most one part in this many has not caused a shortage. That part is less than
/// the step from a caller's share to a route's.
const LIGHT_PARTS: usize = 32;

/// One resource and its holders.
#[derive(Debug)]
pub(super) struct FairShares {
    pub(super) total: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// By keyed digest. An account exists only while it holds something.
    accounts: HashMap<u64, Account, FixedState>,
}

#[derive(Debug)]
struct Account {
    held: usize,
    /// Names the account.
    opened_by: Arc<Holder>,
}

/// An amount that is charged until it is dropped.
#[derive(Debug)]
pub(super) struct Share {
    shares: Arc<FairShares>,
    pub(super) holder: Option<Arc<Holder>>,
    amount: usize,
}

/// Who has too much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excess {
    Caller,
    Route,
    Ordinary,
    Tenant,
    /// All holders together.
    Process,
}

/// How much a request's route and caller have added to the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    Light,
    BusyRoute,
    BusyCaller,
}

impl FairShares {
    pub(super) fn new(total: usize) -> Arc<Self> {
        Arc::new(Self { total, state: Mutex::default() })
    }

    /// An empty share. Without a holder, only the total limits it.
    pub(super) fn share(self: &Arc<Self>, holder: Option<&Arc<Holder>>) -> Share {
        Share { shares: Arc::clone(self), holder: holder.cloned(), amount: 0 }
    }

    pub(super) fn used(&self) -> usize {
        self.lock().used
    }

    pub(super) fn held(&self, account: u64) -> usize {
        self.lock().held(account)
    }

    /// The weight of a request, apart from its `own` amount.
    pub(super) fn weight(&self, holder: &Holder, own: usize) -> Weight {
        let state = self.lock();
        let is_light = |account| state.held(account) <= own + self.total / LIGHT_PARTS;
        if is_light(holder.digests.route) {
            Weight::Light
        } else if is_light(holder.digests.caller) {
            Weight::BusyRoute
        } else {
            Weight::BusyCaller
        }
    }

    pub(super) fn usage(&self, resource: Resource) -> Usage {
        let state = self.lock();
        let accounts = state.accounts.iter();
        let holdings = accounts.filter_map(|(digest, account)| state.name(*digest, account.held));
        Usage::new(resource.name(), state.used as u64, self.total as u64).held_by(holdings)
    }

    /// Names the holders of another resource, which knows only their digests.
    pub(super) fn usage_of(&self, resource: &'static str, queue: &QueueUse) -> Usage {
        let state = self.lock();
        let holdings = queue.held.iter().filter_map(|(digest, held)| state.name(*digest, *held));
        Usage::new(resource, queue.used as u64, queue.limit as u64).held_by(holdings)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl State {
    fn held(&self, account: u64) -> usize {
        self.accounts.get(&account).map_or(0, |account| account.held)
    }

    /// Callers are left out, because their names are credentials.
    fn name(&self, account: u64, amount: usize) -> Option<Holding> {
        let Holder { tenant, operation, digests, .. } = &*self.accounts.get(&account)?.opened_by;
        let is_route = account == digests.route;
        (is_route || account == digests.tenant).then(|| Holding {
            tenant: tenant.to_string(),
            operation: is_route.then(|| operation.to_string()),
            amount: amount as u64,
        })
    }

    /// Checks that `holder` may grow, if `free` would then be left.
    fn check(&self, holder: &Holder, mut free: usize, light: usize) -> Result<(), Excess> {
        let [caller, route, class, tenant] = holder.accounts().map(|account| self.held(account));

        // A crowd of tenants could take everything, although each stays within its share.
        if holder.rivals.has_payments && !holder.is_money {
            let for_payments = light.min(self.used - tenant);
            free = free.checked_sub(for_payments).ok_or(Excess::Process)?;
        }

        // One API key may stand for a whole shop, whose slow reports must not stop its checkout.
        let is_light_payment = holder.is_money && class <= light;
        let tenant_multiple = match holder.rivals.has_several_tenants && !is_light_payment {
            true => CALLER_MULTIPLE,
            false => TENANT_MULTIPLE,
        };

        let exceeds = |held: usize, multiple: usize| held > free.saturating_mul(multiple);
        if !is_light_payment && exceeds(caller, CALLER_MULTIPLE) {
            Err(Excess::Caller)
        } else if exceeds(route, ROUTE_MULTIPLE) {
            Err(Excess::Route)
        } else if !holder.is_money && exceeds(class, ORDINARY_MULTIPLE) {
            Err(Excess::Ordinary)
        } else if exceeds(tenant, tenant_multiple) {
            Err(Excess::Tenant)
        } else {
            Ok(())
        }
    }
}

impl Share {
    pub(super) fn amount(&self) -> usize {
        self.amount
    }

    pub(super) fn resource(&self) -> &FairShares {
        &self.shares
    }

    /// Adds `amount`, unless that is unfair or would leave less than `kept_back`.
    pub(super) fn grow(&mut self, amount: usize, kept_back: usize) -> Result<(), Excess> {
        if amount == 0 {
            return Ok(());
        }

        let total = self.shares.total;
        let mut state = self.shares.lock();
        let needed = amount.saturating_add(kept_back);
        let free = (total - state.used).checked_sub(needed).ok_or(Excess::Process)?;

        if let Some(holder) = &self.holder {
            // Nobody can have too much while half is free.
            if free < state.used {
                state.check(holder, free, total / LIGHT_PARTS)?;
            }
            for account in holder.accounts() {
                let open = || Account { held: 0, opened_by: Arc::clone(holder) };
                state.accounts.entry(account).or_insert_with(open).held += amount;
            }
        }

        state.used += amount;
        self.amount += amount;
        Ok(())
    }

    /// Releases everything beyond `amount`.
    pub(super) fn shrink_to(&mut self, amount: usize) {
        let released = self.amount.saturating_sub(amount);
        if released == 0 {
            return;
        }

        let mut state = self.shares.lock();
        for account in self.holder.iter().flat_map(|holder| holder.accounts()) {
            if let Entry::Occupied(mut account) = state.accounts.entry(account) {
                account.get_mut().held -= released;
                if account.get().held == 0 {
                    account.remove();
                }
            }
        }

        state.used -= released;
        self.amount = amount;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Excess {
    /// The subject of a sentence for the client.
    pub(super) fn subject(self) -> &'static str {
        match self {
            Self::Caller => "the caller",
            Self::Route => "the route",
            Self::Ordinary | Self::Tenant => "the tenant",
            Self::Process => "the server",
        }
    }
}

#[cfg(test)]
mod tests;
