//! Finds out whether the quarantine has ended for an operation, whatever it was called then.
//!
//! An ending names an operation of the policy that was active at its time. A later operation is
//! open only if all those whose requests it took over are. The exception keeps both its name and
//! its route: `policy apply` refuses to give it a closed operation's requests, unless the operator
//! overrides that. Any other operation that closes again needs a second ending.

use std::ops::Range;

use cluster::meta::{EndedScope, Quarantine, QuarantineEnd};
use protocol::Timestamp;

use crate::config::naming::Ancestry;
use crate::config::{OperationSettings, Policy};

/// The author of the endings that nobody ordered. No admin can have this name.
pub(super) const AUTHOR: &str = "oncegate:retention";

/// Why a quarantine has ended. The greater one prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EndedBy {
    /// The lost cluster would have forgotten its keys by now. That says nothing about held keys.
    Retention,
    /// An operator has accounted for the lost cluster's requests, and so for the held keys.
    Operator,
}

impl EndedBy {
    pub(super) fn of(end: &QuarantineEnd) -> Self {
        if end.by == AUTHOR { Self::Retention } else { Self::Operator }
    }
}

/// The recorded endings, as they apply under the active policy.
#[derive(Clone, Copy)]
pub(super) struct Endings<'a> {
    pub(super) quarantine: &'a Quarantine,
    pub(super) scopes: &'a [EndedScope],
    pub(super) policy: &'a Policy,
}

/// The state of one operation at the end of one policy.
#[derive(Clone, Copy)]
struct Status {
    ended: Option<EndedBy>,
    /// Since when it has had its name and its route.
    since: Timestamp,
}

impl Endings<'_> {
    /// How it has ended for the records of `tenant` that are named after `route`. An empty tenant
    /// stands for all tenants.
    pub(super) fn of(
        &self,
        tenant: &str,
        operation: &OperationSettings,
        route: &str,
    ) -> Option<EndedBy> {
        let whole = self.quarantine.ended.as_ref().map(EndedBy::of);
        if self.scopes.is_empty() {
            return whole;
        }

        let ever = |name: &str| self.during(tenant, name, Timestamp::ZERO..Timestamp::MAX);
        let precedent = self.policy.precedents.of(operation).filter(|_| operation.route.is_some());
        let Some(precedent) = precedent else {
            return whole.max(ever(route)).max(ever(&operation.name));
        };

        // An operation of all services can be opened in one of them.
        let service = route.strip_suffix(operation.name.as_str()).unwrap_or_default();
        let of_tenant = self.scopes.iter().filter(|it| it.operation.is_none());
        let of_tenant = of_tenant.filter(|it| it.covers(tenant, route));
        let of_tenant = of_tenant.map(|it| EndedBy::of(&it.end)).max();
        whole.max(of_tenant).max(self.inherited(tenant, service, &precedent.ancestry))
    }

    /// Follows the endings from the backup's policy to the active one. `service` is the prefix of
    /// the records' operation names, or empty.
    fn inherited(&self, tenant: &str, service: &str, ancestry: &Ancestry) -> Option<EndedBy> {
        let mut earlier = Vec::<Status>::new();
        let mut from = Timestamp::ZERO;
        for period in ancestry.oldest_first() {
            let statuses = period.operations.iter().map(|operation| {
                let since = operation.unchanged.map_or(from, |position| earlier[position].since);
                let own = self.during(tenant, &operation.name, since..period.until);
                let in_service = (!service.is_empty()).then(|| {
                    self.during(tenant, &[service, &operation.name].concat(), from..period.until)
                });
                let of_sources = operation.sources.iter().map(|position| earlier[*position].ended);
                Status {
                    ended: own.max(in_service.flatten()).max(of_sources.min().flatten()),
                    since,
                }
            });
            earlier = statuses.collect();
            from = period.until;
        }
        earlier.first()?.ended
    }

    fn during(&self, tenant: &str, name: &str, time: Range<Timestamp>) -> Option<EndedBy> {
        let scopes = self.scopes.iter().filter(|it| time.contains(&it.end.at));
        scopes.filter(|it| it.covers(tenant, name)).map(|it| EndedBy::of(&it.end)).max()
    }
}
