//! Small POST requests through a reverse proxy, with or without an idempotency key.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use hyper::body::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{Response, StatusCode};
use serde::Deserialize;

use crate::http::{Connection, post, unexpected};
use crate::keys::NewKeys;
use crate::load::Client;

const BODY: &[u8] = br#"{"item":"bench","amount":1}"#;

/// The acceptable responses to a request with an unused key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Executed,
    /// The gateway says that the request was not executed, and when to retry it.
    Refused,
}

#[derive(Deserialize)]
struct Problem<'a> {
    retryable: bool,
    executed: &'a str,
}

pub struct ProxyClient {
    connection: Connection,
    keys: Option<NewKeys>,
}

impl ProxyClient {
    pub async fn passthrough(endpoint: &str) -> Result<Self> {
        Ok(Self { connection: Connection::open(endpoint).await?, keys: None })
    }

    /// Fails unless the proxy replays a retry, so that pass-through is not measured by mistake.
    pub async fn protected(endpoint: &str) -> Result<Self> {
        let mut client = Self::passthrough(endpoint).await?;
        let mut keys = NewKeys::new();
        let key = Some(keys.next().id);
        client.send(key.clone()).await?;
        let replayed = client.send(key).await?.headers().contains_key("idempotent-replayed");
        ensure!(replayed, "{endpoint} did not replay a retry; use a gateway for this workload");
        Ok(Self { keys: Some(keys), ..client })
    }

    /// Opens a connection and uses it once, so that the proxy keeps it alive.
    pub async fn warmed_up(endpoint: &str) -> Result<Self> {
        let mut client = Self::passthrough(endpoint).await?;
        client.send(None).await?;
        Ok(client)
    }

    pub fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    /// Sends a request that has not been executed, to a gateway that may be overloaded.
    pub async fn attempt(&mut self, key: &str) -> Result<Answer> {
        let request = post("/bench").header("idempotency-key", key);
        let response = self.connection.send(request, Bytes::from_static(BODY)).await?;
        let headers = response.headers();
        if response.status() == StatusCode::CREATED {
            ensure!(!headers.contains_key("idempotent-replayed"), "an unused key was replayed");
            return Ok(Answer::Executed);
        }
        let problem = serde_json::from_slice(response.body());
        let is_refusal = matches!(problem, Ok(Problem { retryable: true, executed: "no" }));
        ensure!(is_refusal && headers.contains_key(RETRY_AFTER), unexpected(&response));
        Ok(Answer::Refused)
    }

    async fn send(&mut self, key: Option<String>) -> Result<Response<Bytes>> {
        let mut request = post("/bench");
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let response = self.connection.send(request, Bytes::from_static(BODY)).await?;
        ensure!(response.status() == StatusCode::CREATED, unexpected(&response));
        Ok(response)
    }
}

#[async_trait]
impl Client for ProxyClient {
    async fn execute(&mut self) -> Result<()> {
        let key = self.keys.as_mut().map(|keys| keys.next().id);
        self.send(key).await.map(drop)
    }
}
