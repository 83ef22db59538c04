//! Rounds in which all clients claim the same key. Exactly one must win.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use anyhow::Result;
use async_trait::async_trait;
use tokio::sync::Barrier;
use tokio::time::Instant;

use crate::keys::NewKeys;
use crate::load::Client;
use crate::stores::Session;

pub struct Race {
    clients: usize,
    keys: NewKeys,
    barrier: Barrier,
    finished: AtomicBool,
    winners: AtomicUsize,
    losers: AtomicUsize,
    rounds: AtomicUsize,
    violations: AtomicUsize,
}

impl Race {
    pub fn new(clients: usize) -> Arc<Self> {
        Arc::new(Self {
            clients,
            keys: NewKeys::new(),
            barrier: Barrier::new(clients),
            finished: false.into(),
            winners: 0.into(),
            losers: 0.into(),
            rounds: 0.into(),
            violations: 0.into(),
        })
    }

    pub fn client(self: &Arc<Self>, session: Box<dyn Session>) -> Box<dyn Client> {
        Box::new(Contender { session, keys: self.keys.clone(), race: Arc::clone(self) })
    }

    pub fn rounds(&self) -> usize {
        self.rounds.load(SeqCst)
    }

    /// Rounds with several winners, or in which every client lost. A failed claim may have won.
    pub fn violations(&self) -> usize {
        self.violations.load(SeqCst)
    }

    fn end_round(&self) {
        let (winners, losers) = (self.winners.swap(0, SeqCst), self.losers.swap(0, SeqCst));
        self.rounds.fetch_add(1, SeqCst);
        if winners > 1 || losers == self.clients {
            self.violations.fetch_add(1, SeqCst);
        }
    }
}

struct Contender {
    session: Box<dyn Session>,
    keys: NewKeys,
    race: Arc<Race>,
}

#[async_trait]
impl Client for Contender {
    async fn execute(&mut self) -> Result<()> {
        match self.session.claim(&self.keys.next()).await? {
            Some(_) => self.race.winners.fetch_add(1, SeqCst),
            None => self.race.losers.fetch_add(1, SeqCst),
        };
        Ok(())
    }

    async fn proceed(&mut self, deadline: Instant) -> bool {
        if self.race.barrier.wait().await.is_leader() {
            self.race.end_round();
            self.race.finished.store(Instant::now() >= deadline, SeqCst);
        }
        self.race.barrier.wait().await;
        !self.race.finished.load(SeqCst)
    }
}
