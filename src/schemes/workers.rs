//! Warns of policy changes after which an old and a new worker may both run the same job.
//!
//! Suppose that `payouts` is renamed to `transfers`, and the workers are redeployed one by one. A
//! new job is delivered twice: to an old worker, which claims it as `payouts`, and to a new worker,
//! which claims it as `transfers`. The two claims get different records, so the job runs twice.
//!
//! Previous key schemes cannot prevent this. They find the keys from before a change, but a new
//! key's record name depends only on the active policy and on what the worker sends. The gateway
//! and middleware are not affected, because they derive the name from the request itself. A worker
//! sends an operation's name and lists of values, and what an old worker sends may still be valid
//! with a different meaning. Only the user knows whether such workers exist, so these are warnings.
//! The exception is the rename of a `money` operation, which one line makes safe.

use std::collections::BTreeSet;

use http::HeaderMap;

use super::{ClusterPolicy, PolicyChange};
use crate::config::policy::services::qualify;
use crate::config::{OperationSettings, Protect, Route, Source, parse_unlisted};

/// The name of a warning's rule, such as `operation-renamed`, and its message.
type Warning = (&'static str, String);

/// An operation of the new policy, and the routes that it has gained. A route is gained if the old
/// policy did not have it under the operation's name.
struct Gain<'a> {
    operation: &'a OperationSettings,
    routes: Vec<&'a Route>,
}

impl<'a> PolicyChange<'a> {
    /// Returns the warnings that apply if old workers keep running after the change.
    pub(crate) fn worker_warnings(&self) -> Vec<Warning> {
        let gains = self.gains();
        let mut warnings = Vec::new();
        for old in self.old.listed().filter(|operation| !operation.is_exempt) {
            if !self.new.is_former_name(&old.name) {
                warnings.extend(match self.likely_successor(old, &gains) {
                    Some(successor) => self.rename_warning(old, successor),
                    None => self.removal_warning(old, &gains),
                });
            }
            if let Some(new) = self.new.listed_as(&old.name).filter(|new| !new.is_exempt) {
                warnings.extend(self.service_warning(old, new));
                warnings.extend(field_warnings(&format!("{:?}", new.name), old, new));
            }
        }

        if self.new.protect == Protect::Keyed {
            warnings.extend(field_warnings("[defaults]", self.old.defaults(), self.new.defaults()));
        }
        warnings
    }

    /// Returns the `money` operations that continue under another name, while a worker that sends
    /// the old name is accepted and gets records of its own.
    pub(crate) fn undeclared_money_renames(&self) -> BTreeSet<String> {
        let mut api_keys = self.new.tenants.iter().flat_map(|tenant| &tenant.credentials);
        if !api_keys.any(|key| key.claims) {
            return BTreeSet::new();
        }

        let gains = self.gains();
        let is_left_unlisted = |old: &&OperationSettings| {
            own_name(self.old, old).is_some()
                && self.new.named(&old.name).is_some_and(|route| !route.listed)
        };
        // A removal is no rename, even beside a new operation that handles no money.
        let continues = |old: &&OperationSettings| {
            gains.iter().flat_map(|gain| &gain.routes).any(|route| has_route(old, route))
                || self.merged_into(old).is_some()
                || self.added(&gains).iter().any(|new| new.money)
        };
        let payments = self.old.listed().filter(|old| old.money);
        payments.filter(is_left_unlisted).filter(continues).map(|old| old.name.clone()).collect()
    }

    /// Returns the protected operations of the new policy that have gained a route.
    fn gains(&self) -> Vec<Gain<'a>> {
        let protected = self.new.listed().filter(|operation| !operation.is_exempt);
        let gains = protected.map(|operation| {
            let routes = operation.routes().filter(|route| !keeps(self.old, operation, route));
            Gain { operation, routes: routes.collect() }
        });
        gains.filter(|gain| !gain.routes.is_empty()).collect()
    }

    /// Guesses which operation of the new policy has taken over some or all of the work of `old`.
    fn likely_successor(
        &self,
        old: &OperationSettings,
        gains: &[Gain<'a>],
    ) -> Option<&'a OperationSettings> {
        let is_lost = |route: &&Route| has_route(old, route) && !keeps(self.new, old, route);
        let on_its_route = gains.iter().filter(|gain| gain.routes.iter().any(is_lost));
        let on_its_route = on_its_route.max_by_key(|gain| gain.operation.service == old.service);

        // An operation that now has a route of `old` is the best guess. If `old` is named after its
        // route, guess no further: a worker that names a route follows that route, and the warning
        // `route-moved` covers a route that is gone.
        if on_its_route.is_some() || own_name(self.old, old).is_none() {
            return on_its_route.map(|gain| gain.operation);
        }
        if self.new.listed_as(&old.name).is_some() {
            return self.split_from(old, gains);
        }
        // Assume a rename only if exactly one operation was added. With several, a wrong guess
        // could make the user link two unrelated operations.
        self.merged_into(old).or_else(|| match self.added(gains)[..] {
            [only] => Some(only),
            _ => None,
        })
    }

    /// Returns an operation that has gained a narrower route, whose requests `old` used to match.
    fn split_from(
        &self,
        old: &OperationSettings,
        gains: &[Gain<'a>],
    ) -> Option<&'a OperationSettings> {
        let is_part = |gain: &&Gain<'a>| {
            let name = own_name(self.new, gain.operation);
            let was_served = |route: &&Route| {
                serving(self.old, gain.operation, route).is_some_and(|it| it.name == old.name)
            };
            name.is_some() && name != own_name(self.old, old) && gain.routes.iter().any(was_served)
        };
        gains.iter().find(is_part).map(|gain| gain.operation)
    }

    /// Returns the operation whose wider route now matches the requests of `old`, which was
    /// removed.
    fn merged_into(&self, old: &OperationSettings) -> Option<&'a OperationSettings> {
        let wider = serving(self.new, old, old.route.as_ref()?)?;
        own_name(self.new, wider).is_some().then_some(wider)
    }

    /// Returns the operations of the new policy that share neither a name nor a route with any
    /// operation of the old policy.
    fn added(&self, gains: &[Gain<'a>]) -> Vec<&'a OperationSettings> {
        let continues = |new: &OperationSettings, other: &OperationSettings| {
            self.shares_name(other, new) || new.routes().any(|route| has_route(other, route))
        };
        let added = gains.iter().map(|gain| gain.operation);
        added.filter(|new| !self.old.listed().any(|other| continues(new, other))).collect()
    }

    /// Warns if `old` was removed, and no operation has evidently taken over its work.
    ///
    /// Most removed operations have no successor. So this warns only if `old` had `money = true`,
    /// or if the change also adds operations.
    fn removal_warning(&self, old: &OperationSettings, gains: &[Gain<'a>]) -> Option<Warning> {
        let former = &old.name;
        let is_gone = own_name(self.old, old).is_some() && self.new.listed_as(former).is_none();
        let message = format!(
            "{former:?} is no longer listed; if another operation takes its work, a job that \
             reaches workers with both names runs twice, unless that one has former_names = \
             [{former:?}]"
        );
        let is_notable = old.money || !self.added(gains).is_empty();
        (is_gone && is_notable).then_some(("operation-renamed", message))
    }

    /// Warns unless the name of `old` still leads to the records of `successor`.
    fn rename_warning(
        &self,
        old: &OperationSettings,
        successor: &OperationSettings,
    ) -> Option<Warning> {
        let former = &old.name;
        let current = &successor.name;
        let reached = self.new.named(former);
        let leads_to_successor = reached.as_ref().is_some_and(|route| {
            route.settings.name == *current && (old.service.is_some() || route.name == *current)
        });
        if leads_to_successor {
            return None;
        }

        let has_own_name = own_name(self.old, old).is_some();
        if self.new.listed_as(former).is_some() {
            return has_own_name.then(|| split(former, current));
        }
        let consequence = match reached {
            Some(_) => "a job that reaches an old and a new worker runs twice",
            None if has_own_name => "the old workers are refused",
            None => return None,
        };
        let message = format!(
            "{former:?} seems to have become {current:?}; if workers still send {former:?}, \
             {consequence}, unless {current:?} has former_names = [{former:?}]"
        );
        Some(("operation-renamed", message))
    }

    /// Warns if an operation that applies to all services now gets its requests through a different
    /// service. That changes the service prefix in the name that a worker sends.
    fn service_warning(&self, old: &OperationSettings, new: &OperationSettings) -> Option<Warning> {
        let route =
            new.route.as_ref().filter(|_| old.service.is_none() && new.service.is_none())?;
        own_name(self.old, old)?;

        // A route does not show its host. If services are selected by host, the only sign of a move
        // is therefore that such a service was removed.
        let removed = only_by_host(self.old, self.new, route);
        let added = removed.and_then(|_| only_by_host(self.new, self.old, route));
        let before = by_path(self.old, old.route.as_ref()?).or(removed);
        let after = by_path(self.new, route).or(added);

        let former = qualify(before, old.name.clone());
        let current = qualify(after, new.name.clone());
        if before == after || self.new.named(&former).is_none_or(|it| it.name == current) {
            return None;
        }

        // Other services may still need the operation, so suggest a copy, which leaves them alone.
        let name = &new.name;
        let subject = match (before, after) {
            (Some(_), Some(service)) => format!("a copy of {name:?} has service = {service:?} and"),
            (None, Some(service)) => format!("{name:?} has service = {service:?} and"),
            _ if self.new.listed_as(&former).is_some() => return Some(split(&former, &current)),
            _ => format!("{name:?} has"),
        };
        let message = format!(
            "{former:?} seems to have become {current:?}; if workers send both names, a job that \
             reaches an old and a new worker runs twice, unless {subject} former_names = \
             [{former:?}]"
        );
        Some(("operation-renamed", message))
    }
}

/// Returns the warning for an operation `current` that takes requests from `former`, while `former`
/// still exists.
fn split(former: &str, current: &str) -> Warning {
    let message = format!(
        "{current:?} takes requests from {former:?}, which keeps its own keys; a job that reaches \
         workers with both names runs twice, so stop the old workers before you start new ones"
    );
    ("operation-split", message)
}

/// Warns if the values that an old worker sends for `scope_by` or `natural_key` are still accepted,
/// but now stand for different fields.
///
/// A list of the wrong length is refused, so a change of length needs no warning. The exception is
/// the removal of `natural_key`, because any list is accepted as a plain key.
fn field_warnings(label: &str, old: &OperationSettings, new: &OperationSettings) -> Vec<Warning> {
    let fields = |sources: &[Source]| Vec::from_iter(sources.iter().map(Source::to_string));
    let is_replaced =
        |old: &[Source], new: &[Source]| old.len() == new.len() && fields(old) != fields(new);
    let old_key = &old.keys.natural;
    let new_key = &new.keys.natural;
    let loses_natural_key = !old_key.is_empty() && new_key.is_empty();

    let changes = [
        (is_replaced(&old.scope_by, &new.scope_by), "scope_by", "sub_account"),
        (is_replaced(old_key, new_key) || loses_natural_key, "natural_key", "key"),
    ];
    let warning = |(_, setting, field): (bool, &str, &str)| {
        let message = format!(
            "{label} changes its {setting:?}, but still accepts the {field:?} of an old worker; if \
             new workers send another for the same job, it runs twice, so stop the old workers \
             before you start new ones"
        );
        ("key-fields-changed", message)
    };
    changes.into_iter().filter(|(is_changed, ..)| *is_changed).map(warning).collect()
}

/// Returns the operation's name without its service prefix, or `None` if it is named after its
/// route.
fn own_name<'o>(policy: &ClusterPolicy, operation: &'o OperationSettings) -> Option<&'o str> {
    Some(policy.services.split(&operation.name).1).filter(|name| parse_unlisted(name).is_none())
}

fn has_route(operation: &OperationSettings, route: &Route) -> bool {
    operation.routes().any(|own| own.ambiguous_with(route))
}

/// Whether `policy` has an operation with `route` and with the name of `operation`, which belongs
/// to the other policy.
fn keeps(policy: &ClusterPolicy, operation: &OperationSettings, route: &Route) -> bool {
    let namesake = policy.by_name.get(&operation.name);
    namesake.is_some_and(|index| has_route(&policy.operations[*index], route))
}

/// Returns the protected operation of `policy` that matches `route`, which is a route of the other
/// policy's `operation`. A catch-all does not count, because it stands for many handlers.
fn serving<'p>(
    policy: &'p ClusterPolicy,
    operation: &OperationSettings,
    route: &Route,
) -> Option<&'p OperationSettings> {
    let service = operation.service.as_deref();
    let service = service.and_then(|name| policy.services.names().get(name).copied());
    let matched = policy.matching_in(service, route.method(), route.path());

    let is_catch_all = matched.settings.routes().any(Route::has_rest);
    (matched.listed && !matched.settings.is_exempt && !is_catch_all).then_some(&**matched.settings)
}

/// Returns the service that the path of `route` selects, without regard to hosts.
fn by_path<'p>(policy: &'p ClusterPolicy, route: &Route) -> Option<&'p str> {
    policy.services.select(route.path(), &HeaderMap::new())
}

/// Returns a service that `policy` has and `other` lacks, provided that the request's host decides
/// which service of `policy` gets `route`.
fn only_by_host<'p>(
    policy: &'p ClusterPolicy,
    other: &ClusterPolicy,
    route: &Route,
) -> Option<&'p str> {
    let others = other.services.names();
    let own = policy.services.names().into_iter().find(|name| !others.contains(name));
    own.filter(|_| policy.services.selects_by_host(route.path()))
}

#[cfg(test)]
mod tests;
