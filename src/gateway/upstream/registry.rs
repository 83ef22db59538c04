//! The upstreams of a gateway, by service.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::ServiceChecks;

use super::Upstream;
use super::pool::Pool;
use crate::config::{GatewaySettings, Policy};
use crate::store::BootClock;

/// All upstreams of a process. They share one connection pool.
pub(crate) struct Upstreams {
    by_service: BTreeMap<String, Upstream>,
    /// Serves all services if `by_service` is empty, as in `oncegate dev`. Otherwise it has no
    /// replicas: a service without an address can replay, but cannot execute.
    fallback: Upstream,
    settings: GatewaySettings,
}

impl Upstreams {
    /// Allows `connections` open connections, of which `tunnels` may be WebSocket tunnels.
    pub(crate) fn new(
        settings: &GatewaySettings,
        connections: usize,
        tunnels: usize,
        clock: BootClock,
    ) -> Self {
        let pool = Arc::new(Pool::new(settings.upstream_timeouts, connections, tunnels, clock));
        let upstreams = settings.upstreams.iter();
        let upstreams =
            upstreams.map(|(name, it)| (name.clone(), Upstream::start(name, it, &pool)));
        Self {
            by_service: upstreams.collect(),
            fallback: Upstream::start("", &settings.fallback_upstream, &pool),
            settings: settings.clone(),
        }
    }

    pub(crate) fn has_health_checks(&self) -> bool {
        self.settings.upstreams.values().any(|upstream| upstream.health_check.is_some())
    }

    /// The results of the health checks. A service without one neither passes nor has an outage.
    pub(crate) fn checks(&self) -> ServiceChecks {
        let mut checks = ServiceChecks::default();
        for (name, upstream) in &self.by_service {
            let passes = upstream.replicas.iter().filter_map(|it| it.health.steady_pass());
            checks.passed.insert(name.clone(), passes.min());
        }

        // `None` is less than any duration, so one replica that works is enough.
        let replicas = self.by_service.values().flat_map(|upstream| upstream.replicas.iter());
        checks.outage = replicas.map(|replica| replica.health.outage()).min().flatten();
        checks
    }

    pub(crate) fn get(&self, service: Option<&str>) -> &Upstream {
        self.by_service.get(service.unwrap_or_default()).unwrap_or(&self.fallback)
    }

    /// Whether this process has an address for `service`.
    pub(crate) fn has(&self, service: Option<&str>) -> bool {
        self.by_service.is_empty() || self.by_service.contains_key(service.unwrap_or_default())
    }

    /// Warns where the policy and the process file do not fit each other.
    pub(crate) fn warn_about_mismatches(&self, policy: &Policy) {
        if self.by_service.is_empty() {
            return;
        }
        let services = policy.services.names();
        for service in services.iter().filter(|name| !self.by_service.contains_key(**name)) {
            tracing::warn!(service, "service has no upstream; add a [[gateway.service]] for it");
        }
        for service in self.by_service.keys().filter(|name| !name.is_empty()) {
            if !services.contains(service.as_str()) {
                tracing::warn!(service, "upstream is unused; add a [[service]] to the policy");
            }
        }
    }
}
