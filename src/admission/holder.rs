//! To whom a request's slot and memory are charged.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use cluster::Claimant;

/// Clients choose their credentials, and must not be able to choose another caller's digest.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Stands for the operation of a call whose body has not been read.
const CLAIMS_API: &str = "claims API";

/// For whom a policy keeps part of each resource free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rivals {
    pub(crate) has_several_tenants: bool,
    /// Whether any operation has `money`.
    pub(crate) has_payments: bool,
}

/// A request's tenant, route and caller.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(super) tenant: Arc<str>,
    /// Empty for unlisted routes. Paths cost nothing to invent, so those share one allowance.
    pub(super) operation: Box<str>,
    pub(super) is_money: bool,
    pub(super) rivals: Rivals,
    pub(super) digests: Digests,
}

/// The accounts that a request is charged to. Each is distinct from those of other tenants.
#[derive(Clone, Copy, Debug)]
pub(super) struct Digests {
    pub(super) tenant: u64,
    pub(super) route: u64,
    pub(super) caller: u64,
    /// The caller's payments, or else all of the tenant's operations without `money`.
    pub(super) class: u64,
}

impl Holder {
    pub(crate) fn new(
        tenant: &Arc<str>,
        credential: &str,
        operation: &str,
        is_money: bool,
        rivals: Rivals,
    ) -> Arc<Self> {
        let of_tenant = HASHER.hash_one(tenant);
        let caller = HASHER.hash_one((of_tenant, credential));
        let digests = Digests {
            tenant: of_tenant,
            route: HASHER.hash_one((!of_tenant, operation)),
            caller,
            class: if is_money { !caller } else { !of_tenant },
        };

        let tenant = Arc::clone(tenant);
        Arc::new(Self { tenant, operation: operation.into(), is_money, rivals, digests })
    }

    /// A tenant's workers. Any of their calls may belong to a payment.
    pub(super) fn of_workers(tenant: &Arc<str>) -> Arc<Self> {
        let rivals = Rivals { has_several_tenants: true, has_payments: false };
        Self::new(tenant, "", CLAIMS_API, true, rivals)
    }

    /// Whoever has not been authenticated yet. All of them count as one tenant's one caller.
    pub(crate) fn unidentified(operation: &str, is_money: bool) -> Arc<Self> {
        Self::new(&Arc::default(), "", operation, is_money, Rivals::default())
    }

    /// The same holder, for the window of a full link.
    pub(crate) fn claimant(&self) -> Claimant {
        let Digests { tenant, route, caller, .. } = self.digests;
        Claimant { tenant, route, caller, is_money: self.is_money }
    }

    pub(super) fn accounts(&self) -> [u64; 4] {
        let Digests { tenant, route, caller, class } = self.digests;
        [caller, route, class, tenant]
    }

    /// The account of the requests that are like this one, whoever has sent them.
    pub(super) fn crowd(&self) -> u64 {
        if self.is_money { self.digests.route } else { self.digests.class }
    }
}
