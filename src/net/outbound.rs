//! A pooled HTTP client for calls that are safe to repeat. It follows no redirects.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};

use super::client::error_chain;
use super::tls::ClientTls;

/// Below the shortest common server keep-alive timeout, so that reuse rarely races with a close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

const IDLE_CONNECTIONS_MAX: usize = 32;

/// Clones share the pool. Callers bound their own concurrency.
#[derive(Clone, Debug)]
pub(crate) enum Outbound {
    Plain(Client<HttpConnector, Full<Bytes>>),
    Tls {
        client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
        /// Keeps the expiry of its certificates reported.
        _tls: ClientTls,
    },
}

impl Outbound {
    /// Without `tls`, requests to `https` URLs fail.
    pub(crate) fn new(tls: Option<&ClientTls>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(tls.is_none());
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        match tls {
            None => Self::Plain(builder.build(tcp)),
            Some(tls) => Self::Tls {
                client: builder.build(HttpsConnector::from((tcp, tls.config()))),
                _tls: tls.clone(),
            },
        }
    }

    /// Sends a request with an absolute URL and buffers at most `body_max` bytes of response.
    pub(crate) async fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        body_max: usize,
    ) -> Result<Response<Bytes>, String> {
        let response = match self {
            Self::Plain(client) => client.request(request.map(Full::new)),
            Self::Tls { client, .. } => client.request(request.map(Full::new)),
        };
        let exchange = async {
            let (head, body) = response.await.map_err(|error| error_chain(&error))?.into_parts();
            let body = Limited::new(body, body_max).collect().await;
            let body = body.map_err(|error| format!("cannot read the response body: {error}"))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        let result = tokio::time::timeout(timeout, exchange).await;
        result.unwrap_or_else(|_| Err(format!("no response within {timeout:?}")))
    }
}
