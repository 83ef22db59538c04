//! Redis: a claim is `SET NX PX` with a random token; completing compares it in a script.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, cmd, pipe};

use super::{Key, LEASE_MS, Session, Store, Token, value};

const RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
const COMPARE_AND_SET: &str = "\
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end \
    redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3]) return 1";

/// Each client has its own connection.
pub struct Redis {
    client: Client,
}

impl Redis {
    pub fn new(endpoint: &str) -> Result<Self> {
        let client = Client::open(format!("redis://{endpoint}/"))?;
        Ok(Self { client })
    }

    async fn open(&self) -> Result<RedisSession> {
        let config =
            AsyncConnectionConfig::new().set_response_timeout(Some(Duration::from_secs(10)));
        let mut connection =
            self.client.get_multiplexed_async_connection_with_config(&config).await?;
        let load = cmd("SCRIPT").arg("LOAD").arg(COMPARE_AND_SET).to_owned();
        let script = load.query_async(&mut connection).await?;
        Ok(RedisSession { connection, script })
    }
}

#[async_trait]
impl Store for Redis {
    async fn prepare(&self) -> Result<()> {
        let mut session = self.open().await?;
        Ok(cmd("SET").arg("ready").arg(1).exec_async(&mut session.connection).await?)
    }

    async fn session(&self, _client: usize) -> Result<Box<dyn Session>> {
        Ok(Box::new(self.open().await?))
    }
}

struct RedisSession {
    connection: MultiplexedConnection,
    script: String,
}

fn claim_command(key: &Key, token: Token) -> Cmd {
    let mut set = cmd("SET");
    set.arg(key.path()).arg(value::in_flight(token)).arg("NX").arg("PX").arg(LEASE_MS);
    set
}

#[async_trait]
impl Session for RedisSession {
    async fn claim(&mut self, key: &Key) -> Result<Option<Token>> {
        let token = fastrand::u64(..);
        let created: bool = claim_command(key, token).query_async(&mut self.connection).await?;
        Ok(created.then_some(token))
    }

    async fn claim_batch(&mut self, keys: &[Key]) -> Result<usize> {
        let mut pipeline = pipe();
        for key in keys {
            pipeline.add_command(claim_command(key, fastrand::u64(..)));
        }
        let created: Vec<bool> = pipeline.query_async(&mut self.connection).await?;
        Ok(created.into_iter().filter(|created| *created).count())
    }

    async fn complete(&mut self, key: &Key, token: Token, response: &[u8]) -> Result<bool> {
        let mut swap = cmd("EVALSHA");
        swap.arg(&self.script)
            .arg(1)
            .arg(key.path())
            .arg(value::in_flight(token))
            .arg(value::completed(response))
            .arg(RETENTION_MS);
        Ok(swap.query_async(&mut self.connection).await?)
    }

    async fn replay(&mut self, key: &Key) -> Result<Option<Vec<u8>>> {
        let value: Option<Vec<u8>> =
            cmd("GET").arg(key.path()).query_async(&mut self.connection).await?;
        Ok(value.and_then(|value| value::response(&value)))
    }
}
