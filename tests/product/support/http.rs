//! A minimal HTTP client that sends each request verbatim on a new connection.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ::http::{HeaderMap, Method, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// A fully buffered response.
#[derive(Clone, Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl HttpResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {:?}: {self:?}", self.text()))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The problem's code; empty for anything that is not a problem.
    pub(crate) fn code(&self) -> String {
        if self.header("content-type") != Some("application/problem+json") {
            return String::new();
        }
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }

    pub(crate) fn is_replay(&self) -> bool {
        self.header("idempotent-replayed") == Some("true")
    }
}

/// Sends a request and reads the whole response.
pub(crate) async fn send(
    address: SocketAddr,
    method: Method,
    target: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> Result<HttpResponse, String> {
    let stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
    stream.set_nodelay(true).unwrap();
    send_over(stream, address, method, target, headers, body).await
}

/// Like `send`, over an existing connection.
pub(crate) async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    address: SocketAddr,
    method: Method,
    target: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> Result<HttpResponse, String> {
    let (mut sender, connection) =
        handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let connection = tokio::spawn(connection);
    let mut request = Request::builder().method(method).uri(target);
    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
        request = request.header("host", address.to_string());
    }
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Full::new(body.into())).unwrap();
    let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
    let (head, body) = response.into_parts();
    let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
    connection.abort();
    Ok(HttpResponse { status: head.status, headers: head.headers, body })
}

/// A request for the stub upstream, authenticated with the API key of `tenant`.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) tenant: String,
    pub(crate) key: String,
    pub(crate) path: String,
    pub(crate) body: String,
}

impl Order {
    pub(crate) fn new(key: &str) -> Self {
        let (tenant, path) = ("a".to_owned(), "/orders".to_owned());
        Self { tenant, key: key.to_owned(), path, body: r#"{"item":"book"}"#.to_owned() }
    }

    pub(crate) fn tenant(mut self, tenant: &str) -> Self {
        tenant.clone_into(&mut self.tenant);
        self
    }

    pub(crate) fn path(mut self, path: &str) -> Self {
        path.clone_into(&mut self.path);
        self
    }

    pub(crate) fn body(mut self, body: &str) -> Self {
        body.clone_into(&mut self.body);
        self
    }

    /// Sends the order once. Returns an error if the connection fails.
    pub(crate) async fn try_post(&self, gateway: SocketAddr) -> Result<HttpResponse, String> {
        let authorization = format!("Bearer {}", super::policy::api_key(&self.tenant));
        let headers = [
            ("authorization", authorization.as_str()),
            ("content-type", "application/json"),
            ("idempotency-key", self.key.as_str()),
        ];
        send(gateway, Method::POST, &self.path, &headers, self.body.clone()).await
    }

    /// Sends the order, and retries for a few seconds on 503, which means that nothing executed. On
    /// a busy machine, an election can happen at any time.
    pub(crate) async fn post(&self, gateway: SocketAddr) -> HttpResponse {
        let (begin, mut is_retry) = (Instant::now(), false);
        loop {
            let response = self.try_post(gateway).await.unwrap();
            // A claim that timed out may still be granted, until its gateway releases it.
            let is_own_claim = is_retry && response.code() == "key-in-progress";
            let timeout = Duration::from_secs(if is_own_claim { 15 } else { 5 });
            if !(response.status == 503 || is_own_claim) || begin.elapsed() > timeout {
                return response;
            }
            let may_have_run = is_own_claim
                || response.code() == "config-mismatch"
                || response.text().contains("may still be finished");
            assert!(may_have_run || response.json()["executed"] == "no", "{response:?}");
            is_retry = true;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Like `post`, but retries 503 until the cluster must be stuck.
    pub(crate) async fn deliver(&self, gateway: SocketAddr) -> HttpResponse {
        let stuck = Instant::now() + Duration::from_secs(120);
        loop {
            let response = self.try_post(gateway).await.unwrap();
            if response.status != 503 {
                return response;
            }
            assert!(Instant::now() < stuck, "still unavailable: {}", response.text());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sends the order and disconnects after `timeout`.
    pub(crate) async fn post_and_leave(&self, gateway: SocketAddr, timeout: Duration) {
        let response = tokio::time::timeout(timeout, self.post(gateway)).await;
        assert!(response.is_err(), "answered before the client left: {response:?}");
    }
}

/// Calls the claims API as tenant `tenant`.
pub(crate) async fn claims(
    api: SocketAddr,
    tenant: &str,
    path: &str,
    body: &Value,
) -> Result<HttpResponse, String> {
    let authorization = format!("Bearer {}", super::policy::api_key(tenant));
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    send(api, Method::POST, path, &headers, body.to_string()).await
}

/// Sends raw bytes, which must request `Connection: close`. Returns the final response, skipping
/// interim ones.
pub(crate) async fn raw(address: SocketAddr, bytes: &[u8]) -> HttpResponse {
    let (mut reader, mut writer) = TcpStream::connect(address).await.unwrap().into_split();
    let bytes = bytes.to_vec();
    let sent = tokio::spawn(async move {
        // A server that has refused a request need not read its body.
        drop(writer.write_all(&bytes).await);
        writer
    });
    let mut received = Vec::new();
    let end = reader.read_to_end(&mut received).await;
    assert!(end.is_ok() || !received.is_empty(), "the connection broke: {end:?}");
    sent.abort();
    parse(&received)
}

/// Parses the last response received on a connection.
pub(crate) fn parse(received: &[u8]) -> HttpResponse {
    let split = |bytes: &[u8], at: &[u8]| bytes.windows(at.len()).position(|part| part == at);
    let mut rest = received;
    loop {
        let end = split(rest, b"\r\n\r\n").unwrap_or_else(|| {
            panic!("no answer: {:?}", String::from_utf8_lossy(received));
        });
        let head = std::str::from_utf8(&rest[..end]).unwrap();
        rest = &rest[end + 4..];
        let mut lines = head.split("\r\n");
        let status: StatusCode = lines.next().unwrap()[9..12].parse().unwrap();
        if status.is_informational() {
            continue;
        }
        let mut headers = HeaderMap::new();
        for line in lines {
            let (name, value) = line.split_once(':').unwrap();
            let name: ::http::HeaderName = name.parse().unwrap();
            headers.append(name, value.trim().parse().unwrap());
        }
        let chunked = headers.get("transfer-encoding").is_some_and(|value| value == "chunked");
        let body = if chunked { dechunked(rest) } else { rest.to_vec() };
        return HttpResponse { status, headers, body: body.into() };
    }
}

fn dechunked(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let line = rest.windows(2).position(|part| part == b"\r\n").expect("a chunk's size");
        let size = std::str::from_utf8(&rest[..line]).unwrap();
        let size = usize::from_str_radix(size, 16).unwrap();
        if size == 0 {
            return body;
        }
        rest = &rest[line + 2..];
        body.extend_from_slice(&rest[..size]);
        rest = &rest[size + 2..];
    }
}
