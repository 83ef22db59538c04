//! Calls an identity provider or an auth endpoint.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use tokio::sync::OnceCell;

use crate::config::Endpoint;
use crate::config::jwks::FILE_BYTES_MAX;
use crate::net::header_case::HeaderCase;
use crate::net::outbound::Outbound;
use crate::net::tls::ClientTls;

#[derive(Debug)]
pub(super) struct EndpointClient {
    endpoint: Endpoint,
    connect: fn(Option<&ClientTls>) -> Outbound,
    /// Created on first use, so that a missing CA file can still be supplied.
    client: OnceCell<Outbound>,
}

impl EndpointClient {
    /// For an identity provider, which may be behind a proxy.
    pub(super) fn new(endpoint: &Endpoint) -> Self {
        Self { endpoint: endpoint.clone(), connect: Outbound::external, client: OnceCell::new() }
    }

    /// For an endpoint that gets the credentials of callers, which no proxy should see.
    pub(super) fn direct(endpoint: &Endpoint) -> Self {
        Self { connect: Outbound::new, ..Self::new(endpoint) }
    }

    pub(super) async fn get(
        &self,
        headers: HeaderMap,
        case: HeaderCase,
        timeout: Duration,
    ) -> Result<Response<Bytes>, String> {
        let mut request = Request::new(Bytes::new());
        *request.headers_mut() = headers;
        case.apply(&mut request);
        self.send(request, timeout).await
    }

    /// Fetches a document. Any status but success is an error.
    pub(super) async fn document(&self, timeout: Duration) -> Result<Bytes, String> {
        let response = self.send(Request::new(Bytes::new()), timeout).await?;
        if !response.status().is_success() {
            return Err(format!("the response has status {}", response.status()));
        }
        Ok(response.into_body())
    }

    pub(super) async fn post_form(
        &self,
        form: String,
        timeout: Duration,
    ) -> Result<Response<Bytes>, String> {
        let media_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        let mut request = Request::new(Bytes::from(form));
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(CONTENT_TYPE, media_type);
        self.send(request, timeout).await
    }

    async fn send(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, String> {
        let Endpoint { url, ca_file } = &self.endpoint;
        let client = self.client.get_or_try_init(|| async {
            let secure = url.scheme_str() == Some("https");
            let tls = secure.then(|| ClientTls::new(ca_file.as_deref(), None)).transpose();
            tls.map(|tls| (self.connect)(tls.as_ref())).map_err(|error| error.to_string())
        });
        // Web application firewalls often reject requests without one.
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("oncegate"));
        *request.uri_mut() = url.clone();
        client.await?.send(request, timeout, FILE_BYTES_MAX as usize).await
    }
}
