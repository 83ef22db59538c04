//! Sends single HTTP requests, and moves to the next endpoint when one fails.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Request, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::memory::Records;
use crate::recovery::lock;
use crate::{BoxError, Problem};

/// Twice the largest batch response.
const RESPONSE_MAX: usize = 16 << 20;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) body: Value,
    pub(crate) retry_after: Option<u64>,
}

#[derive(Debug)]
pub(crate) enum Transport {
    Http(Box<HttpTransport>),
    Memory(Mutex<Records>),
}

#[derive(Debug)]
pub(crate) struct HttpTransport {
    http: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    endpoints: Vec<String>,
    current: AtomicUsize,
    authorization: HeaderValue,
}

impl Transport {
    pub(crate) fn http(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        api_key: &str,
        tls: Option<ClientConfig>,
    ) -> Result<Self, BoxError> {
        Ok(Self::Http(Box::new(HttpTransport::new(endpoints, api_key, tls)?)))
    }

    pub(crate) async fn send(
        &self,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Reply, Problem> {
        match self {
            Self::Http(http) => http.send(path, body, timeout).await,
            Self::Memory(records) => {
                let call = serde_json::from_slice(&body).map_err(Problem::local)?;
                Ok(lock(records).serve(path, &call))
            }
        }
    }
}

impl HttpTransport {
    fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        api_key: &str,
        tls: Option<ClientConfig>,
    ) -> Result<Self, BoxError> {
        let endpoints: Vec<_> = endpoints
            .into_iter()
            .map(|url| url.as_ref().trim_end_matches('/').to_owned())
            .collect();
        let is_http = |url: Uri| matches!(url.scheme_str(), Some("http" | "https"));
        if endpoints.is_empty() || !endpoints.iter().all(|url| url.parse().is_ok_and(is_http)) {
            return Err("endpoints must be one or more http:// or https:// URLs".into());
        }
        let mut authorization = HeaderValue::try_from(format!("Bearer {api_key}"))
            .map_err(|_| "the API key must be printable ASCII")?;
        authorization.set_sensitive(true);
        let tls = tls.map_or_else(|| default_tls(&endpoints), Ok)?;
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let http = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .build(HttpsConnector::from((tcp, tls)));
        Ok(Self { http, endpoints, current: AtomicUsize::new(0), authorization })
    }

    async fn send(&self, path: &str, body: Bytes, timeout: Duration) -> Result<Reply, Problem> {
        let index = self.current.load(Ordering::Relaxed);
        let url = format!("{}/v1/claims{path}", self.endpoints[index]);
        let reply = tokio::time::timeout(timeout, self.exchange(&url, body)).await;
        let reply = reply.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if !reply.as_ref().is_ok_and(is_healthy) {
            let next = (index + 1) % self.endpoints.len();
            // A concurrent call may have moved on already.
            let _ =
                self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
        }
        reply.map_err(|error| {
            let causes = std::iter::successors(error.source(), |cause| (*cause).source());
            Problem::local(
                causes.fold(format!("{url}: {error}"), |text, it| format!("{text}: {it}")),
            )
        })
    }

    async fn exchange(&self, url: &str, body: Bytes) -> Result<Reply, BoxError> {
        let request = Request::post(url)
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))?;
        let (head, body) = self.http.request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_MAX).collect().await?.to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let expected: &[&str] =
            if head.status.is_success() { &["state", "results"] } else { &["retryable"] };
        if expected.iter().all(|member| body[member].is_null()) {
            return Err(format!("HTTP {} is not a response of the claims API", head.status).into());
        }
        let retry_after =
            head.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
        Ok(Reply { status: head.status.as_u16(), body, retry_after })
    }
}

fn is_healthy(reply: &Reply) -> bool {
    let mut results = reply.body["results"].as_array().into_iter().flatten();
    reply.status < 500 && results.all(|result| result["status"].as_u64() < Some(500))
}

/// Trusts the system's certificates. Plaintext endpoints work on a host that has none.
fn default_tls(endpoints: &[String]) -> Result<ClientConfig, BoxError> {
    let provider = rustls::crypto::ring::default_provider().into();
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = if endpoints.iter().all(|url| url.starts_with("http:")) {
        builder.with_root_certificates(RootCertStore::empty())
    } else {
        builder.with_native_roots()?
    };
    Ok(builder.with_no_client_auth())
}
