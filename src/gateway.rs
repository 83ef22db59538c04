//! The gateway: a reverse proxy that makes `POST` and `PATCH` requests happen once.
//!
//! This file holds the state that requests share. `pipeline` lists the stages of a request.

mod admission;
mod auth_upstream;
pub(crate) mod background;
mod body_digest;
mod body_limit;
mod cancellation;
mod compression;
mod cors;
mod decision;
mod driver;
pub(crate) mod dry_run;
pub(crate) mod embedded;
pub(crate) mod error_pages;
mod exchange;
pub(crate) mod grant_proof;
mod headers;
mod live_stream;
mod loops;
pub(crate) mod metrics;
mod open_requests;
mod passthrough;
mod pipeline;
mod prefix;
pub(crate) mod prepare;
mod proxied;
mod read_ahead;
mod refresh;
mod request;
mod request_body;
mod requester;
mod response;
mod shadow;
mod store_policy;
mod stored_request;
mod streaming_body;
mod upstream;
mod upstream_cors;
mod waiting;
mod websocket;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::response::IntoResponse;
use axum::routing::{MethodFilter, any_service};
use http::HeaderMap;
use http::request::Parts;

use auth_upstream::ApiReplicas;
use open_requests::OpenRequests;
use prepare::{Owner, Records};
use upstream::Upstream;
pub(crate) use upstream::Upstreams;

use crate::admission::{BodyMemory, ExecutionSlots, Rivals};
use crate::advice::Advisor;
use crate::auth::tenant::{AuthUpstream, Tenants};
use crate::claim::rate_limit::RateLimits;
use crate::config::{GatewaySettings, RouteMatch};
use crate::net::listener::{Client, HeaderProbe};
use crate::policy::retry::Handled;
use crate::problem::{Audience, Problem};
use crate::recovery::next::Forecast;
use crate::schemes::ClusterPolicy;
use crate::stats::latency::{LatencyLimit, LatencyTrackers};
use crate::stats::traffic::Traffic;
use crate::store::Store;
use crate::terms::TermsPage;

/// Warns when execution latency approaches `max_execution`, beyond which outcomes become unknown.
const EXECUTIONS: LatencyLimit = LatencyLimit {
    headroom_percent: 150,
    show: metrics::execution_latency,
    advice: "max_execution is under 1.5 times the p99 execution time; increase it",
};

/// State that is preserved across policy reloads.
#[derive(Clone)]
struct Resources {
    upstreams: Arc<Upstreams>,
    executions: Arc<ExecutionSlots>,
    open_requests: Arc<OpenRequests>,
    memory: BodyMemory,
    shadow: Arc<shadow::Shadow>,
    waiters: waiting::Waiters,
    running_calls: cancellation::RunningCalls,
}

/// The gateway of one process. Clones share it.
#[derive(Clone)]
pub(crate) struct Gateway {
    shared: Arc<Shared>,
}

struct Shared {
    backend: Store,
    policy: Arc<ClusterPolicy>,
    tenants: Tenants,
    rates: RateLimits,
    rivals: Rivals,
    settings: GatewaySettings,
    resources: Resources,
    terms: TermsPage,
    latencies: LatencyTrackers,
    traffic: Traffic,
    forecast: Forecast,
}

impl Gateway {
    /// Creates a gateway that submits claims to `backend` and charges bodies to `memory`.
    pub(crate) fn new(
        backend: Store,
        policy: Arc<ClusterPolicy>,
        tenants: Tenants,
        settings: GatewaySettings,
        memory: BodyMemory,
        executions: Arc<ExecutionSlots>,
        upstreams: Arc<Upstreams>,
    ) -> Self {
        let resources = Resources {
            upstreams,
            executions,
            memory,
            open_requests: Arc::default(),
            shadow: Arc::default(),
            waiters: waiting::Waiters::default(),
            running_calls: cancellation::RunningCalls::default(),
        };
        Self::over(backend, policy, tenants, settings, resources)
    }

    /// Creates a gateway for a new policy that shares this one's connection pool and limits on
    /// executions and memory.
    pub(crate) fn under(&self, policy: Arc<ClusterPolicy>, tenants: Tenants) -> Self {
        tenants.inherit(&self.shared.tenants);
        let Shared { backend, settings, resources, .. } = &*self.shared;
        Self::over(backend.clone(), policy, tenants, settings.clone(), resources.clone())
    }

    fn upstream(&self, matched: &RouteMatch<'_>) -> &Upstream {
        self.shared.resources.upstreams.get(matched.service)
    }

    fn records(&self) -> Records<'_> {
        let Shared { policy, backend, tenants, .. } = &*self.shared;
        Records { policy, store: backend, owner: Owner::Client(tenants) }
    }

    fn advisor(&self, matched: &RouteMatch<'_>, head: &Parts) -> Advisor {
        Advisor::new(&self.shared.policy, matched, head)
    }

    fn over(
        backend: Store,
        policy: Arc<ClusterPolicy>,
        tenants: Tenants,
        settings: GatewaySettings,
        resources: Resources,
    ) -> Self {
        let backend = backend.under_policy(&policy);
        let clock = backend.boot_clock();
        let rates = RateLimits::new(&policy, Arc::clone(&clock));
        let latencies = LatencyTrackers::new(&policy, &clock, &EXECUTIONS);
        let traffic = Traffic::new(&policy);
        resources.upstreams.warn_about_mismatches(&policy);
        let replicas: Arc<dyn AuthUpstream> = Arc::new(ApiReplicas {
            policy: Arc::clone(&policy),
            upstreams: Arc::clone(&resources.upstreams),
        });
        tenants.use_upstream(&replicas);
        shadow::register_metrics(&policy);
        let terms = TermsPage::new(Some((&settings).into()));
        let shared = Shared {
            forecast: Forecast::new(&backend, &policy),
            rivals: policy.rivals(),
            backend,
            policy,
            tenants,
            rates,
            settings,
            resources,
            terms,
            latencies,
            traffic,
        };
        Self { shared: Arc::new(shared) }
    }

    /// The router to serve on a [listener](crate::net::listener).
    pub(crate) fn router(&self) -> Router {
        let router = Router::new().fallback(serve).with_state(self.clone());
        match &self.shared.policy.cors {
            Some(cors) => cors::rendered(router, cors, &self.shared.policy),
            None => router,
        }
    }

    /// Like [`Self::router`], for a policy that may be stale. Any other method than these may have
    /// become protected since.
    pub(crate) fn router_for_reads(&self) -> Router {
        let reads = MethodFilter::GET.or(MethodFilter::HEAD).or(MethodFilter::OPTIONS);
        Router::new().fallback_service(
            any_service(without_policy(&self.shared.backend)).on_service(reads, self.router()),
        )
    }

    pub(crate) fn open_requests(&self) -> &OpenRequests {
        &self.shared.resources.open_requests
    }

    /// Whether the executions in flight hold no response and no known grant. They only check
    /// whether a claim was granted after its client had been refused.
    pub(crate) fn is_only_settling(&self) -> bool {
        self.shared.resources.executions.are_all_settling()
    }

    /// Waits up to `within` for in-flight executions and returns whether all finished. Call this
    /// after the listener stops. Abandoned executions are handled by lease expiry.
    pub(crate) async fn drain(&self, within: Duration) -> bool {
        tokio::time::timeout(within, self.shared.resources.executions.drained()).await.is_ok()
    }
}

/// Rejects all requests. Used until the cluster's policy, which authentication needs, is loaded.
pub(crate) fn without_policy(store: &Store) -> Router {
    // Only a cluster with encryption keys can have `resume_for`.
    let problem = Problem::policy_missing();
    let problem = if store.seals_requests() { problem.may_be_stored() } else { problem };
    Router::new().fallback(|headers: HeaderMap| async move {
        Audience::of(&headers).adapt(problem.into_response())
    })
}

async fn serve(
    State(gateway): State<Gateway>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Handled {
    if let Some(reply) = HeaderProbe::reply(&request) {
        return Handled::Respond(reply);
    }
    let audience = Audience::of(request.headers());
    let mut next = gateway.handle_with_cors(request, &client).await;
    let response = next.response_mut();
    *response = audience.adapt(std::mem::take(response));
    next
}
