//! Finds out whether an API is down, without spending a key on the question.
//!
//! Suppose that an API is in maintenance mode, and answers everything with 503. On a money route,
//! each of those answers blocks a key. Before the next key is sent, the gateway therefore consults
//! the health checks and, after a 503, *probes* the API with `OPTIONS`.
//!
//! The probe goes to `/`, and never to the key's own path. Many handlers ignore the method, as Go's
//! `HandleFunc` does, and would take it for a payment.
//!
//! A probe or a check may be wrong, so the route's [streak](super::streak) still has its trials.

use axum::body::Body;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use super::Upstream;
use crate::config::{Policy, variant};

/// The headers by which an API selects a site. None of them says who the caller is.
const SITE_HEADERS: [&str; 3] = ["host", "x-forwarded-host", "x-forwarded-proto"];

impl Upstream {
    /// The probe for a request to `path`, unless it could reach the handler of a protected route.
    pub(crate) fn outage_probe(
        &self,
        policy: &Policy,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<Request<Body>> {
        // With `strip_prefix`, a second path of the client reaches the API's root.
        let root = self.replicas.first()?.rewrite.root();
        let has_handler = |root: &str| {
            variant::outline(root) == variant::outline(path) || policy.lists_path(root)
        };
        if has_handler("/") || has_handler(&root) {
            return None;
        }

        let mut probe = Request::new(Body::empty());
        *probe.method_mut() = Method::OPTIONS;
        for name in SITE_HEADERS {
            if let Some(value) = headers.get(name) {
                probe.headers_mut().insert(name, value.clone());
            }
        }
        probe.headers_mut().insert(USER_AGENT, HeaderValue::from_static("oncegate-outage-probe"));
        Some(probe)
    }

    /// Whether every replica fails its health checks, and began to do so after `succeeded_at`.
    pub(super) fn fails_checks_since(&self, succeeded_at: Option<Instant>) -> bool {
        let is_recent = |outage| succeeded_at.is_none_or(|at| at.elapsed() >= outage);
        self.replicas.iter().all(|replica| replica.health.outage().is_some_and(is_recent))
    }

    /// Whether `probe` gets 503. This handle then prefers the replica that was asked.
    pub(super) async fn is_unavailable(&mut self, probe: Request<Body>) -> bool {
        // The request itself needs the rest of its lease's time to connect.
        let deadline = Instant::now() + self.accept_wait / 2;
        let Ok(Ok(connection)) = timeout_at(deadline, self.connection()).await else {
            return false;
        };
        self.avoid(&connection);
        self.stay();
        let Ok(Ok(response)) = timeout_at(deadline, connection.send(self, probe, None)).await
        else {
            return false;
        };

        // Only a response that is read to its end leaves its connection in the pool.
        let (head, mut body) = response.into_parts();
        while let Ok(Some(Ok(_))) = timeout_at(deadline, body.frame()).await
            && Instant::now() < deadline
        {}
        head.status == StatusCode::SERVICE_UNAVAILABLE
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::config::process::upstream::UpstreamSettings;
    use crate::gateway::upstream::pool::Pool;

    #[tokio::test]
    async fn probe_never_has_the_path_of_a_protected_request() {
        for (strip_prefix, route, path, has_probe) in [
            ("", "POST /pay", "/pay", true),
            ("", "POST /api/{*rest}", "/api/pay", true),
            ("", "POST /pay", "/", false),
            ("", "POST /pay", "//", false),
            ("/shop", "POST /shop/pay", "/shop/pay", true),
            ("/shop", "POST /shop/pay", "/shop", false),
            ("/shop", "POST /shop", "/shop/pay", false),
        ] {
            let settings = UpstreamSettings {
                urls: vec!["http://127.0.0.1".parse().unwrap()],
                strip_prefix: strip_prefix.into(),
                ..Default::default()
            };
            let pool = Arc::new(Pool::new(Default::default(), 1, 0, Arc::new(|| Duration::ZERO)));
            let text = format!("[[operation]]\nmatch = '{route}'");
            let (policy, _) = Policy::parse("policy.toml".as_ref(), &text).unwrap();

            let upstream = Upstream::start("", &settings, &pool);
            let probe = upstream.outage_probe(&policy, path, &HeaderMap::new());
            assert_eq!(probe.is_some(), has_probe, "{strip_prefix} {route} {path}");
        }
    }
}
