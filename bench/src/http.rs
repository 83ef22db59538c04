//! A keep-alive HTTP/1.1 connection.

use anyhow::{Context, Error, Result, anyhow};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::request::Builder;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

pub struct Connection {
    host: HeaderValue,
    sender: SendRequest<Full<Bytes>>,
}

impl Connection {
    pub async fn open(endpoint: &str) -> Result<Self> {
        let stream = TcpStream::connect(endpoint)
            .await
            .with_context(|| format!("cannot connect to {endpoint}"))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self { host: endpoint.parse()?, sender })
    }

    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    pub async fn send(&mut self, request: Builder, body: Bytes) -> Result<Response<Bytes>> {
        let request = request.header(HOST, self.host.clone()).body(Full::new(body))?;
        self.exchange(request).await
    }

    /// Sends a request that already has all its headers.
    pub async fn exchange(&mut self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>> {
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }
}

/// A JSON `POST` with the API key from policy.toml.
pub fn post(path: &'static str) -> Builder {
    Request::post(Uri::from_static(path))
        .header(AUTHORIZATION, const { HeaderValue::from_static("Bearer peerbench") })
        .header(CONTENT_TYPE, const { HeaderValue::from_static("application/json") })
}

pub fn unexpected(response: &Response<Bytes>) -> Error {
    anyhow!("unexpected {}: {:.300}", response.status(), String::from_utf8_lossy(response.body()))
}
