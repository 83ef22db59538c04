//! Store workloads with independent clients.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use tokio::task::JoinSet;

use crate::keys::{Catalog, Key, NewKeys};
use crate::load::{Client, with_timeout};
use crate::responses::Responses;
use crate::stores::{Session, Store, Token};

const PRELOAD_CLIENTS: usize = 64;

/// 96 MiB in all: more than the 4 MiB after which each of 16 shards writes its records to disk.
const FILLER_BYTES: usize = 32 << 10;
const FILLER_KEYS: usize = 3072;

pub enum Operation {
    Claim,
    Cycle(Arc<Responses>),
    Replay(Arc<Catalog>, Arc<Responses>),
    Batch(usize),
}

pub struct StoreClient {
    session: Box<dyn Session>,
    operation: Operation,
    keys: NewKeys,
}

impl StoreClient {
    pub fn new(session: Box<dyn Session>, operation: Operation) -> Self {
        Self { session, operation, keys: NewKeys::new() }
    }
}

#[async_trait]
impl Client for StoreClient {
    async fn execute(&mut self) -> Result<()> {
        let session = self.session.as_mut();
        match &self.operation {
            Operation::Claim => {
                claim(session, &self.keys.next()).await?;
            }
            Operation::Cycle(responses) => cycle(session, &self.keys.next(), responses).await?,
            Operation::Replay(catalog, responses) => {
                let key = catalog.pick().context("no keys were preloaded")?;
                let response = session.replay(key).await?.context("a completed key is missing")?;
                ensure!(
                    response == responses.of(key),
                    "the replay differs from the stored response"
                );
            }
            Operation::Batch(size) => {
                let keys: Vec<_> = (0..*size).map(|_| self.keys.next()).collect();
                let granted = session.claim_batch(&keys).await?;
                ensure!(granted == *size, "{granted} of {size} new keys were granted");
            }
        }
        Ok(())
    }
}

async fn claim(session: &mut dyn Session, key: &Key) -> Result<Token> {
    session.claim(key).await?.context("a new key was not granted")
}

async fn cycle(session: &mut dyn Session, key: &Key, responses: &Responses) -> Result<()> {
    let token = claim(session, key).await?;
    ensure!(session.complete(key, token, responses.of(key)).await?, "the claim was lost");
    Ok(())
}

/// Claims and completes `size` keys for the replay workload.
pub async fn preload(
    store: &dyn Store,
    size: usize,
    responses: &Arc<Responses>,
) -> Result<Catalog> {
    fill(store, size, responses, Catalog::zipf()).await
}

/// Like [`preload`], then pushes those records out of the store's write buffers.
pub async fn preload_cold(
    store: &dyn Store,
    size: usize,
    responses: &Arc<Responses>,
) -> Result<Catalog> {
    let catalog = fill(store, size, responses, Catalog::default()).await?;
    fill(store, FILLER_KEYS, &Arc::new(Responses::random(FILLER_BYTES)), Catalog::default())
        .await?;
    Ok(catalog)
}

async fn fill(
    store: &dyn Store,
    size: usize,
    responses: &Arc<Responses>,
    mut catalog: Catalog,
) -> Result<Catalog> {
    let mut tasks = JoinSet::new();
    let mut new_keys = NewKeys::new();
    for client in 0..PRELOAD_CLIENTS.min(size) {
        let mut session = with_timeout(store.session(client)).await?;
        let keys: Vec<_> =
            (client..size).step_by(PRELOAD_CLIENTS).map(|_| new_keys.next()).collect();
        let responses = Arc::clone(responses);
        tasks.spawn(async move {
            let (mut completed, mut failures) = (Vec::new(), 0);
            for key in &keys {
                let result = with_timeout(cycle(session.as_mut(), key, &responses)).await;
                completed.push(result.is_ok());
                failures += usize::from(result.is_err());
                // Skip occasional failures: they are not part of a measurement.
                if failures > keys.len() / 10 {
                    result.context("cannot preload keys for the replay workload")?;
                }
            }
            anyhow::Ok(keys.into_iter().zip(completed).filter_map(|(key, ok)| ok.then_some(key)))
        });
    }
    for keys in tasks.join_all().await {
        keys?.for_each(|key| catalog.push(key));
    }
    Ok(catalog)
}
