//! The `[api]` listener: the claims API, admin API, published terms, health and metrics.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use metrics_exporter_prometheus::PrometheusHandle;

use claims::lease_stats::LeaseStats;

use crate::admission::BodyMemory;
use crate::audit::Imports;
use crate::auth::admin::Admins;
use crate::auth::tenant::Tenants;
use crate::claim::rate_limit::RateLimits;
use crate::config::RuntimeSettings;
use crate::config::reconcile::ReconcilerSettings;
use crate::problem::{Code, Problem};
use crate::recovery::next::Forecast;
use crate::schemes::ClusterPolicy;
use crate::stats::traffic::Traffic;
use crate::store::Store;
use crate::terms::{self, TermsPage};

mod admin;
mod claims;
mod console;
mod extract;
pub(crate) mod health;
pub(crate) mod metrics;
mod openapi;
pub(crate) mod record_view;
mod sso;

pub(crate) use admin::{requests, responses};

/// The media type of all responses except problems and metrics.
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// State shared by the handlers.
pub(crate) struct Api {
    backend: Store,
    policy: Arc<ClusterPolicy>,
    tenants: Tenants,
    admins: Admins,
    rates: RateLimits,
    metrics: PrometheusHandle,
    terms: TermsPage,
    memory: BodyMemory,
    lease_stats: LeaseStats,
    traffic: Traffic,
    imports: Imports,
    reconciler: ReconcilerSettings,
    forecast: Forecast,
}

/// What the routers of a process's successive policies share.
#[derive(Default)]
pub(crate) struct ProcessState {
    /// The admins of the latest policy, with the keys of their identity provider.
    admins: Admins,
    local_admin: Option<[u8; 32]>,
    reconciler: ReconcilerSettings,
}

impl ProcessState {
    pub(crate) fn new(settings: &RuntimeSettings) -> Self {
        let (local_admin, reconciler) = (settings.local_admin, settings.reconciler.clone());
        Self { admins: Admins::default(), local_admin, reconciler }
    }
}

/// The router of the API under `policy`. Bodies take their memory from `memory`.
pub(crate) fn router(
    process: &mut ProcessState,
    backend: Store,
    policy: Arc<ClusterPolicy>,
    metrics: PrometheusHandle,
    memory: BodyMemory,
) -> Router {
    let (tenants, admins) =
        (policy.authenticator(), Admins::new(&policy).with_local(process.local_admin));
    admins.inherit(&process.admins);
    process.admins = admins.clone();
    let backend = backend.under_policy(&policy);
    let clock = backend.boot_clock();
    let rates = RateLimits::new(&policy, Arc::clone(&clock));
    let lease_stats = LeaseStats::new(&policy, &clock);
    let traffic = Traffic::new(&policy);
    let terms = TermsPage::new(None);
    let api = Arc::new(Api {
        forecast: Forecast::new(&backend, &policy),
        backend,
        policy,
        tenants,
        admins,
        rates,
        metrics,
        terms,
        memory,
        lease_stats,
        imports: Imports::default(),
        reconciler: process.reconciler.clone(),
        traffic,
    });
    claims::routes()
        .merge(admin::routes::router())
        .merge(console::router())
        .merge(sso::routes())
        .route(health::PATH, get(health::alive))
        .route("/readyz", get(health::ready))
        .route("/readyz/traffic", get(health::traffic))
        .route("/openapi.json", get(openapi::serve))
        .route(terms::PATH, get(published))
        .route("/metrics", get(metrics::render))
        .fallback(not_found)
        .method_not_allowed_fallback(wrong_method)
        .with_state(api)
}

/// The router used until a policy is loaded. It serves only health and metrics.
pub(crate) fn without_policy(backend: Store, metrics: PrometheusHandle) -> Router {
    let unready = get(move || std::future::ready(health::unready(backend.readiness())));
    Router::new()
        .route(health::PATH, get(health::alive))
        .route("/readyz", unready.clone())
        .route("/readyz/traffic", unready)
        .route("/metrics", get(move || std::future::ready(metrics::rendered(&metrics))))
        .fallback(|| async { Problem::policy_missing() })
}

/// The router of a node that was removed from the cluster: alive, and never ready.
pub(crate) fn after_removal(reason: String) -> Router {
    let unready = move || std::future::ready(health::not_ready(&reason));
    Router::new().route(health::PATH, get(health::alive)).fallback(unready)
}

/// Serves the published terms, which also apply to claims.
async fn published(State(api): State<Arc<Api>>, request: Request) -> Response {
    let (method, headers) = (request.method(), request.headers());
    match api.terms.answer(&api.policy, method, request.uri().path(), headers) {
        Some(terms) => terms,
        None => not_found().await.into_response(),
    }
}

async fn not_found() -> Problem {
    Problem::new(Code::NotFound, "no endpoint exists at this path")
}

async fn wrong_method() -> Problem {
    Problem::new(Code::MethodNotAllowed, "this endpoint does not support the method")
}

/// Builds a JSON response.
fn json(status: StatusCode, body: Vec<u8>) -> Response {
    (status, [(CONTENT_TYPE, JSON)], body).into_response()
}
