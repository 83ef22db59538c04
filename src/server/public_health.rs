//! The health endpoints on the gateway's port, for platforms that can check no other.

use std::sync::Arc;

use axum::response::IntoResponse;
use futures_util::FutureExt;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, StatusCode};
use tokio::sync::watch;

use crate::api::health::{ALIVE, PATH, policy_fault};
use crate::config::Policy;
use crate::net::listener::Routes;
use crate::service::backend::Store;

/// The upstream keeps its own `/healthz`.
const PREFIX: &str = "/.well-known/oncegate";

/// Serves the endpoints in front of `gateway`. They give no reason, which could name private hosts.
pub(super) fn wrap(
    gateway: Routes,
    backend: Store,
    policy: watch::Receiver<Option<Arc<Policy>>>,
) -> Routes {
    let readiness = move |for_traffic: bool| {
        let policy = policy.borrow().clone();
        let is_ready = policy.is_some_and(|policy| {
            let readiness = match policy_fault(&backend.under_policy(&policy), &policy) {
                fault if for_traffic => backend.traffic_readiness(fault),
                Some(_) => return false,
                None => backend.readiness(),
            };
            matches!(readiness, cluster::Readiness::Ready)
        });
        match is_ready {
            true => (StatusCode::OK, r#"{"status":"ready"}"#),
            false => (StatusCode::SERVICE_UNAVAILABLE, r#"{"status":"not ready"}"#),
        }
    };
    Routes::new(move |request| {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let (status, body) = match request.uri().path().strip_prefix(PREFIX).filter(|_| is_read) {
            Some(PATH) => (StatusCode::OK, ALIVE),
            Some("/readyz") => readiness(false),
            Some("/readyz/traffic") => readiness(true),
            _ => return gateway.call(request),
        };
        let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
        let body = if request.method() == Method::HEAD { "" } else { body };
        std::future::ready((status, headers, body).into_response()).boxed()
    })
}
