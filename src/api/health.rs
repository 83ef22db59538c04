//! Liveness and readiness endpoints.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use cluster::{Readiness, has_lost_services};
use http::{StatusCode, Uri};
use serde_json::json;

use super::{Api, json};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// The unauthenticated liveness endpoint.
pub(crate) const PATH: &str = "/healthz";

/// The liveness body. The CLI identifies the API by it, so it must not change between releases.
pub(crate) const ALIVE: &str = r#"{"status":"alive"}"#;

const UNREADABLE_POLICY: &str = "this process cannot read the active policy; see its log";

const LOST_SERVICES: &str =
    "no service of this gateway passes its health check, and another gateway has one that does";

/// `GET /healthz`: liveness.
pub(super) async fn alive() -> Response {
    json(StatusCode::OK, ALIVE.into())
}

/// `GET /readyz`: 200 while claims can be decided, else 503 with the reason.
pub(super) async fn ready(State(api): State<Arc<Api>>) -> Response {
    if let Some(reason) = api.backend.missing_key(&api.policy) {
        return not_ready(&reason);
    }
    match api.backend.readiness() {
        Readiness::Ready if api.policy.disabled.all_operations() => not_ready(UNREADABLE_POLICY),
        Readiness::Ready => {
            // Ends the startup wait for traffic, in case a fault follows before the next poll.
            drop(api.backend.traffic_readiness(None));
            respond(Readiness::Ready)
        }
        unready => respond(unready),
    }
}

/// `GET /readyz/traffic`: 503 only while another process would serve better.
pub(super) async fn traffic(State(api): State<Arc<Api>>, uri: Uri) -> Response {
    match api.backend.traffic_readiness(policy_fault(&api.backend, &api.policy)) {
        Readiness::Ready if fails_for_upstream(&api.backend, &uri) => not_ready(LOST_SERVICES),
        readiness => respond(readiness),
    }
}

/// Whether `uri` has the parameter `upstream`, and another gateway has what this one has lost.
pub(crate) fn fails_for_upstream(backend: &Store, uri: &Uri) -> bool {
    let mut parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    parameters.any(|(name, _)| name == "upstream")
        && backend.client().is_some_and(has_lost_services)
}

/// Why this process cannot serve claims under `policy`, whatever the state of the cluster.
pub(crate) fn policy_fault(backend: &Store, policy: &ClusterPolicy) -> Option<String> {
    let unreadable = || policy.disabled.all_operations().then(|| UNREADABLE_POLICY.to_owned());
    backend.missing_key(policy).or_else(unreadable)
}

fn respond(readiness: Readiness) -> Response {
    match readiness {
        Readiness::Ready => json(StatusCode::OK, br#"{"status":"ready"}"#.to_vec()),
        Readiness::NotReady(reason) => not_ready(&reason),
    }
}

/// Both readiness routes of a process that has not loaded a policy yet.
pub(super) fn unready(readiness: Readiness) -> Response {
    match readiness {
        Readiness::Ready => not_ready("the active policy is still loading"),
        Readiness::NotReady(reason) => not_ready(&reason),
    }
}

pub(crate) fn not_ready(reason: &str) -> Response {
    let body = json!({"status": "not ready", "reason": reason}).to_string();
    json(StatusCode::SERVICE_UNAVAILABLE, body.into_bytes())
}
