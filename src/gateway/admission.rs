//! Admits a request: identifies its caller, and reserves its [resources](crate::admission).

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use http_body::Body as _;
use tokio::time::timeout;

use super::Gateway;
use super::requester::Requester;
use super::upstream::{Protection, Source, Upstream};
use crate::admission::{BodyMemory, Holder, InFlight, MEDIUM_BODY_BYTES, Refusal, Reservation};
use crate::auth::tenant::{Identity, Use};
use crate::config::{OperationSettings, Route, RouteMatch};
use crate::net::body::buffer;
use crate::net::listener::{Client, validate};
use crate::problem::Problem;
use crate::recovery::{journal, quarantine};

/// Unprotected requests do not wait longer than this for an issuer's keys.
const IDENTIFY_TIMEOUT: Duration = Duration::from_millis(250);

/// Delays a refusal for lack of body memory. Clients that upload their bodies again at once would
/// otherwise take the CPU from other tenants.
const OUT_OF_MEMORY_DELAY: Duration = Duration::from_millis(500);

impl Gateway {
    /// Identifies the caller of a protected request.
    pub(super) async fn identity(
        &self,
        head: &Parts,
        matched: &RouteMatch<'_>,
    ) -> Result<Identity, Problem> {
        let (backend, callers) = (&self.shared.backend, &matched.settings.callers);
        let is_revoked = |digest: &_| self.shared.policy.previous.has_revoked(digest);
        if journal::may_be_lost(backend, matched.settings) {
            self.shared.tenants.refuse_revoked_key(head, callers, is_revoked)?;
        }
        if matched.may_move_money() {
            // If the session has just switched accounts, a cached identity would give the key
            // another record than its retry gets.
            self.shared.tenants.forget_approval(head);
        }

        let tenants = &self.shared.tenants;
        let identity =
            tenants.identify(head, callers, backend.wall(), backend.credential_key()).await?;
        if self.leaves_quarantine(head, matched, &identity) {
            tenants.refuse_revoked_key(head, callers, is_revoked)?;
        }
        Ok(identity)
    }

    /// Whether the request has a revoked API key of a tenant in quarantine, and now counts as one
    /// of an open tenant. If the backup lacks it, it would execute again.
    fn leaves_quarantine(&self, head: &Parts, matched: &RouteMatch<'_>, caller: &Identity) -> bool {
        let policy = &self.shared.policy;
        let is_closed =
            |tenant: &str| quarantine::is_closed(&self.shared.backend, policy, matched, tenant);
        if policy.previous.is_empty() || !is_closed("") || is_closed(&caller.tenant) {
            return false;
        }

        let digest = self.shared.tenants.api_key_digest(&head.headers);
        digest.and_then(|digest| policy.previous.revoked_from(&digest)).is_some_and(is_closed)
    }

    /// The upstream of a protected request with these upstream headers. It counts failures by
    /// caller and route, so that bad requests do not affect the others.
    pub(super) fn upstream_for(
        &self,
        matched: &RouteMatch<'_>,
        head: &Parts,
        client: &Client,
        identity: &Identity,
    ) -> Upstream {
        let caller = Requester {
            identity,
            headers: &head.headers,
            address: client.address.ip(),
            auth: &self.shared.policy.auth,
            operation: matched.settings,
        };
        let operation = (&head.method, &matched.settings.name);
        let mut source =
            Source::new((&identity.tenant, &identity.credential), operation).sent_by(caller);
        if matched.settings.route.as_ref().is_none_or(Route::has_rest) {
            source = source.at(matched.path.as_deref().unwrap_or(head.uri.path()));
        }
        let protection =
            matched.settings.resume().map_or(Protection::Keyed, |_| Protection::Resumable);
        self.upstream(matched)
            .for_protected(&head.headers)
            .with_source(source, protection)
            .within_lease(matched.settings.lease)
    }

    /// Rate limits an unprotected request that has a verified credential, so that a tenant cannot
    /// bypass its limit by omitting keys. Other requests are left to the upstream.
    pub(super) async fn admit_unprotected(&self, head: &Parts) -> Result<(), Problem> {
        if !self.shared.rates.limits() {
            return Ok(());
        }
        validate::single_authorization(&head.headers)?;
        let caller = self.verified_caller(head).await;
        caller.map_or(Ok(()), |caller| self.shared.rates.admit(&caller.tenant))
    }

    /// The caller of a request that may be unprotected, if the gateway can verify it by itself.
    pub(super) async fn verified_caller(&self, head: &Parts) -> Option<Identity> {
        let (names, now) = (Client::names_in(&head.extensions), self.shared.backend.wall());
        let identity = self.shared.tenants.authenticate(&head.headers, names, Use::Gateway, now);
        timeout(IDENTIFY_TIMEOUT, identity).await.ok()?.ok()
    }

    /// To whom a request's resources are charged.
    pub(super) fn holder(&self, caller: &Identity, matched: &RouteMatch<'_>) -> Arc<Holder> {
        let operation = matched.settings;
        let Identity { tenant, credential } = caller;
        Holder::new(tenant, credential, &operation.name, operation.money, self.shared.rivals)
    }

    /// Buffers the body, takes an execution slot and reserves memory for the response, which must
    /// be stored once the request executes. A rejected request holds none of them while it waits.
    pub(super) async fn reserve(
        &self,
        holder: &Arc<Holder>,
        memory: &BodyMemory,
        body: Body,
        limit: u64,
        operation: &OperationSettings,
    ) -> Result<(Bytes, InFlight, Reservation), Problem> {
        let executions = &self.shared.resources.executions;
        let announced = body.size_hint().lower();
        let refusal = |problem: Problem, is_upload: bool| {
            if problem.status() != StatusCode::SERVICE_UNAVAILABLE {
                return Refusal { problem, delay: Duration::ZERO };
            }
            // A payment's late response is worth more than an upload.
            if !is_upload {
                executions.give_memory_up(holder);
            }
            Refusal { problem, delay: OUT_OF_MEMORY_DELAY }
        };
        let reserve = async {
            executions.shed(holder)?;
            let is_upload = announced > MEDIUM_BODY_BYTES;
            memory
                .check_headroom(executions.in_flight(), 0)
                .map_err(|it| refusal(it, is_upload))?;
            let body = buffer::read(body, limit, memory.for_request_body(announced))
                .await
                .map_err(|it| refusal(it, is_upload || memory.has_room_for_medium_body()))?;

            let is_upload = body.len() as u64 > MEDIUM_BODY_BYTES;
            let refusal = |problem| refusal(problem, is_upload);
            let slot = executions.acquire(holder).await?;
            // A whole burst can pass the first check before any of it takes memory.
            memory.check_headroom(executions.in_flight(), body.len()).map_err(refusal)?;
            let mut response = memory.for_new_work();
            response
                .grow(operation.max_snapshot.as_u64() as usize)
                .map_err(|it| refusal(it.into()))?;
            Ok((body, slot, response))
        };
        match reserve.await {
            Ok(reserved) => Ok(reserved),
            Err(refusal) => Err(executions.pace(refusal).await),
        }
    }
}
