//! The claims API, under `/v1/claims`.
//!
//! A service claims a key, does the work and completes the claim. Every request is safe to retry:
//! the same attempt receives the same grant, and a repeated command has no further effect (a
//! released grant returns `stale-fence`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Extensions, HeaderMap};
use protocol::execution;

use self::pending::Recipient;
use super::Api;
use crate::auth::tenant::{Identity, Use};
use crate::config::Mode;
use crate::net::body::buffer;
use crate::net::listener::Client;
use crate::policy::retry::{self, BufferedRequest};
use crate::problem::Problem;
use crate::request::details::Origin;
use crate::request::naming::{self, Caller, Located, Search, Subject};

mod batch;
pub(super) mod body;
mod claim;
mod grant;
pub(super) mod input;
mod journal;
pub(super) mod lease_stats;
mod lookup;
mod middleware;
pub(super) mod outcome;
mod pending;
pub(super) mod response;
#[cfg(test)]
mod tests;

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/v1/claims", post(claim::claim).get(lookup::read))
        .route("/v1/claims/renew", post(after_claim(grant::renew)))
        .route("/v1/claims/complete", post(after_claim(grant::complete)))
        .route("/v1/claims/release", post(after_claim(grant::release)))
        .route("/v1/claims/unknown", post(after_claim(grant::unknown)))
        .route("/v1/claims/revise", post(after_claim(grant::revise)))
        .route("/v1/claims/batch", post(batch::claim))
        .route("/v1/claims/batch/renew", post(after_claim(batch::renew)))
        .route("/v1/claims/batch/complete", post(after_claim(batch::complete)))
        .route("/v1/claims/http", post(middleware::claim))
        .route("/v1/claims/http/renew", post(after_claim(middleware::renew)))
        .route("/v1/claims/http/complete", post(after_claim(middleware::complete)))
        .route("/v1/claims/http/release", post(after_claim(middleware::release)))
}

/// Serves a call that follows a grant. Whatever makes it fail, the work may have been done. It is
/// not rate limited, because finished work must be recorded.
fn after_claim<F>(
    handler: fn(Arc<Api>, Call) -> F,
) -> impl Fn(State<Arc<Api>>, Request) -> BoxFuture<'static, Response> + Copy
where
    F: Future<Output = Result<Response, Problem>> + Send + 'static,
{
    move |State(api), request| {
        Box::pin(async move {
            let (call, buffered) = match Call::receive(&api, request).await {
                Ok(received) => received,
                Err(problem) => return problem.may_have_executed().into_response(),
            };
            let response = handler(api, call).await.map_err(Problem::may_have_executed);
            buffered.retry_if_outdated(response.into_response()).into_response()
        })
    }
}

/// The claims API's part of the OpenAPI document.
#[derive(utoipa::OpenApi)]
#[openapi(paths(
    claim::claim,
    grant::renew,
    grant::complete,
    grant::release,
    grant::unknown,
    grant::revise,
    batch::claim,
    batch::renew,
    batch::complete,
    lookup::read,
    middleware::claim,
    middleware::renew,
    middleware::complete,
    middleware::release,
))]
pub(super) struct ClaimsApi;

/// The maximum request body size. It fits the largest stored response in Base64, plus headers.
pub(super) const BODY_MAX: u64 = 2 * 1024 * 1024;

/// The command timeout: over twice the two seconds that electing a new leader takes.
pub(super) const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The claim timeout, as in the gateway. A claim can be retried elsewhere, whereas recording
/// finished work justifies a longer wait.
const CLAIM_TIMEOUT: Duration = execution::CLAIM_TIMEOUT.to_std();

/// An authenticated request with its buffered body.
#[derive(Clone)]
struct Call {
    identity: Identity,
    /// Set for calls that can create a record.
    origin: Option<Origin>,
    body: Bytes,
    recipient: Recipient,
    /// When its head arrived.
    arrived: Instant,
    /// The request deadline.
    deadline: Instant,
    /// Whether it is being served again after a policy change.
    is_retry: bool,
}

impl Call {
    /// Reads a request that can create records. Also returns the buffered request, for a retry if
    /// the policy changes meanwhile.
    async fn receive_new_work(
        api: &Api,
        request: Request,
    ) -> Result<(Self, BufferedRequest), Problem> {
        let arrived = Instant::now();
        let (head, body) = request.into_parts();
        let identity = caller(api, &head.headers, &head.extensions).await?;
        let memory = api.memory.for_workers(&identity.tenant);
        memory.check_headroom(0, 0)?;
        let body = buffer::read(body, BODY_MAX, memory.for_new_work()).await?;
        let (origin, is_retry) =
            (Some(Origin::of(&head.headers)), retry::is_retry(&head.extensions));
        let (recipient, deadline) = (Recipient::of(&head)?, Instant::now() + CLAIM_TIMEOUT);
        let buffered = BufferedRequest::new(head, body.clone());
        Ok((Self { identity, origin, body, recipient, arrived, deadline, is_retry }, buffered))
    }

    /// Like [`Self::receive_new_work`], for any other request.
    async fn receive(api: &Api, request: Request) -> Result<(Self, BufferedRequest), Problem> {
        let arrived = Instant::now();
        let (head, body) = request.into_parts();
        let identity = caller(api, &head.headers, &head.extensions).await?;
        let memory = api.memory.for_workers(&identity.tenant);
        let body = buffer::read_outcome(body, BODY_MAX, &memory).await?;
        let (recipient, deadline) = (Recipient::default(), Instant::now() + SUBMIT_TIMEOUT);
        let (origin, is_retry) = (None, retry::is_retry(&head.extensions));
        let buffered = BufferedRequest::new(head, body.clone());
        Ok((Self { identity, origin, body, recipient, arrived, deadline, is_retry }, buffered))
    }

    /// Counts one claim against the tenant's rate limit.
    fn admit(&self, api: &Api) -> Result<(), Problem> {
        if self.is_retry || self.recipient.recovers() {
            return Ok(());
        }
        api.rates.admit(&self.identity.tenant)
    }
}

/// Finds the record that a worker refers to.
async fn locate(
    api: &Api,
    identity: &Identity,
    call: naming::Call,
    is_linearizable: bool,
    deadline: Instant,
) -> Result<Located, Problem> {
    let (policy, store, caller) = (&api.policy, &api.backend, Caller::Worker(identity));
    let search = Search { policy, store, caller, mode: Mode::Enforce, is_linearizable, deadline };
    search.locate(Subject::Call(Box::new(call))).await
}

/// Authenticates the caller.
async fn caller(
    api: &Api,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<Identity, Problem> {
    let names = Client::names_in(extensions);
    api.tenants.authenticate(headers, names, Use::Claims, api.backend.wall()).await
}
