//! oncegate: the claims API, JSON over HTTP/1.1.

use anyhow::{Result, bail};
use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hyper::body::Bytes;
use hyper::{Response, StatusCode};
use serde::{Deserialize, Serialize, Serializer};

use super::{Key, LEASE_MS, Session, Store, Token};
use crate::http::{Connection, post, unexpected};
use crate::keys::NewKeys;

/// Each client has its own connection, assigned to the nodes round-robin.
pub struct Oncegate {
    pub endpoints: Vec<String>,
}

#[async_trait]
impl Store for Oncegate {
    async fn prepare(&self) -> Result<()> {
        let mut keys = NewKeys::new();
        for node in 0..self.endpoints.len() {
            self.session(node).await?.claim(&keys.next()).await?;
        }
        Ok(())
    }

    async fn session(&self, client: usize) -> Result<Box<dyn Session>> {
        let connection = Connection::open(&self.endpoints[client % self.endpoints.len()]).await?;
        Ok(Box::new(OncegateSession { connection, grant_token: String::new() }))
    }
}

#[derive(Serialize)]
struct Claim<'a> {
    operation: &'a str,
    #[serde(serialize_with = "prefixed")]
    key: &'a Key,
    #[serde(serialize_with = "hex")]
    attempt: u128,
    #[serde(serialize_with = "milliseconds")]
    lease: u64,
    fingerprint: &'a str,
}

impl<'a> Claim<'a> {
    fn new(key: &'a Key) -> Self {
        let attempt = fastrand::u128(..);
        Self { operation: key.operation, key, attempt, lease: LEASE_MS, fingerprint: "peerbench" }
    }
}

/// All clients share one credential, so the tenant becomes a key prefix.
fn prefixed<S: Serializer>(key: &Key, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{}-{}", key.tenant, key.id))
}

fn hex<S: Serializer>(value: &u128, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{value:032x}"))
}

fn milliseconds<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{value}ms"))
}

#[derive(Deserialize)]
struct Grant<'a> {
    fence: u64,
    token: &'a str,
}

#[derive(Serialize)]
struct Batch<'a> {
    items: Vec<Claim<'a>>,
}

#[derive(Deserialize)]
struct BatchResponse {
    results: Vec<BatchResult>,
}

#[derive(Deserialize)]
struct BatchResult {
    status: u16,
}

#[derive(Serialize)]
struct Completion<'a> {
    operation: &'a str,
    #[serde(serialize_with = "prefixed")]
    key: &'a Key,
    fence: u64,
    token: &'a str,
    response: StoredResponse<'a>,
}

#[derive(Serialize)]
struct StoredResponse<'a> {
    status: u16,
    headers: [[&'a str; 2]; 1],
    body_base64: String,
}

#[derive(Deserialize)]
struct Replay<'a> {
    #[serde(borrow)]
    response: ReplayBody<'a>,
}

#[derive(Deserialize)]
struct ReplayBody<'a> {
    body_base64: &'a str,
}

struct OncegateSession {
    connection: Connection,
    /// The token of the latest grant.
    grant_token: String,
}

async fn call(
    connection: &mut Connection,
    path: &'static str,
    body: impl Serialize,
) -> Result<Response<Bytes>> {
    let mut json = Vec::with_capacity(1000);
    serde_json::to_writer(&mut json, &body)?;
    connection.send(post(path), json.into()).await
}

fn count_grants(body: &[u8]) -> Result<usize> {
    let BatchResponse { results } = serde_json::from_slice(body)?;
    results.iter().try_fold(0, |granted, result| match result.status {
        201 => Ok(granted + 1),
        200 | 409 => Ok(granted),
        status => bail!("a batch item failed with status {status}"),
    })
}

#[async_trait]
impl Session for OncegateSession {
    async fn claim(&mut self, key: &Key) -> Result<Option<Token>> {
        let response = call(&mut self.connection, "/v1/claims", Claim::new(key)).await?;
        match response.status() {
            StatusCode::CREATED => {
                let Grant { fence, token } = serde_json::from_slice(response.body())?;
                token.clone_into(&mut self.grant_token);
                Ok(Some(fence))
            }
            StatusCode::OK | StatusCode::CONFLICT => Ok(None),
            _ => Err(unexpected(&response)),
        }
    }

    async fn claim_batch(&mut self, keys: &[Key]) -> Result<usize> {
        let batch = Batch { items: keys.iter().map(Claim::new).collect() };
        let response = call(&mut self.connection, "/v1/claims/batch", batch).await?;
        match response.status() {
            StatusCode::OK => count_grants(response.body()),
            _ => Err(unexpected(&response)),
        }
    }

    async fn complete(&mut self, key: &Key, fence: Token, response: &[u8]) -> Result<bool> {
        let response = StoredResponse {
            status: 201,
            headers: [["content-type", "application/json"]],
            body_base64: BASE64.encode(response),
        };
        let body =
            Completion { operation: key.operation, key, fence, token: &self.grant_token, response };
        let response = call(&mut self.connection, "/v1/claims/complete", body).await?;
        match response.status() {
            StatusCode::OK => Ok(true),
            StatusCode::CONFLICT => Ok(false),
            _ => Err(unexpected(&response)),
        }
    }

    /// Claims a completed key with the same fingerprint, as a retry does.
    async fn replay(&mut self, key: &Key) -> Result<Option<Vec<u8>>> {
        let response = call(&mut self.connection, "/v1/claims", Claim::new(key)).await?;
        match response.status() {
            StatusCode::OK => {
                let replay: Replay = serde_json::from_slice(response.body())?;
                Ok(Some(BASE64.decode(replay.response.body_base64)?))
            }
            StatusCode::CONFLICT => Ok(None),
            _ => Err(unexpected(&response)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_batch_item_is_checked() {
        assert_eq!(count_grants(br#"{"results":[{"status":201},{"status":409}]}"#).unwrap(), 1);
        assert!(count_grants(br#"{"results":[{"status":201},{"status":503}]}"#).is_err());
    }
}
