//! A cluster of distant nodes, and the moves that the scripts share.

use std::time::Duration;

use cluster::testing::simulation::{Host, Traffic};
use cluster::{Client, ShardId};
use futures_util::future::join_all;
use protocol::{Command, CommandOutput, Outcome};
use tokio::time::sleep;

use crate::gateway;
use crate::history::{History, Name, Seen};
use crate::upstream::Upstream;
use crate::workload::{LEASE, Users, claim, name_of};
use crate::world::{FIRST, SHARDS, World, generator, id};

pub(super) const LEADER: usize = 0;
pub(super) const FOLLOWER: usize = 1;
pub(super) const THIRD: usize = 2;

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(80);
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// How long a command waits for its answer. This outlasts a resent append and an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Equally distant nodes, of which [`LEADER`] leads every shard.
pub(super) struct Stage {
    pub(super) world: World,
    pub(super) users: Users,
}

/// Enough keys to cover all shards.
pub(super) fn keys(label: &str) -> Vec<Name> {
    Vec::from_iter((0..8).map(|key| Name { tenant: "acme", key: format!("usual-{label}-{key}") }))
}

pub(super) fn is_grant(answer: &Option<CommandOutput>) -> bool {
    matches!(answer, Some(CommandOutput { outcome: Outcome::Granted { .. }, .. }))
}

impl Stage {
    pub(super) async fn new() -> Self {
        let history = History::begin();
        let world = World::new(history.clone(), &mut generator(1, 0));
        let world = world.spread(|_, _| ROUND_TRIP.as_millis() as u64);
        world.start_all().await;
        world.ready(FIRST, TIMEOUT).await.unwrap();

        let stage = Self { users: Users::new(world.clone(), Upstream::reliable(history)), world };
        stage.settle().await;
        stage
    }

    /// Waits for elections and the balancer, and then gives every shard to [`LEADER`].
    pub(super) async fn settle(&self) {
        sleep(Duration::from_secs(10)).await;
        for shard in (0..SHARDS).map(ShardId) {
            self.client(LEADER).transfer(shard, id(LEADER)).await.unwrap();
        }
        sleep(Duration::from_millis(500)).await;
    }

    pub(super) fn client(&self, node: usize) -> Client {
        self.world.process(node).unwrap().1
    }

    /// Whether `node` knows itself as the leader of any shard.
    pub(super) fn leads(&self, node: usize) -> bool {
        self.client(node).status().shards.iter().any(|shard| shard.leader == Some(id(node)))
    }

    /// Sets what `node` does not get from [`LEADER`].
    pub(super) fn withhold(&self, node: usize, traffic: &[Traffic]) {
        self.world.network.withhold(id(LEADER), id(node), traffic);
    }

    /// Makes a node's disk hang until the script has ended.
    pub(super) fn stall_disk(&self, node: usize) {
        self.world.process(node).unwrap().0.stall_disk(TIMEOUT);
    }

    /// Restarts a node. `end` must end its process, and may then change its disk.
    pub(super) async fn restart<T>(&self, node: usize, end: impl AsyncFnOnce(&mut Host) -> T) -> T {
        let mut host = self.world.host(node).lock().await;
        self.world.down(node);
        let result = end(&mut host).await;
        assert!(self.world.start(node, &mut host).await);
        result
    }

    /// Submits a command at once, whether or not anybody waits for the answer.
    pub(super) fn submit(
        &self,
        node: usize,
        command: Command,
    ) -> impl Future<Output = Option<CommandOutput>> + use<> {
        self.submit_within(ANSWER_TIMEOUT, node, command)
    }

    /// Like [`Stage::submit`], with another timeout.
    pub(super) fn submit_within(
        &self,
        timeout: Duration,
        node: usize,
        command: Command,
    ) -> impl Future<Output = Option<CommandOutput>> + use<> {
        let (machine, client) = self.world.process(node).unwrap();
        let until = gateway::now() + timeout;
        let decided = machine.spawn(async move { client.submit(command, until).await });
        async { decided.await.ok()?.ok() }
    }

    /// Like [`Stage::submit`], for a claim.
    pub(super) fn claim(
        &self,
        node: usize,
        name: &Name,
        attempt: u128,
    ) -> impl Future<Output = Option<CommandOutput>> + use<> {
        self.submit(node, Command::Claim(claim(&self.client(node), name, 0, attempt).unwrap()))
    }

    /// Claims the keys with this label at once. The result has those that are granted.
    pub(super) fn claim_keys(
        &self,
        node: usize,
        label: &str,
    ) -> impl Future<Output = Vec<Name>> + use<> {
        let names = keys(label);
        let answers = join_all(names.iter().map(|name| self.claim(node, name, 1)));
        async {
            let answered = names.into_iter().zip(answers.await);
            answered.filter(|(_, answer)| is_grant(answer)).map(|(name, _)| name).collect()
        }
    }

    /// Claims a key, and returns the command that renews its lease.
    pub(super) async fn renewal(&self) -> Command {
        let name = &keys("renewed")[0];
        let claimed = self.claim(FOLLOWER, name, 1).await.unwrap().outcome;
        let Outcome::Granted { grant, .. } = claimed else { panic!("{claimed:?}") };
        Command::Renew { name: name_of(name), grant, lease: LEASE }
    }

    /// Whether the leader that `node` finds next lacks one of the keys.
    pub(super) async fn is_any_lost(&self, node: usize, names: &[Name]) -> bool {
        sleep(Duration::from_secs(10)).await;
        let looks = names.iter().map(|name| self.users.look(node, name, Duration::from_secs(2)));
        join_all(looks).await.contains(&Some(Seen::Absent))
    }

    /// Whether a key is lost once `stalled` has lost power and has elected a leader with
    /// [`THIRD`], while `isolated` is away.
    pub(super) async fn is_lost_with_power(
        &self,
        stalled: usize,
        isolated: usize,
        granted: &[Name],
    ) -> bool {
        let cut_power = async |host: &mut Host| {
            host.cut_power();
            self.world.isolate(isolated);
            self.withhold(THIRD, &[]);
        };
        self.restart(stalled, cut_power).await;
        self.is_any_lost(THIRD, granted).await
    }
}
