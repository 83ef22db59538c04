//! A pooled HTTP client for calls that are safe to repeat. It follows no redirects.

mod names;
mod proxy;

use std::time::Duration;

use bytes::Bytes;
use http::header::PROXY_AUTHORIZATION;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::client::legacy::{self, Client};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioTimer};

use self::proxy::{Connector, ReuseUntil};
use super::client::error_chain;
use super::connection_auth::signs_in_connection;
use super::tls::ClientTls;

/// Below the shortest common server keep-alive timeout, so that reuse rarely races with a close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

const IDLE_CONNECTIONS_MAX: usize = 32;

/// Clones share the pool. Callers bound their own concurrency.
#[derive(Clone, Debug)]
pub(crate) struct Outbound {
    pool: Pool,
    /// Gives each request a connection of its own.
    unpooled: Pool,
    connector: Connector,
}

#[derive(Clone, Debug)]
enum Pool {
    Plain(Client<Connector, Full<Bytes>>),
    Tls {
        client: Client<HttpsConnector<Connector>, Full<Bytes>>,
        /// Keeps the expiry of its certificates reported.
        _tls: ClientTls,
    },
}

impl Outbound {
    /// Connects directly. Without `tls`, requests to `https` URLs fail.
    pub(crate) fn new(tls: Option<&ClientTls>) -> Self {
        Self::with_proxies(tls, None)
    }

    /// Like [`Self::new`], for a service outside the operator's network: uses the proxy variables.
    pub(crate) fn external(tls: Option<&ClientTls>) -> Self {
        Self::with_proxies(tls, Some(Matcher::from_env()))
    }

    fn with_proxies(tls: Option<&ClientTls>, proxies: Option<Matcher>) -> Self {
        let connector = Connector::new(tls.is_some(), proxies);
        let pool = Pool::new(&connector, tls, IDLE_CONNECTIONS_MAX);
        let unpooled = Pool::new(&connector, tls, 0);
        Self { pool, unpooled, connector }
    }

    /// Sends a request with an absolute URL and buffers at most `body_max` bytes of response.
    pub(crate) async fn send(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
        body_max: usize,
    ) -> Result<Response<Bytes>, String> {
        if let Some(credentials) = self.connector.authorization(request.uri()) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials);
        }
        let exchange = async {
            let response = self.request(request).await.map_err(|error| error_chain(&error))?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, body_max).collect().await;
            let body = body.map_err(|error| format!("cannot read the response body: {error}"))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        let result = tokio::time::timeout(timeout, exchange).await;
        result.unwrap_or_else(|_| Err(format!("no response within {timeout:?}")))
    }

    async fn request(&self, request: Request<Bytes>) -> Result<Response<Incoming>, legacy::Error> {
        // The next request could be another caller's, and would be served as this one.
        if signs_in_connection(request.headers()) {
            return self.unpooled.request(request).await;
        }

        let copy = (request.method() == Method::GET).then(|| request.clone());
        match (self.pool.request(request).await, copy) {
            // Some servers close each connection after its response, without notice.
            (Err(error), Some(copy)) if !error.is_connect() => self.unpooled.request(copy).await,
            (result, _) => result,
        }
    }
}

impl Pool {
    fn new(connector: &Connector, tls: Option<&ClientTls>, idle_max: usize) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(idle_max);
        match tls {
            None => Self::Plain(builder.build(connector.clone())),
            Some(tls) => Self::Tls {
                client: builder.build(HttpsConnector::from((connector.clone(), tls.config()))),
                _tls: tls.clone(),
            },
        }
    }

    async fn request(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Response<Incoming>, legacy::Error> {
        let connection = capture_connection(&mut request);
        let response = match self {
            Self::Plain(client) => client.request(request.map(Full::new)).await?,
            Self::Tls { client, .. } => client.request(request.map(Full::new)).await?,
        };
        // The host's name may have moved, and only a new connection looks it up.
        if response.extensions().get::<ReuseUntil>().is_some_and(ReuseUntil::has_passed)
            && let Some(connection) = connection.connection_metadata().as_ref()
        {
            connection.poison();
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn busy_connection_to_a_name_is_replaced() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://localhost:{}/", listener.local_addr().unwrap().port());
        // Each response names its connection. The first one takes longer than any is reused.
        tokio::spawn(async move {
            for number in 0_u8..2 {
                let socket = TokioIo::new(listener.accept().await.unwrap().0);
                let respond = service_fn(move |_| async move {
                    if number == 0 {
                        tokio::time::pause();
                        tokio::time::advance(Duration::from_secs(45)).await;
                        tokio::time::resume();
                    }
                    Ok::<_, std::io::Error>(Response::new(Full::new(Bytes::from(vec![number]))))
                });
                tokio::spawn(http1::Builder::new().serve_connection(socket, respond));
            }
        });

        let outbound = Outbound::new(None);
        for number in 0_u8..2 {
            let request = Request::get(&url).body(Bytes::new()).unwrap();
            let response = outbound.send(request, Duration::from_secs(60), 1).await.unwrap();
            assert_eq!(response.body()[..], [number]);
        }
    }
}
