//! Requests and responses, as they travel over HTTP and inside the JSON of the claims API.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::http::AbortOnDrop;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A `POST` request.
#[derive(Clone)]
pub(super) struct Request {
    pub(super) target: String,
    pub(super) content_type: &'static str,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Response {
    pub(super) status: u16,
    /// The headers and the trailers.
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Request {
    /// The request object of the claims API.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "method": "POST",
            "target": self.target,
            "content_type": self.content_type,
            "headers": self.headers,
            "body_base64": BASE64_STANDARD.encode(&self.body),
        })
    }

    /// Sends the request on a new connection. Returns `None` without a complete response.
    pub(super) async fn send(self, to: SocketAddr) -> Option<Response> {
        tokio::time::timeout(TIMEOUT, self.exchange(to)).await.ok()?.ok()
    }

    async fn exchange(self, to: SocketAddr) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        let (stream, body) = (TokioIo::new(stream), Full::new(Bytes::from(self.body)));
        let grpc = self.content_type == "application/grpc";
        let mut head = http::Request::post(&self.target).header("content-type", self.content_type);
        for (name, value) in self.headers {
            head = match name {
                "host" if grpc => head.uri(format!("http://{value}{}", self.target)),
                _ => head.header(name, value),
            };
        }
        let (_connection, response) = if grpc {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            let task = AbortOnDrop(tokio::spawn(async move { drop(connection.await) }));
            (task, sender.send_request(head.header("te", "trailers").body(body)?).await?)
        } else {
            let (mut sender, connection) = http1::handshake(stream).await?;
            let task = AbortOnDrop(tokio::spawn(async move { drop(connection.await) }));
            (task, sender.send_request(head.body(body)?).await?)
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await?;
        let headers = (head.headers.iter().chain(body.trailers().into_iter().flatten()))
            .map(|(name, value)| (name.to_string(), value.to_str().unwrap_or("").to_owned()))
            .collect();
        Ok(Response { status: head.status.as_u16(), headers, body: body.to_bytes().into() })
    }
}

impl Response {
    pub(super) fn new(status: u16, content_type: &str, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), body: body.into() }.with("content-type", content_type)
    }

    pub(super) fn json(status: u16, document: &Value) -> Self {
        Self::new(status, "application/json", document.to_string())
    }

    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    /// The JSON in the body or in its first event, or null.
    pub(super) fn document(&self) -> Value {
        let text = String::from_utf8_lossy(&self.body);
        let event = text.lines().find_map(|line| line.strip_prefix("data:"));
        serde_json::from_str(event.unwrap_or(&text)).unwrap_or_default()
    }

    /// The body and the gRPC status message.
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned() + self.header("grpc-message").unwrap_or("")
    }

    /// The response object of the claims API.
    pub(super) fn to_json(&self) -> Value {
        let body = BASE64_STANDARD.encode(&self.body);
        json!({ "status": self.status, "headers": self.headers, "body_base64": body })
    }

    pub(super) fn from_json(object: &Value) -> Option<Self> {
        Some(Self {
            status: object["status"].as_u64()?.try_into().ok()?,
            headers: serde_json::from_value(object["headers"].clone()).unwrap_or_default(),
            body: BASE64_STANDARD.decode(object["body_base64"].as_str().unwrap_or("")).ok()?,
        })
    }
}

/// A gRPC frame whose message has a short string as field 1.
pub(super) fn grpc_frame(text: &str) -> Vec<u8> {
    assert!(text.len() < 128, "the length must fit one byte of a varint");
    let length = text.len() as u8;
    [&[0, 0, 0, 0, length + 2, 0x0a, length], text.as_bytes()].concat()
}
