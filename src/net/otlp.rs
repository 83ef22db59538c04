//! Sends spans to an OpenTelemetry collector as OTLP over HTTP.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::uri::Scheme;
use http::{Request, Response, Uri};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use tokio::runtime::{Builder, Runtime};

use super::outbound::Outbound;
use super::tls::{ClientTls, Identity};

const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Where to post spans.
pub(crate) struct Collector {
    pub(crate) url: Uri,
    pub(crate) timeout: Duration,
    pub(crate) ca_file: Option<PathBuf>,
    /// The files of a client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

impl Collector {
    pub(crate) fn exporter(&self) -> Result<SpanExporter, HttpError> {
        let identity =
            self.identity.as_ref().map(|(cert_file, key_file)| Identity { cert_file, key_file });
        let is_secure = self.url.scheme() == Some(&Scheme::HTTPS);
        let tls = is_secure.then(|| ClientTls::new(self.ca_file.as_deref(), identity));
        let client = CollectorClient {
            client: Outbound::new(tls.transpose()?.as_ref()),
            timeout: self.timeout,
            runtime: Builder::new_current_thread().enable_all().build()?,
            failing: AtomicBool::new(false),
        };
        let builder = SpanExporter::builder().with_http().with_http_client(client);
        Ok(builder.with_endpoint(self.url.to_string()).with_timeout(self.timeout).build()?)
    }
}

#[derive(Debug)]
struct CollectorClient {
    timeout: Duration,
    client: Outbound,
    /// The SDK exports from a thread of its own, which may block but has no reactor.
    runtime: Runtime,
    /// Limits the log to one warning per outage.
    failing: AtomicBool,
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result =
            self.runtime.block_on(self.client.send(request, self.timeout, RESPONSE_BYTES_MAX));
        let error = match &result {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("status {}", response.status())),
            Err(error) => Some(error.clone()),
        };
        if !self.failing.swap(error.is_some(), Ordering::Relaxed) && error.is_some() {
            tracing::warn!(error, "cannot export traces; the endpoint must accept OTLP over HTTP");
        }
        Ok(result?)
    }
}
