//! The health endpoints on the gateway's port, for platforms that can check no other.

use axum::response::IntoResponse;
use cluster::Readiness;
use futures_util::FutureExt;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, StatusCode};

use super::client_gate::ClientGate;
use super::runtime::LoadedPolicy;
use crate::api::health::{ALIVE, PATH, fails_for_upstream, policy_fault};
use crate::net::listener::Routes;
use crate::store::Store;

/// The upstream keeps its own `/healthz`.
const PREFIX: &str = "/.well-known/oncegate";

/// Serves the endpoints in front of `gateway`. They give no reason, which could name private hosts.
pub(super) fn wrap(
    gateway: Routes,
    backend: Store,
    policy: LoadedPolicy,
    gate: ClientGate,
) -> Routes {
    Routes::new(move |request| {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let (status, body) = match request.uri().path().strip_prefix(PREFIX).filter(|_| is_read) {
            Some(PATH) => (StatusCode::OK, ALIVE),
            Some("/readyz" | "/readyz/traffic") if !gate.is_open() => readiness(false),
            Some("/readyz") => readiness(is_ready(&backend, &policy)),
            Some("/readyz/traffic") => readiness(
                takes_traffic(&backend, &policy) && !fails_for_upstream(&backend, request.uri()),
            ),
            _ => return gateway.call(request),
        };
        let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
        let body = if request.method() == Method::HEAD { "" } else { body };
        std::future::ready((status, headers, body).into_response()).boxed()
    })
}

fn is_ready(backend: &Store, policy: &LoadedPolicy) -> bool {
    let Some(policy) = policy.borrow().clone() else { return false };
    policy_fault(&backend.under_policy(&policy), &policy).is_none()
        && backend.readiness() == Readiness::Ready
}

/// The result of the plain `/readyz/traffic`.
pub(super) fn takes_traffic(backend: &Store, policy: &LoadedPolicy) -> bool {
    let Some(policy) = policy.borrow().clone() else { return false };
    let fault = policy_fault(&backend.under_policy(&policy), &policy);
    backend.traffic_readiness(fault) == Readiness::Ready
}

fn readiness(is_ready: bool) -> (StatusCode, &'static str) {
    match is_ready {
        true => (StatusCode::OK, r#"{"status":"ready"}"#),
        false => (StatusCode::SERVICE_UNAVAILABLE, r#"{"status":"not ready"}"#),
    }
}
