//! The few Kubernetes API calls that the hooks make, with the pod's service account.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode};
use serde_json::Value;

use super::Obstacle;
use crate::cli::variable;
use crate::net::outbound::Outbound;
use crate::net::text_file;
use crate::net::tls::ClientTls;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A client for one namespace.
pub(super) struct Kubernetes {
    http: Outbound,
    origin: String,
    namespace: String,
}

/// A resource or a list in the namespace: its API group with the version, and the rest of its URL.
pub(super) struct ResourcePath(pub(super) &'static str, pub(super) String);

impl ResourcePath {
    pub(super) fn core(path: String) -> Self {
        Self("api/v1", path)
    }
}

impl Kubernetes {
    pub(super) fn in_pod(namespace: &str) -> Result<Self, String> {
        let text = |name| {
            let value = variable(name).and_then(|value| value.into_string().ok());
            value.ok_or_else(|| format!("{name} is not set; this command runs in the chart's Jobs"))
        };
        let (host, port) = (text("KUBERNETES_SERVICE_HOST")?, text("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let tls = ClientTls::new(Some(&Path::new(ACCOUNT).join("ca.crt")), None);
        let tls = tls.map_err(|error| format!("the service account's CA {error}"))?;
        let (origin, namespace) = (format!("https://{host}:{port}"), namespace.to_owned());
        Ok(Self { http: Outbound::new(Some(&tls)), origin, namespace })
    }

    /// `None` if the resource does not exist.
    pub(super) async fn get(&self, path: &ResourcePath) -> Result<Option<Value>, Obstacle> {
        match self.send(Method::GET, path, Bytes::new()).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) if status.is_success() => Ok(Some(body)),
            // Includes a role binding that has not taken effect yet.
            (status, body) => Err(Obstacle::Wait(failure(path, status, &body))),
        }
    }

    /// Sends a change that is safe to repeat. `PATCH` takes a JSON merge patch.
    pub(super) async fn change(
        &self,
        method: Method,
        path: &ResourcePath,
        body: Value,
    ) -> Result<(), Obstacle> {
        let (status, body) = self.send(method, path, body.to_string().into()).await?;
        match status.as_u16() {
            200..300 => Ok(()),
            400 | 403 | 422 => Err(Obstacle::Refusal(failure(path, status, &body))),
            _ => Err(Obstacle::Wait(failure(path, status, &body))),
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &ResourcePath,
        body: Bytes,
    ) -> Result<(StatusCode, Value), Obstacle> {
        // The kubelet replaces the token before it expires.
        let token = text_file::read_secret(&Path::new(ACCOUNT).join("token"));
        let token =
            token.map_err(|error| Obstacle::Refusal(format!("{ACCOUNT}/token: {error}")))?;
        let kind = if method == Method::PATCH { "merge-patch+json" } else { "json" };
        let request = Request::builder()
            .method(method)
            .uri(format!("{}/{}/namespaces/{}/{}", self.origin, path.0, self.namespace, path.1))
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .header(CONTENT_TYPE, format!("application/{kind}"))
            .body(body)
            .map_err(|error| Obstacle::Refusal(format!("{}: {error}", path.1)))?;
        let response = self.http.send(request, TIMEOUT, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| Obstacle::Wait(format!("Kubernetes: {error}")))?;
        if response.status() == StatusCode::UNAUTHORIZED {
            let reason = "Kubernetes rejects this Job's token: Helm has timed out or begun another \
                          change";
            return Err(Obstacle::Refusal(reason.to_owned()));
        }
        Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
    }
}

fn failure(path: &ResourcePath, status: StatusCode, body: &Value) -> String {
    let message = body["message"].as_str().unwrap_or(status.as_str());
    format!("{}: {message}", path.1)
}
