//! PostgreSQL: a claim is `INSERT ... ON CONFLICT DO NOTHING` with a random token.

use anyhow::Result;
use async_trait::async_trait;
use tokio_postgres::{Client, Config, NoTls, Statement};

use super::{Key, LEASE_MS, Session, Store, Token};

const TABLE: &str = "
    CREATE TABLE IF NOT EXISTS claims (
        tenant text, operation text, key text,
        state text NOT NULL,
        token bigint NOT NULL,
        lease_until timestamptz NOT NULL,
        response bytea,
        PRIMARY KEY (tenant, operation, key))";
const CLAIM: &str = "
    INSERT INTO claims (tenant, operation, key, state, token, lease_until)
    VALUES ($1, $2, $3, 'in_flight', $4, now() + $5 * interval '1 millisecond')
    ON CONFLICT DO NOTHING RETURNING token";
const COMPLETE: &str = "
    UPDATE claims SET state = 'completed', response = $5
    WHERE tenant = $1 AND operation = $2 AND key = $3 AND state = 'in_flight' AND token = $4";
const REPLAY: &str = "
    SELECT response FROM claims
    WHERE tenant = $1 AND operation = $2 AND key = $3 AND state = 'completed'";

/// Each client has its own connection and prepared statements.
pub struct Postgres {
    config: Config,
}

impl Postgres {
    pub fn new(endpoint: &str) -> Result<Self> {
        let config = format!("postgresql://postgres@{endpoint}/postgres").parse()?;
        Ok(Self { config })
    }

    async fn connect(&self) -> Result<Client> {
        let (client, connection) = self.config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

#[async_trait]
impl Store for Postgres {
    async fn prepare(&self) -> Result<()> {
        Ok(self.connect().await?.batch_execute(TABLE).await?)
    }

    async fn session(&self, _client: usize) -> Result<Box<dyn Session>> {
        let client = self.connect().await?;
        Ok(Box::new(PostgresSession {
            claim: client.prepare(CLAIM).await?,
            complete: client.prepare(COMPLETE).await?,
            replay: client.prepare(REPLAY).await?,
            client,
        }))
    }
}

struct PostgresSession {
    client: Client,
    claim: Statement,
    complete: Statement,
    replay: Statement,
}

#[async_trait]
impl Session for PostgresSession {
    async fn claim(&mut self, key: &Key) -> Result<Option<Token>> {
        let token = fastrand::u64(..);
        let row = self
            .client
            .query_opt(
                &self.claim,
                &[&key.tenant, &key.operation, &key.id, &(token as i64), &(LEASE_MS as f64)],
            )
            .await?;
        Ok(row.map(|_| token))
    }

    async fn complete(&mut self, key: &Key, token: Token, response: &[u8]) -> Result<bool> {
        let updated = self
            .client
            .execute(
                &self.complete,
                &[&key.tenant, &key.operation, &key.id, &(token as i64), &response],
            )
            .await?;
        Ok(updated == 1)
    }

    async fn replay(&mut self, key: &Key) -> Result<Option<Vec<u8>>> {
        let row =
            self.client.query_opt(&self.replay, &[&key.tenant, &key.operation, &key.id]).await?;
        Ok(row.and_then(|row| row.get(0)))
    }
}
