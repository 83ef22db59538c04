//! A minimal HTTP client: one keep-alive connection, one request at a time.

use std::error::Error;
use std::fmt::Display;
use std::net::SocketAddr;

use axum::body::Body;
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::net::http1_sender::Http1Sender;
use crate::net::tls::{ClientTls, Socket, server_name};

/// Maximum response body size.
const RESPONSE_BYTES_MAX: usize = 65 << 20;

/// An HTTP/1.1 client connection.
pub(crate) struct Client {
    host: String,
    sender: Http1Sender<Full<Bytes>>,
}

impl Client {
    /// Connects without TLS.
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self, String> {
        let host = address.to_string();
        let failed = |error: &dyn Display| format!("{address}: {error}");
        let stream = TcpStream::connect(address).await.map_err(|error| failed(&error))?;
        stream.set_nodelay(true).map_err(|error| failed(&error))?;
        Self::over(Socket::Clear(stream), host).await
    }

    /// Connects to the host of `uri`, using TLS if `tls` is set.
    pub(crate) async fn reach(uri: &Uri, tls: Option<&ClientTls>) -> Result<Self, String> {
        let host = uri.authority().map_or("", |authority| authority.as_str()).to_owned();
        let failed = |error: &dyn Display| format!("{host}: {error}");
        let name = uri.host().unwrap_or_default();
        // Strip the brackets from an IPv6 literal.
        let name = name.trim_start_matches('[').trim_end_matches(']');
        let port = uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        let stream = TcpStream::connect((name, port)).await.map_err(|error| failed(&error))?;
        stream.set_nodelay(true).map_err(|error| failed(&error))?;
        let socket = match tls {
            None => Socket::Clear(stream),
            Some(tls) => {
                let name = server_name(uri).ok_or_else(|| failed(&"invalid TLS server name"))?;
                let stream = TlsConnector::from(tls.config()).connect(name, stream).await;
                Socket::Tls(Box::new(stream.map_err(|error| failed(&error))?.into()))
            }
        };
        Self::over(socket, host).await
    }

    async fn over(socket: Socket<TcpStream>, host: String) -> Result<Self, String> {
        let mut client = http1::Builder::new();
        client.allow_obsolete_multiline_headers_in_responses(true);
        let shaken = client.handshake(TokioIo::new(socket)).await;
        let (requests, connection) = shaken.map_err(|error| format!("{host}: {error}"))?;
        // The task ends when the sender is dropped. Errors also surface through the sender.
        let sender = Http1Sender::spawn(requests, async move { drop(connection.await) });
        Ok(Self { host, sender })
    }

    /// Sends a POST and buffers the response.
    pub(crate) async fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), String> {
        let response = self.send(Method::POST, path, headers, body).await?;
        Ok((response.status(), response.into_body()))
    }

    /// Sends a request and buffers the response.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response<Bytes>, String> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.request(request.body(body).map_err(|error| error.to_string())?).await
    }

    /// Like [`Self::send`], for a whole request. It keeps its own `Host`, if it has one.
    pub(crate) async fn request(
        &mut self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, String> {
        let (head, body) = self.begin(request).await?.into_parts();
        let body = body.collect().await.map_err(|error| error.to_string())?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    /// Like [`Self::request`], but returns before the body has arrived.
    pub(crate) async fn begin(
        &mut self,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, String> {
        let host = HeaderValue::from_str(&self.host).map_err(|error| error.to_string())?;
        let mut request = request.map(Full::new);
        request.headers_mut().entry(HOST).or_insert(host);
        self.sender.ready().await.map_err(|error| error_chain(&error))?;
        let response =
            self.sender.send(request).await.map_err(|failure| error_chain(&failure.error))?;
        Ok(response.map(|body| Body::new(Limited::new(body, RESPONSE_BYTES_MAX))))
    }
}

/// Formats an error with its sources, because hyper's top-level message omits the cause.
pub(crate) fn error_chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
