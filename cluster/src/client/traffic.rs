//! Whether a load balancer should send traffic to this process.

use std::convert::Infallible;

use super::Client;
use crate::control::report::Readiness;
use crate::control::status::Predecessor;
use crate::health::services::ServiceChecks;
use crate::health::traffic::{Level, Offer, POLL_INTERVAL};
use crate::meta::{Evidence, Hold};
use crate::raft::Fault;
use crate::types::ShardId;

/// Publishes the health checks of this process's gateway, and compares them with the others'.
pub async fn compare_services(client: &Client, own: ServiceChecks) {
    client.health().services.compare(own, client.router()).await;
}

/// Whether the latest [`compare_services`] found that this gateway has lost all its services, and
/// that another one has not.
pub fn has_lost_services(client: &Client) -> bool {
    client.health().services.is_outdone()
}

impl Client {
    /// Ready unless another process would serve better. `fault` is the caller's own reason why it
    /// cannot serve claims, if any. Without [`Client::compare_traffic`], this is
    /// [`Client::readiness`].
    pub fn traffic_readiness(&self, fault: Option<String>) -> Readiness {
        // A gateway whose cluster was replaced has no other process to compare itself with.
        if let Some(reason) = (self.inner.obstacle)().filter(|_| self.router().own().is_gateway()) {
            return Readiness::NotReady(reason);
        }
        if let Some(reason) = self.router().transport().processes().rejection() {
            return Readiness::NotReady(reason);
        }
        // Its witness serves better, but a former host may reach only other copies.
        let fault_of_metadata = self.router().replica(ShardId::META).and_then(|it| it.fault());
        if fault_of_metadata == Some(Fault::RolledBack) {
            return Readiness::NotReady(Fault::RolledBack.to_string());
        }
        // The processes that serve better are in another cluster, so no comparison finds them.
        let status = &self.control().status;
        if status.former_peer().is_some()
            || status.predecessor() != Predecessor::Silent
            || self.hold() == Some(Hold::Outdated(Evidence::Successor))
        {
            return self.readiness();
        }
        let level = self.level(fault.is_some());
        let cause = || match (fault, self.readiness()) {
            (Some(reason), _) | (None, Readiness::NotReady(reason)) => Some(reason),
            (None, Readiness::Ready) => None,
        };
        match self.health().traffic.takes_traffic(level, self.router()) {
            None => cause().into(),
            Some(true) => Readiness::Ready,
            Some(false) => {
                let cause = cause().map(|cause| format!(": {cause}")).unwrap_or_default();
                Readiness::NotReady(format!("another process may serve better{cause}"))
            }
        }
    }

    /// Keeps comparing this process with the others, until the future is dropped. `has_fault` is
    /// whether the caller has its own reason why it cannot serve claims.
    pub async fn compare_traffic(
        &self,
        has_gateway: bool,
        has_fault: impl Fn() -> bool,
    ) -> Infallible {
        loop {
            let own = Offer { level: self.level(has_fault()), has_gateway };
            self.health().traffic.compare(own, self.router()).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn level(&self, has_fault: bool) -> Level {
        if has_fault {
            return Level::default();
        }
        let (router, served) = (self.router(), self.control().status.served_shards());
        let healthy = router.own().is_gateway()
            || ((self.inner.obstacle)().is_none()
                && self.health().monitor.is_healthy(router, &served));
        match self.readiness() {
            Readiness::Ready => Level::best(router),
            Readiness::NotReady(_) => Level { shards: served.len() as u16, healthy },
        }
    }
}
