//! A gateway on a real listener, and a raw HTTP client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use protocol::policy::ResponseSource;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::stub::{Stub, TIMEOUT};
use super::{API_KEY, policy};
use crate::admission::BodyMemory;
use crate::admission::{EXECUTIONS_MIN, ExecutionSlots};
use crate::config::GatewaySettings;
use crate::config::process::upstream::UpstreamSettings;
use crate::gateway::Gateway;
use crate::gateway::Upstreams;
use crate::net::listener;
use crate::net::shutdown::{self, Stopper};
use crate::net::tls::ClientTls;
use crate::schemes::ClusterPolicy;
use crate::store::tests::MemoryBackend;

/// A gateway on a dedicated port, stopped on drop.
pub(super) struct Served {
    pub(super) address: SocketAddr,
    pub(super) backend: MemoryBackend,
    pub(super) gateway: Gateway,
    _stopper: Stopper,
}

/// A received response.
pub(super) struct Got {
    pub(super) head: String,
    pub(super) body: Vec<u8>,
}

/// A client's connection.
pub(super) struct Client(TcpStream);

impl Served {
    /// Starts a gateway in front of `stub` with the given operations.
    pub(super) async fn new(stub: &Stub, operations: &str) -> Self {
        Self::before(stub.address, operations).await
    }

    pub(super) async fn before(upstream: SocketAddr, operations: &str) -> Self {
        Self::requesting(MemoryBackend::running(), upstream, operations).await
    }

    pub(super) async fn under(policy: ClusterPolicy, stub: &Stub) -> Self {
        Self::start(MemoryBackend::running(), stub.address, None, policy, memory()).await
    }

    /// Starts a gateway on a shared backend.
    pub(super) async fn requesting(
        backend: MemoryBackend,
        upstream: SocketAddr,
        operations: &str,
    ) -> Self {
        Self::start(backend, upstream, None, policy(operations), memory()).await
    }

    /// Starts a gateway in front of a TLS upstream.
    pub(super) async fn before_tls(upstream: SocketAddr, tls: ClientTls) -> Self {
        Self::start(MemoryBackend::running(), upstream, Some(tls), policy(""), memory()).await
    }

    /// Starts a gateway with the given body memory budget.
    pub(super) async fn within(memory: BodyMemory, stub: &Stub, operations: &str) -> Self {
        Self::start(MemoryBackend::running(), stub.address, None, policy(operations), memory).await
    }

    async fn start(
        backend: MemoryBackend,
        upstream: SocketAddr,
        tls: Option<ClientTls>,
        policy: ClusterPolicy,
        memory: BodyMemory,
    ) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let policy = Arc::new(policy);
        let tenants = policy.authenticator();
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("{scheme}://{upstream}").parse().unwrap();
        let settings = GatewaySettings {
            listen: address.into(),
            upstreams: Default::default(),
            fallback_upstream: UpstreamSettings::single(&url, tls.as_ref()),
            upstream_timeouts: Default::default(),
            client_timeouts: Default::default(),
            region: "here".into(),
            answers_from: ResponseSource::Application,
            max_request_body: ByteSize::kib(64),
            max_keyed_body: ByteSize::kib(64),
            finish_within: Duration::ZERO,
            tls: None,
        };
        let store = backend.store();
        let upstreams = Upstreams::new(&settings, Semaphore::MAX_PERMITS, 0, store.boot_clock());
        let slots = Arc::new(ExecutionSlots::new(EXECUTIONS_MIN));
        let gateway =
            Gateway::new(store, policy, tenants, settings, memory, slots, upstreams.into());
        let (stopper, stop) = shutdown::channel();
        let router = gateway.router();
        tokio::spawn(listener::serve(listener, router, stop, Duration::ZERO));
        Self { address, backend, gateway, _stopper: stopper }
    }

    pub(super) async fn client(&self) -> Client {
        Client(TcpStream::connect(self.address).await.unwrap())
    }

    /// Sends one request on a new connection. `head` is the request line and headers, without
    /// `Host` or the final CRLF.
    pub(super) async fn send_request(&self, head: &str, body: &str) -> Got {
        let mut client = self.client().await;
        client.send(&request(head, body)).await;
        client.response_to(head).await
    }

    /// Sends a request with the tenant's credential and `key`.
    pub(super) async fn keyed(&self, line: &str, key: &str, body: &str) -> Got {
        self.send_request(&keyed(line, key), body).await
    }
}

fn memory() -> BodyMemory {
    BodyMemory::new(BodyMemory::DEFAULT)
}

/// A head with the tenant's credential and this key.
pub(super) fn keyed(line: &str, key: &str) -> String {
    format!("{line} HTTP/1.1\r\nauthorization: Bearer {API_KEY}\r\nidempotency-key: {key}")
}

/// A request's bytes.
pub(super) fn request(head: &str, body: &str) -> Vec<u8> {
    let length = match body.len() {
        0 => String::new(),
        length => format!("content-length: {length}\r\n"),
    };
    format!("{head}\r\nhost: shop\r\n{length}\r\n{body}").into_bytes()
}

impl Client {
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Reads the response to a request with this request line.
    pub(super) async fn response_to(&mut self, line: &str) -> Got {
        timeout(TIMEOUT, self.read_response(line.starts_with("HEAD"))).await.expect("an answer")
    }

    /// Reads up to and including `end`.
    pub(super) async fn read_until(&mut self, end: &str) -> String {
        let mut bytes = Vec::new();
        let found = async {
            while !bytes.ends_with(end.as_bytes()) {
                bytes.push(self.0.read_u8().await.expect("more bytes"));
            }
        };
        timeout(TIMEOUT, found).await.expect("the bytes in time");
        String::from_utf8(bytes).unwrap()
    }

    /// Half-closes the connection and reads until EOF.
    pub(super) async fn until_closed(&mut self) -> String {
        self.0.shutdown().await.unwrap();
        let mut bytes = Vec::new();
        timeout(TIMEOUT, self.0.read_to_end(&mut bytes)).await.expect("closed").unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Resets the connection.
    pub(super) fn leave(self) {
        self.0.set_zero_linger().unwrap();
    }

    async fn read_response(&mut self, bodiless: bool) -> Got {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(self.0.read_u8().await.expect("a whole head")));
        }
        let mut got = Got { head, body: Vec::new() };
        let empty = bodiless || matches!(got.status(), 100..=199 | 204 | 304);
        if empty {
            return got;
        }
        if got.one("transfer-encoding") == Some("chunked") {
            loop {
                let line = self.read_until("\r\n").await;
                let size = usize::from_str_radix(line.trim(), 16).unwrap();
                let mut chunk = vec![0; size + 2];
                self.0.read_exact(&mut chunk).await.unwrap();
                got.body.extend_from_slice(&chunk[..size]);
                if size == 0 {
                    return got;
                }
            }
        }
        let length = got.one("content-length").expect("a length").parse().unwrap();
        got.body.resize(length, 0);
        self.0.read_exact(&mut got.body).await.unwrap();
        got
    }
}

impl Got {
    pub(super) fn status(&self) -> u16 {
        self.head.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// The value of a header that must not be repeated.
    pub(super) fn one(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().skip(1).filter_map(|line| line.split_once(':'));
        let mut lines = lines.filter(|(n, _)| n.eq_ignore_ascii_case(name));
        let value = lines.next().map(|(_, value)| value.trim());
        assert!(lines.next().is_none(), "{name} comes once");
        value
    }

    /// The status and code of a problem response.
    pub(super) fn problem(&self) -> (u16, String) {
        let kind = self.one("content-type");
        assert_eq!(kind, Some("application/problem+json"), "{}", self.head);
        let problem: serde_json::Value = serde_json::from_slice(&self.body).unwrap();
        assert_eq!(problem["status"], self.status());
        (self.status(), problem["code"].as_str().unwrap().to_owned())
    }

    pub(super) fn is_replay(&self) -> bool {
        self.one("idempotent-replayed") == Some("true")
    }
}
