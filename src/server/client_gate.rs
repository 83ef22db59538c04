//! Turns a node's clients away while the active policy lacks an edit of its policy file.
//!
//! The node keeps replicating, and its admin API stays available, so that the operator can fix the
//! policy even if the cluster has no other node.

use axum::response::IntoResponse;
use cluster::Client;
use futures_util::FutureExt;
use tokio::sync::watch;

use crate::api::health::not_ready;
use crate::gateway;
use crate::net::listener::Routes;
use crate::problem::Problem;
use crate::store::Store;

/// Holds the cause for which the process serves no clients, as a phrase that follows "because". The
/// default is open for good, and costs a request nothing.
#[derive(Clone, Default)]
pub(crate) struct ClientGate(Option<watch::Sender<Option<String>>>);

impl ClientGate {
    pub(crate) fn closed(cause: &str) -> Self {
        Self(Some(watch::Sender::new(Some(cause.to_owned()))))
    }

    /// Closes a gate that was created closed, and logs the cause if it is new.
    pub(crate) fn close(&self, cause: String) {
        if self.cause().as_ref() != Some(&cause) {
            tracing::error!("{}", reason(&cause));
            self.set(Some(cause));
        }
    }

    pub(crate) fn open(&self) {
        self.set(None);
    }

    fn set(&self, cause: Option<String>) {
        if let Some(state) = &self.0 {
            state.send_replace(cause);
        }
    }

    fn cause(&self) -> Option<String> {
        self.0.as_ref()?.borrow().clone()
    }

    pub(super) fn reason(&self) -> Option<String> {
        self.cause().as_deref().map(reason)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.cause().is_none()
    }

    /// Makes the gate part of the node's readiness, and of the health report that its peers read.
    pub(super) fn report_to(&self, client: &Client) {
        if let Some(state) = &self.0 {
            cluster::report_refusal(client, state.subscribe());
        }
    }

    pub(crate) async fn opened(&self) {
        if let Some(state) = &self.0 {
            drop(state.subscribe().wait_for(Option::is_none).await);
        }
    }

    /// Refuses every request while closed. The reason is not for the public.
    pub(super) fn guard_gateway(&self, routes: Routes, backend: &Store) -> Routes {
        if self.is_open() {
            return routes;
        }
        let gate = self.clone();
        let refusal = Routes::from(gateway::without_policy(backend));
        Routes::new(move |request| if gate.is_open() { &routes } else { &refusal }.call(request))
    }

    /// Refuses the claims API while closed, and gives the reason in the readiness checks.
    pub(super) fn guard_api(&self, routes: Routes) -> Routes {
        if self.is_open() {
            return routes;
        }
        let gate = self.clone();
        Routes::new(move |request| {
            let path = request.uri().path();
            let refusal = match gate.reason() {
                Some(reason) if path.starts_with("/readyz") => not_ready(&reason),
                Some(_) if path.starts_with("/v1/claims") => {
                    Problem::policy_missing().into_response()
                }
                _ => return routes.call(request),
            };
            std::future::ready(refusal).boxed()
        })
    }
}

fn reason(cause: &str) -> String {
    format!("this node serves no clients, because {cause}")
}
