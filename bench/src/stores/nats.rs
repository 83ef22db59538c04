//! NATS JetStream: a bucket with three replicas; a claim's token is the write's revision.

use std::error::Error;

use anyhow::{Chain, Result};
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::kv::{self, CreateErrorKind, UpdateErrorKind};
use async_nats::jetstream::{self, Context};
use async_trait::async_trait;

use super::{Key, Session, Store, Token, value};

const BUCKET: &str = "claims";

/// One multiplexed connection per node, assigned to clients round-robin.
pub struct Nats {
    nodes: Vec<Context>,
}

impl Nats {
    pub async fn connect(endpoints: &[String]) -> Result<Self> {
        let mut nodes = Vec::new();
        for endpoint in endpoints {
            let client = async_nats::ConnectOptions::new()
                .ignore_discovered_servers()
                .connect(endpoint)
                .await?;
            nodes.push(jetstream::new(client));
        }
        Ok(Self { nodes })
    }
}

#[async_trait]
impl Store for Nats {
    async fn prepare(&self) -> Result<()> {
        let config = kv::Config {
            bucket: BUCKET.into(),
            history: 1,
            num_replicas: self.nodes.len(),
            ..kv::Config::default()
        };
        self.nodes[0].create_key_value(config).await?;
        for node in &self.nodes {
            node.get_key_value(BUCKET).await?.get("ready").await?;
        }
        Ok(())
    }

    async fn session(&self, client: usize) -> Result<Box<dyn Session>> {
        let node = &self.nodes[client % self.nodes.len()];
        Ok(Box::new(NatsSession { bucket: node.get_key_value(BUCKET).await? }))
    }
}

struct NatsSession {
    bucket: kv::Store,
}

#[async_trait]
impl Session for NatsSession {
    async fn claim(&mut self, key: &Key) -> Result<Option<Token>> {
        match self.bucket.create(key.path(), value::in_flight(0).into()).await {
            Ok(revision) => Ok(Some(revision)),
            Err(error) if error.kind() == CreateErrorKind::AlreadyExists => Ok(None),
            Err(error) if is_write_conflict(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn complete(&mut self, key: &Key, token: Token, response: &[u8]) -> Result<bool> {
        let value = value::completed(response).into();
        match self.bucket.update(key.path(), value, token).await {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == UpdateErrorKind::WrongLastRevision => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// A direct get, the bucket's default: any replica responds, so it may be stale.
    async fn replay(&mut self, key: &Key) -> Result<Option<Vec<u8>>> {
        let value = self.bucket.get(key.path()).await?;
        Ok(value.and_then(|value| value::response(&value)))
    }
}

/// Whether the server rejected a write because another write of the key is in flight. The client
/// library does not map this to `AlreadyExists`.
fn is_write_conflict(error: &(dyn Error + 'static)) -> bool {
    Chain::new(error)
        .filter_map(|error| error.downcast_ref::<jetstream::Error>())
        .any(|error| error.error_code() == ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT)
}
