use std::sync::Arc;

use anyhow::{Result, bail};
use async_trait::async_trait;
use tokio::time::Instant;

use super::claims::{Operation, StoreClient};
use super::contend::Race;
use crate::keys::{Catalog, Key, NewKeys};
use crate::load::{self, Client};
use crate::stores::{Session, Token};

/// A session with a fixed claim result. Its other operations return wrong results.
#[derive(Clone, Copy, Debug)]
enum Fake {
    Win,
    Lose,
    Fail,
}

#[async_trait]
impl Session for Fake {
    async fn claim(&mut self, _: &Key) -> Result<Option<Token>> {
        match self {
            Self::Win => Ok(Some(1)),
            Self::Lose => Ok(None),
            Self::Fail => bail!("unavailable"),
        }
    }

    async fn claim_batch(&mut self, keys: &[Key]) -> Result<usize> {
        Ok(keys.len() - 1)
    }

    async fn complete(&mut self, _: &Key, _: Token, _: &[u8]) -> Result<bool> {
        Ok(false)
    }

    async fn replay(&mut self, _: &Key) -> Result<Option<Vec<u8>>> {
        Ok(Some(b"wrong".to_vec()))
    }
}

#[tokio::test]
async fn contended_key_needs_exactly_one_winner() {
    use Fake::{Fail, Lose, Win};
    for (sessions, violations) in [
        ([Win, Lose, Lose], 0),
        ([Fail, Lose, Lose], 0),
        ([Lose, Lose, Lose], 1),
        ([Win, Win, Fail], 1),
    ] {
        let race = Race::new(sessions.len());
        let clients = sessions.map(|session| race.client(Box::new(session)));
        let now = Instant::now();
        let outcome = load::run(clients.into(), now..now).await.unwrap();
        assert_eq!((race.rounds(), race.violations()), (1, violations), "{sessions:?}");
        assert_eq!(outcome.successes + outcome.errors, 3);
        assert!(outcome.latency.is_empty(), "no iteration ended within the window");
    }
}

#[tokio::test]
async fn wrong_results_are_errors() {
    let mut catalog = Catalog::default();
    catalog.push(NewKeys::new().next());
    for (session, operation, expected) in [
        (Fake::Lose, Operation::Claim, "not granted"),
        (Fake::Win, Operation::Cycle(Arc::default()), "lost"),
        (Fake::Win, Operation::Batch(4), "3 of 4"),
        (Fake::Win, Operation::Replay(Arc::new(catalog), Arc::default()), "differs"),
    ] {
        let error = StoreClient::new(Box::new(session), operation).execute().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
