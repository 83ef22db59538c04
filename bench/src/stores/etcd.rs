//! etcd: a claim is a transaction on `create_revision == 0`; its token is the write's revision.

use anyhow::{Context, Result};
use async_trait::async_trait;
use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};

use super::{Key, Session, Store, Token, value};

/// One multiplexed connection per node, assigned to clients round-robin.
pub struct Etcd {
    nodes: Vec<Client>,
}

impl Etcd {
    pub async fn connect(endpoints: &[String]) -> Result<Self> {
        let mut nodes = Vec::new();
        for endpoint in endpoints {
            nodes.push(Client::connect([endpoint], None).await?);
        }
        Ok(Self { nodes })
    }
}

#[async_trait]
impl Store for Etcd {
    async fn prepare(&self) -> Result<()> {
        for mut node in self.nodes.iter().cloned() {
            node.get("ready", None).await?;
        }
        Ok(())
    }

    async fn session(&self, client: usize) -> Result<Box<dyn Session>> {
        Ok(Box::new(EtcdSession { node: self.nodes[client % self.nodes.len()].clone() }))
    }
}

struct EtcdSession {
    node: Client,
}

impl EtcdSession {
    /// Puts the value if the condition holds; returns the revision of the write.
    async fn put_if(
        &mut self,
        condition: Compare,
        path: String,
        value: Vec<u8>,
    ) -> Result<Option<Token>> {
        let txn = Txn::new().when([condition]).and_then([TxnOp::put(path, value, None)]);
        let response = self.node.txn(txn).await?;
        if !response.succeeded() {
            return Ok(None);
        }
        let revision = response.header().context("response without a header")?.revision();
        Ok(Some(revision as Token))
    }
}

#[async_trait]
impl Session for EtcdSession {
    async fn claim(&mut self, key: &Key) -> Result<Option<Token>> {
        let path = key.path();
        let absent = Compare::create_revision(path.as_str(), CompareOp::Equal, 0);
        self.put_if(absent, path, value::in_flight(0)).await
    }

    async fn complete(&mut self, key: &Key, token: Token, response: &[u8]) -> Result<bool> {
        let path = key.path();
        let ours = Compare::mod_revision(path.as_str(), CompareOp::Equal, token as i64);
        Ok(self.put_if(ours, path, value::completed(response)).await?.is_some())
    }

    /// A linearizable read: etcd's default.
    async fn replay(&mut self, key: &Key) -> Result<Option<Vec<u8>>> {
        let response = self.node.get(key.path(), None).await?;
        Ok(response.kvs().first().and_then(|kv| value::response(kv.value())))
    }
}
