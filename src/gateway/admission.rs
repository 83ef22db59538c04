//! Admits a request: identifies its caller, and applies the tenant's limits.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use tokio::time::{sleep, timeout};

use super::Gateway;
use super::metrics::InFlight;
use crate::auth::tenant::{Identity, Use};
use crate::config::{OperationSettings, RouteMatch};
use crate::net::body::budget::{BodyMemory, Reservation};
use crate::net::body::buffer;
use crate::net::listener::{Client, validate};
use crate::problem::Problem;
use crate::telemetry::metrics::process::executions_exhausted;

/// Unprotected requests do not wait longer than this for an issuer's keys.
const IDENTIFY_TIMEOUT: Duration = Duration::from_millis(250);

/// Delays the rejection of a tenant that is over its share. Clients that retry at once would
/// otherwise take the CPU from other tenants.
const OVER_SHARE_DELAY: Duration = Duration::from_millis(500);

impl Gateway {
    /// Identifies the caller of a protected request.
    pub(super) async fn identity(
        &self,
        head: &Parts,
        matched: &RouteMatch<'_>,
    ) -> Result<Identity, Problem> {
        let (backend, callers) = (&self.shared.backend, &matched.settings.callers);
        self.shared.tenants.identify(head, callers, backend.wall(), backend.credential_key()).await
    }

    /// Rate limits an unprotected request that has a verified credential, so that a tenant cannot
    /// bypass its limit by omitting keys. Other requests are left to the upstream.
    pub(super) async fn admit_unprotected(&self, head: &Parts) -> Result<(), Problem> {
        if !self.shared.rates.limits() {
            return Ok(());
        }
        validate::single_authorization(&head.headers)?;
        self.verified_tenant(head).await.map_or(Ok(()), |tenant| self.shared.rates.admit(&tenant))
    }

    /// The tenant of a request that may be unprotected, if the gateway can verify it by itself.
    pub(super) async fn verified_tenant(&self, head: &Parts) -> Option<Arc<str>> {
        let (names, now) = (Client::names_in(&head.extensions), self.shared.backend.wall());
        let identity = self.shared.tenants.authenticate(&head.headers, names, Use::Gateway, now);
        Some(timeout(IDENTIFY_TIMEOUT, identity).await.ok()?.ok()?.tenant)
    }

    /// Buffers the body, takes an execution slot and reserves memory for the response, which must
    /// be stored once the request executes. A rejected request holds none of them while it waits.
    pub(super) async fn reserve(
        &self,
        tenant: &Arc<str>,
        memory: &BodyMemory,
        body: Body,
        operation: &OperationSettings,
    ) -> Result<(Bytes, InFlight, Reservation), Problem> {
        let reserve = async {
            let limit = self.shared.settings.max_request_body.as_u64();
            let body = buffer::read(body, limit, memory.for_new_work()).await?;
            let slot = self.execution_slot(tenant)?;
            let mut response = memory.for_new_work();
            response.grow(operation.max_snapshot.as_u64() as usize)?;
            Ok::<_, Problem>((body, slot, response))
        };
        let reserved = reserve.await;
        if reserved.as_ref().is_err_and(|it| it.status() == StatusCode::SERVICE_UNAVAILABLE) {
            sleep(OVER_SHARE_DELAY).await;
        }
        reserved
    }

    /// Takes an execution slot from the tenant's share.
    fn execution_slot(&self, tenant: &Arc<str>) -> Result<InFlight, Problem> {
        let resources = &self.shared.resources;
        let permit = Arc::clone(&resources.executions).try_acquire_owned().map_err(|_| {
            executions_exhausted();
            Problem::unavailable("too many executions in flight; nothing was executed, retry later")
        })?;
        let mut share = resources.execution_shares.of(tenant);
        if share.try_grow(1, resources.executions.available_permits()) {
            return Ok(InFlight::new(permit).charged_to(share));
        }
        executions_exhausted();
        Err(Problem::unavailable(
            "the tenant has too many executions in flight; nothing was executed, retry later",
        ))
    }
}
