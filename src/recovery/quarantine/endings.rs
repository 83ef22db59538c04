//! Decides whether an operation's quarantine has ended, even if the policy has changed since.
//!
//! Suppose that an operator ends the quarantine of `payouts`, and then renames the operation to
//! `transfers`. The cluster has stored an *ending* for the name `payouts`, because an ending names
//! an operation of the policy that was active at the time. `transfers` must be open too. But if
//! `transfers` also took over the requests of `refunds`, which is still closed, a retry of a lost
//! refund could run again. `transfers` must then be closed.
//!
//! So an operation inherits an ending only if every operation whose requests it took over is open.
//! There is one exception: an opened operation that keeps both its name and its route stays open.
//! `policy apply` refuses to give it the requests of a closed operation (see `escapes`), unless the
//! operator overrides the refusal. Any other operation that becomes closed again needs a second
//! ending.

use std::ops::Range;

use cluster::meta::{EndedScope, Quarantine, QuarantineEnd};
use protocol::Timestamp;

use crate::config::OperationSettings;
use crate::schemes::Ancestry;
use crate::schemes::ClusterPolicy;

/// The author that is recorded when a quarantine ends by itself. No admin can have this name.
pub(super) const AUTHOR: &str = "oncegate:retention";

/// Why a quarantine has ended. If several endings apply, the greatest variant counts, so an
/// operator's ending overrides an automatic one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EndedBy {
    /// The retention has passed, so the lost cluster would have forgotten its keys by now. Keys
    /// that are already held stay held, because their outcome is still unknown.
    Retention,
    /// An operator has declared that the lost requests are accounted for. That includes the held
    /// keys, so they can be released unless they are payments.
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
    /// The endings that cover only a tenant, an operation, or one tenant's operation.
    pub(super) scopes: &'a [EndedScope],
    pub(super) policy: &'a ClusterPolicy,
}

/// The state of one operation at the moment when its policy was replaced, or now for the active
/// policy.
#[derive(Clone, Copy)]
struct Status {
    /// `None` while the operation is closed.
    ended: Option<EndedBy>,
    /// Since when the operation has had both its name and its route. An earlier ending with that
    /// name may have meant different requests.
    since: Timestamp,
}

impl Endings<'_> {
    /// Returns why the quarantine of `operation` has ended for `tenant`, or `None` if it has not.
    ///
    /// `route` is the operation name in the records. Unlike `operation.name`, it may have a
    /// service's prefix, or name an unlisted route. With an empty `tenant`, only endings that cover
    /// all tenants count.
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

        // Unlisted routes have no ancestry to follow, and neither has any operation until the
        // policies have been compared. Every ending with the right name then counts.
        let ever = |name: &str| self.during(tenant, name, Timestamp::ZERO..Timestamp::MAX);
        let precedent = self.policy.precedents.of(operation).filter(|_| operation.route.is_some());
        let Some(precedent) = precedent else {
            return whole.max(ever(route)).max(ever(&operation.name));
        };

        // An operation that applies to all services can be opened in one service alone. That ending
        // names the operation with the service's prefix.
        let service = route.strip_suffix(operation.name.as_str()).unwrap_or_default();
        let of_tenant = self.scopes.iter().filter(|it| it.operation.is_none());
        let of_tenant = of_tenant.filter(|it| it.covers(tenant, route));
        let of_tenant = of_tenant.map(|it| EndedBy::of(&it.end)).max();
        whole.max(of_tenant).max(self.inherited(tenant, service, &precedent.ancestry))
    }

    /// Carries the endings forward through each policy, from the backup's to the active one, and
    /// returns the result for the active operation. `service` is the service prefix of the records'
    /// operation name, or empty.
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
                // `None` is the least value, so one closed source means that nothing is inherited.
                let of_sources = operation.sources.iter().map(|position| earlier[*position].ended);
                Status {
                    ended: own.max(in_service.flatten()).max(of_sources.min().flatten()),
                    since,
                }
            });
            earlier = statuses.collect();
            from = period.until;
        }
        // The newest period contains only the active operation.
        earlier.first()?.ended
    }

    /// Returns the greatest of the endings that were recorded within `time` and cover the operation
    /// `name` of `tenant`.
    fn during(&self, tenant: &str, name: &str, time: Range<Timestamp>) -> Option<EndedBy> {
        let scopes = self.scopes.iter().filter(|it| time.contains(&it.end.at));
        scopes.filter(|it| it.covers(tenant, name)).map(|it| EndedBy::of(&it.end)).max()
    }
}
