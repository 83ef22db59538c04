//! Looks up operations and derived settings in a policy.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use cluster::Quota;
use http::{HeaderMap, Method};

use super::lookalikes::Lookalikes;
use super::services::qualify;
use crate::admission::Rivals;
use crate::config::operation::lint;
use crate::config::{ForwardTenant, OperationSettings, Policy, Protect, Route, RouteMatch, route};

/// Maximum operation name length in bytes: a method plus the longest request path.
pub(crate) const OPERATION_BYTES_MAX: usize = 8 + crate::net::listener::validate::TARGET_BYTES_MAX;

/// Cluster-wide limit on shadow mode keys: about one day at 12 requests per second.
const OBSERVED_KEYS_MAX: u64 = 1_000_000;

/// The quota of an unlisted tenant in which unverified callers can store keys. Stored policies have
/// a copy, which counts as a default only while it equals this.
const UNVERIFIED_QUOTA: Quota = Quota { records: Some(10_000_000), bytes: Some(10 << 30) };

impl Policy {
    /// The operation of a request. An unlisted route has the default settings and is named by
    /// method and path, so that its keys are kept apart from every other route's.
    pub fn matching(&self, method: &Method, path: &str) -> RouteMatch<'_> {
        self.matching_request(method, path, &HeaderMap::new())
    }

    /// Like [`Self::matching`], but `Host` takes part in selecting the service.
    pub(crate) fn matching_request(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> RouteMatch<'_> {
        let service = self.services.select(path, headers);
        let route = self.route_of(service, method, path, Some(headers)).within(service);
        RouteMatch { lookalikes: self.lookalikes(&route, method, path, headers), ..route }
    }

    /// The operation whose own `match` has this method and exactly this path, in a service.
    pub(crate) fn listed_at<'a>(
        &'a self,
        service: Option<&'a str>,
        method: &Method,
        path: &str,
    ) -> Option<RouteMatch<'a>> {
        // A service's own operations precede those that apply to all services.
        let settings = self.operations.iter().find(|operation| {
            operation.route.as_ref().is_some_and(|own| own.method() == method && own.path() == path)
                && operation.service.as_deref().is_none_or(|own| Some(own) == service)
        })?;
        Some(self.of_listed(settings).within(service))
    }

    /// Matches a service's own operations and those that apply to all services.
    pub(crate) fn matching_in<'a>(
        &'a self,
        service: Option<&'a str>,
        method: &Method,
        path: &str,
    ) -> RouteMatch<'a> {
        self.route_of(service, method, path, None).within(service)
    }

    /// Whether requests that differ only in these paths are the same request.
    pub(crate) fn is_same_path(
        &self,
        service: Option<&str>,
        method: &Method,
        one: &str,
        other: &str,
    ) -> bool {
        let [left, right] = [one, other].map(|path| self.matching_in(service, method, path));
        left.name == right.name
            && left.path.as_deref().unwrap_or(one) == right.path.as_deref().unwrap_or(other)
    }

    pub(crate) fn of_listed<'a>(&'a self, settings: &'a Arc<OperationSettings>) -> RouteMatch<'a> {
        let name = settings.name.as_str().into();
        RouteMatch {
            settings,
            name,
            listed: true,
            path: None,
            is_respelled: false,
            lookalikes: Lookalikes::default(),
            auth: &self.auth,
            service: settings.service.as_deref(),
        }
    }

    pub(super) fn of_unlisted(&self, name: String) -> RouteMatch<'_> {
        RouteMatch { name: name.into(), listed: false, ..self.of_listed(&self.unlisted) }
    }

    /// Looks up an operation for the claims API: a listed or former name, `METHOD /path`, or a
    /// custom name, which gets the default settings. Returns `None` if the name is invalid or the
    /// operation is not protected. The prefix `SERVICE:` selects a service.
    pub fn named<'a>(&'a self, name: &str) -> Option<RouteMatch<'a>> {
        let listed = self.listed_as(name);
        let (service, name) = self.services.split(name);
        if name.len() > OPERATION_BYTES_MAX {
            return None;
        }
        if let Some(settings) = listed {
            let matched = self.of_listed(settings).within(service);
            return self.honours(&matched).then_some(matched);
        }
        let matched = match route::parse_unlisted(name) {
            Some((method, path)) => {
                let service = service.or_else(|| self.services.select(path, &HeaderMap::new()));
                self.matching_in(service, &method, path)
            }
            None if !is_custom_name(name) => return None,
            None => self.of_unlisted(name.to_owned()).within(service),
        };
        self.honours(&matched).then_some(matched)
    }

    /// The operation that has `name` as its name or as a former one.
    pub(crate) fn listed_as(&self, name: &str) -> Option<&Arc<OperationSettings>> {
        let index = self.by_name.get(name).or_else(|| self.renamed_from(name));
        let index = index.or_else(|| self.by_name.get(self.services.split(name).1))?;
        Some(&self.operations[*index])
    }

    /// The index of the operation that declares `name` as a former one.
    fn renamed_from(&self, name: &str) -> Option<&usize> {
        if self.by_former_name.is_empty() || self.by_name.contains_key(name) {
            return None;
        }
        let of_all_services = || {
            let index = self.by_former_name.get(self.services.split(name).1)?;
            self.operations[*index].service.is_none().then_some(index)
        };
        self.by_former_name.get(name).or_else(of_all_services)
    }

    /// Whether an operation has `name` in its `former_names`.
    pub(crate) fn is_former_name(&self, name: &str) -> bool {
        self.renamed_from(name).is_some()
    }

    /// Replaces a former name with its operation's name. Any other stays as it is.
    pub(crate) fn current_name<'a>(&'a self, name: &'a str) -> Cow<'a, str> {
        if self.is_former_name(name) { self.of_record(name).name } else { name.into() }
    }

    /// All names of the operation that `name` denotes, if it has former ones.
    pub(crate) fn names_of(&self, name: &str) -> BTreeSet<String> {
        let route = (!self.by_former_name.is_empty()).then(|| self.named(name)).flatten();
        let Some(route) = route.filter(|route| !route.settings.former_names().is_empty()) else {
            return BTreeSet::new();
        };

        // An operation of all services has separate keys, and names, in each.
        let spellings = |name: &String| [name.clone(), qualify(route.service, name.clone())];
        let former = route.settings.former_names().iter().flat_map(spellings);
        let former = former.filter(|name| self.current_name(name) == route.name);
        former.chain([route.name.to_string()]).collect()
    }

    /// Whether keys have an effect on one of this policy's operations.
    pub(crate) fn honours(&self, route: &RouteMatch<'_>) -> bool {
        if route.listed { !route.settings.is_exempt } else { self.protect == Protect::Keyed }
    }

    /// Looks up a stored record's operation. One that was removed from the policy gets the
    /// defaults.
    pub fn of_record<'a>(&'a self, name: &str) -> RouteMatch<'a> {
        let (service, rest) = self.services.split(name);
        let is_meant = |it: &RouteMatch<'_>| it.service == service || self.is_former_name(name);
        let matched = self.named(name).filter(is_meant);
        matched.unwrap_or_else(|| self.of_unlisted(rest.to_owned()).within(service))
    }

    /// An operation with a natural key that middleware under a root path may choose for the
    /// unlisted route `named`. Its records have the operation's name, whatever path was received.
    pub(crate) fn mounted_natural_route(&self, named: &RouteMatch<'_>) -> Option<&str> {
        let (method, path) =
            route::parse_unlisted(named.name_in_policy()).filter(|_| !named.listed)?;
        let mut natural =
            self.operations.iter().filter(|it| !it.is_exempt && !it.keys.natural.is_empty());
        let may_arrive = |route: &Route| route.may_arrive_at(&method, path);
        natural.find(|it| it.route.as_ref().is_some_and(may_arrive)).map(|it| it.name.as_str())
    }

    /// The other operations that records named after `named` may belong to. Middleware under a root
    /// path or in a nested router names a header key after the path that it received, and the
    /// record does not say which route the framework chose.
    pub(crate) fn framework_routes<'a>(&'a self, named: &RouteMatch<'_>) -> Vec<RouteMatch<'a>> {
        let request = route::parse_unlisted(named.name_in_policy());
        let may_arrive = |route: &Route| match (&named.settings.route, &request) {
            (Some(received), _) => route.may_arrive_within(received),
            (None, Some((method, path))) => route.may_arrive_at(method, path),
            (None, None) => false,
        };
        let keeps_name = |it: &&Arc<OperationSettings>| {
            !it.is_exempt && it.keys.natural.is_empty() && it.route.as_ref().is_some_and(may_arrive)
        };
        self.operations.iter().filter(keeps_name).map(|it| self.of_listed(it)).collect()
    }

    /// The listed operations.
    pub fn listed(&self) -> impl Iterator<Item = &OperationSettings> {
        self.operations.iter().map(Arc::as_ref)
    }

    /// The settings of unlisted routes.
    pub(crate) fn defaults(&self) -> &OperationSettings {
        &self.unlisted
    }

    /// The listed operations, followed by the settings of unlisted routes.
    pub(crate) fn with_unlisted(&self) -> impl Iterator<Item = &OperationSettings> {
        self.listed().chain([self.defaults()])
    }

    /// Whether a verified source may name any tenant.
    pub(crate) fn accepts_unlisted_tenants(&self) -> bool {
        let auth = &self.auth;
        let names_any = self.auth.trusted_header.is_some()
            || (self.auth.jwt.is_some() && auth.jwt_tenant().is_none())
            || auth.forward.iter().any(|it| matches!(it.tenant, ForwardTenant::Header(_)));
        names_any && !auth.rejects_unlisted
    }

    /// The tenants that the policy names outside of `[[tenant]]`.
    pub(crate) fn fixed_tenants(&self) -> BTreeSet<&str> {
        let auth = &self.auth;
        let mut tenants = BTreeSet::new();
        tenants.extend(self.with_unlisted().filter_map(|each| each.callers.tenant.as_deref()));
        tenants.extend(auth.passthrough.iter().map(|passthrough| &*passthrough.tenant));
        tenants.extend(auth.jwt_tenant().map(|tenant| &**tenant));
        if let Some(forward) = &auth.forward
            && let ForwardTenant::Fixed(tenant) = &forward.tenant
        {
            tenants.insert(&**tenant);
        }
        tenants
    }

    /// Who may compete for the resources of a process.
    pub(crate) fn rivals(&self) -> Rivals {
        let mut tenants = self.fixed_tenants();
        tenants.extend(self.tenants.iter().take(2).map(|each| &*each.name));

        Rivals {
            has_several_tenants: tenants.len() > 1 || self.accepts_unlisted_tenants(),
            has_payments: self.with_unlisted().any(|operation| operation.money),
        }
    }

    /// The tenants in which a request without a valid credential can store a response.
    pub(crate) fn unverified_tenants(&self) -> BTreeSet<&str> {
        let anonymous = self.with_unlisted().filter_map(|it| it.callers.anonymous_tenant());
        anonymous.chain(self.auth.passthrough.iter().map(|it| &*it.tenant)).collect()
    }

    /// The base directory for relative paths.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// A tenant's home.
    pub(crate) fn home_of(&self, tenant: &str) -> Option<&str> {
        self.at_home.get(tenant).map(String::as_str)
    }

    /// Quotas by tenant, omitting unlimited tenants. The empty name holds the shadow mode quota if
    /// any operation uses that mode.
    pub fn quotas(&self) -> HashMap<String, Quota> {
        let limited = self.tenants.iter().filter(|tenant| tenant.quota != Quota::default());
        let limited = limited.map(|tenant| (tenant.name.clone(), tenant.quota));
        let limited = limited.chain(self.default_quotas());
        let observes = self.with_unlisted().any(|it| it.is_observed());
        let observed = Quota { records: Some(OBSERVED_KEYS_MAX), bytes: None };
        limited.chain(observes.then(|| (String::new(), observed))).collect()
    }

    /// Those among them that nobody wrote, which bind only while storage is short.
    pub(crate) fn default_quotas(&self) -> impl Iterator<Item = (String, Quota)> {
        let quota = match cluster::failpoint::is_armed("tiny-default-quota") {
            true => Quota { records: Some(1), ..UNVERIFIED_QUOTA },
            false => UNVERIFIED_QUOTA,
        };
        let unlisted = self.unverified_tenants().into_iter().filter(|it| self.tenant(it).is_none());
        unlisted.map(move |tenant| (tenant.to_owned(), quota))
    }
}

/// Whether a worker may give this name to an operation without a route. An invalid route must not
/// be accepted as such a name.
pub(crate) fn is_custom_name(name: &str) -> bool {
    lint::is_name(name) && !name.contains(" /")
}
