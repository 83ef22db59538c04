//! Simulated operators that add or remove a node and move shards during a run.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::NodeId;
use cluster::meta::{Change, MemberState, Meta, TopologyError};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::history::What;
use super::world::{NODES, SHARDS, World, address, generator, id};

/// The history label for a replica move.
pub(crate) const MOVED: &str = "moved shard";

/// The timeout of a membership request.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Movers {
    world: World,
    random: StdRng,
}

impl Movers {
    pub(crate) fn new(world: &World, seed: u64) -> Self {
        Self { world: world.clone(), random: generator(seed, 600) }
    }

    /// Adds the last node, which is not an initial member, and waits for its replicas.
    pub(crate) async fn add_last(self, timeout: Duration) -> Result<(), String> {
        self.add(NODES - 1, timeout).await
    }

    /// Adds a node and waits for its replicas.
    pub(crate) async fn add(&self, node: usize, timeout: Duration) -> Result<(), String> {
        let begin = Instant::now();
        while begin.elapsed() < timeout {
            let add = |meta: &Meta, _: &BTreeSet<NodeId>| {
                meta.addition(id(node), address(node), "here".to_owned())
            };
            self.send_request(0, add).await;
            let meta = self.world.process(0).map(|(_, process)| process.meta().borrow().clone());
            let status = meta.and_then(|meta| Some(meta.nodes.get(&id(node))?.standing));
            if status == Some(MemberState::Active) {
                return self.world.ready(node + 1, timeout).await;
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(format!("node {node} has not joined"))
    }

    /// Removes a node through node `via`, and waits until `via` knows of the removal.
    pub(crate) async fn remove(
        &self,
        via: usize,
        node: usize,
        timeout: Duration,
    ) -> Result<(), String> {
        self.world.may_fail(node, true);
        let begin = Instant::now();
        while begin.elapsed() < timeout {
            self.send_request(via, |meta, reached| meta.removal(id(node), reached)).await;
            let meta = self.world.process(via).map(|(_, process)| process.meta().borrow().clone());
            if meta.is_some_and(|meta| meta.removed.contains(&id(node))) {
                return Ok(());
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(format!("node {node} is still a member"))
    }

    /// Requests a replica move through node `via`, and waits for it to finish.
    pub(crate) async fn relocate(
        &self,
        via: usize,
        shard: u16,
        [from, to]: [NodeId; 2],
        timeout: Duration,
    ) -> Result<(), String> {
        let begin = Instant::now();
        let relocate =
            |meta: &Meta, reached: &BTreeSet<NodeId>| meta.relocation(shard, from, to, reached);
        while !self.send_request(via, relocate).await {
            if begin.elapsed() > timeout {
                return Err(format!("the replica of shard {shard} stays on node {from}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
        self.world.wait_until_stable(timeout).await
    }

    /// Moves replicas one at a time, forever.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(Duration::from_millis(self.random.random_range(100..1500))).await;
            let (via, shard) =
                (self.random.random_range(0..NODES), self.random.random_range(0..SHARDS));
            let draw: usize = self.random.random_range(0..NODES);
            let relocate = |meta: &Meta, reached: &BTreeSet<NodeId>| {
                let stands = &meta.shards[usize::from(shard)].replicas;
                let from = stands[draw % stands.len()];
                let free = meta.nodes.keys().find(|node| !stands.contains(node));
                free.map_or(Ok(None), |to| meta.relocation(shard, from, *to, reached))
            };
            if self.send_request(via, relocate).await {
                self.world.history.add(What::Installed(MOVED));
            }
        }
    }

    /// Requests a membership change through a node, if one is currently possible.
    async fn send_request(
        &self,
        via: usize,
        wish: impl Fn(&Meta, &BTreeSet<NodeId>) -> Result<Option<Change>, TopologyError>,
    ) -> bool {
        let Some((machine, node)) = self.world.process(via) else { return false };
        let meta = node.meta().borrow().clone();
        if meta.version == 0 {
            return false;
        }
        let members = node.status().members;
        let reached = members.iter().filter(|it| it.connected).map(|it| it.peer.id).collect();
        let Ok(Some(change)) = wish(&meta, &reached) else { return false };
        self.world.history.add(What::Fault(format!("node {via} is asked for {change:?}")));
        let until = Instant::now().into_std() + TIMEOUT;
        let via = machine.spawn(async move { node.change(meta.version, change, until).await });
        matches!(via.await, Ok(Ok(Ok(_))))
    }
}
